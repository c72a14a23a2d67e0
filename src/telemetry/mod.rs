//! What a node reports of itself.

pub(crate) mod event;
pub(crate) mod stats;
