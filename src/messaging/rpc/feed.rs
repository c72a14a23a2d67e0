//! The server's end of subscriptions. Each has a byte stream of its own, which takes no permit of `max_streams`.
//!
//! The subscriber sends its request, and keeps its direction open until it cancels. The server's last frame says how the items have
//! ended. Without such a frame, a shutdown has interrupted them.

pub(crate) mod batch;
pub(crate) mod demand;
pub(crate) mod outlet;
pub(crate) mod pushed;
pub(crate) mod server;
mod source;
pub(crate) mod taken;

pub(crate) use crate::wire::items::FEED_STREAM as STREAM;
