//! What a node reports of itself.
//!
//! `event` has what happens, and `stats` has what is counted.

pub(crate) mod event;
pub(crate) mod stats;
