//! [`Chunk`]: whole frames of a lane that follow each other.

use bytes::{Buf, Bytes};

use crate::wire::frame;

#[derive(Debug, Clone)]
pub(super) struct Chunk {
    pub(super) first: u64,
    pub(super) frames: u64,
    pub(super) bytes: Bytes,
}

impl Chunk {
    /// The sequence number after its last frame.
    pub(super) fn end(&self) -> u64 {
        self.first + self.frames
    }

    /// Splits off the frames before `at`, which must lie within the chunk.
    pub(super) fn split_to(&mut self, at: u64) -> Self {
        let frames = at - self.first;
        // This node encoded the chunk itself, so it has whole frames, and as many as were counted.
        let len = frame::whole_frames(&self.bytes, frames).map_or(self.bytes.len(), |(_, len)| len);
        let head = Self { first: self.first, frames, bytes: self.bytes.slice(..len) };
        self.bytes.advance(len);
        self.first = at;
        self.frames -= frames;
        head
    }
}
