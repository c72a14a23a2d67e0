//! Uploads and duplex streams, without their types. Each has a byte stream of its own, with the frames of a feed.

pub(crate) mod frames;
