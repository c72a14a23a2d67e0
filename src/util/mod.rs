//! Helpers that know nothing of the transport.

pub(crate) mod logging;
pub(crate) mod sync;
pub(crate) mod tasks;
pub(crate) mod text;
