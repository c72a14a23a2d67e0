//! The connection to a peer: who dials, the hello exchange, failure detection, and the tasks of an active link.

pub(crate) mod association;
pub(crate) mod driver;
pub(crate) mod health;
pub(crate) mod hello;
pub(crate) mod hub;
pub(crate) mod input;
pub(crate) mod session;
