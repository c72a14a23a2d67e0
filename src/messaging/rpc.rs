//! Requests with a response, at both their ends: calls, byte streams, and the subscriptions and typed streams that those carry.

pub(crate) mod call;
pub(crate) mod feed;
pub(crate) mod messages;
pub(crate) mod stream;
pub(crate) mod subscriber;
pub(crate) mod typed_stream;
mod zero_copy;
