//! [`Chunk`]: whole frames of a lane that follow each other.

use bytes::{Buf, Bytes};

use crate::wire::frame;

#[derive(Debug, Clone)]
pub(super) struct Chunk {
    pub(super) first: u64,
    pub(super) frames: u64,
    pub(super) bytes: Bytes,
    /// Whether its tells were taken back, so that they cannot be lost.
    pub(super) is_recalled: bool,
}

impl Chunk {
    pub(super) fn new(first: u64, frames: u64, bytes: Bytes) -> Self {
        Self { first, frames, bytes, is_recalled: false }
    }

    /// The sequence number after its last frame.
    pub(super) fn end(&self) -> u64 {
        self.first + self.frames
    }

    /// Splits off the frames before `at`, which must lie within the chunk.
    pub(super) fn split_to(&mut self, at: u64) -> Self {
        let frames = at - self.first;
        let len = if frames == self.frames {
            self.bytes.len()
        } else {
            // This node encoded the chunk itself, so it has whole frames, and as many as were counted.
            frame::whole_frames(&self.bytes, frames).map_or(self.bytes.len(), |(_, len)| len)
        };
        let head = Self { frames, bytes: self.bytes.slice(..len), ..*self };
        self.bytes.advance(len);
        self.first = at;
        self.frames -= frames;
        head
    }
}
