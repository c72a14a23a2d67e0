//! The received bytes of one stream that the application has not read yet.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// Compacted bytes lie in blocks of this size.
const BLOCK: usize = 16 * 1024;

/// A reader that keeps up gets slices of the packets, without a copy. A slice keeps its whole batch of packets allocated,
/// so a backlog is compacted.
#[derive(Default)]
pub(super) struct Buffer {
    /// The oldest bytes.
    blocks: VecDeque<BytesMut>,
    /// The bytes after those of `blocks`.
    slices: VecDeque<Bytes>,
    len: usize,
}

impl Buffer {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push(&mut self, slice: Bytes) {
        self.len += slice.len();
        self.slices.push_back(slice);
    }

    /// Takes up to `max` contiguous bytes from the front.
    pub(super) fn pop(&mut self, max: usize) -> Option<Bytes> {
        let bytes = match (self.blocks.front_mut(), self.slices.front_mut()) {
            (Some(block), _) if block.len() > max => block.split_to(max).freeze(),
            (Some(_), _) => self.blocks.pop_front()?.freeze(),
            (None, Some(slice)) if slice.len() > max => slice.split_to(max),
            (None, _) => self.slices.pop_front()?,
        };
        self.len -= bytes.len();
        Some(bytes)
    }

    /// Copies the slices into blocks, which frees their packets.
    pub(super) fn compact(&mut self) {
        let mut compacted = self.len - self.slices.iter().map(Bytes::len).sum::<usize>();
        for slice in self.slices.drain(..) {
            let mut rest = &slice[..];
            while !rest.is_empty() {
                match self.blocks.back_mut().filter(|block| block.len() < block.capacity()) {
                    Some(block) => {
                        let len = rest.len().min(block.capacity() - block.len());
                        block.extend_from_slice(&rest[..len]);
                        rest = &rest[len..];
                        compacted += len;
                    }
                    None => {
                        // The first blocks double, but together they take no more than a stream's first window.
                        let capacity = self.len.min(BLOCK - compacted % BLOCK);
                        self.blocks.push_back(BytesMut::with_capacity(capacity));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn bytes_come_out_in_order(steps in prop::collection::vec((0..3, 1..20_000_usize), 0..30)) {
            let (mut buffer, mut pushed, mut popped) = (Buffer::default(), Vec::new(), Vec::new());
            let source: Bytes = (0..20_100).map(|n| (n % 251) as u8).collect();
            for (n, (step, len)) in steps.into_iter().enumerate() {
                match step {
                    0 => {
                        pushed.extend_from_slice(&source[n..n + len]);
                        buffer.push(source.slice(n..n + len));
                    }
                    1 => popped.extend_from_slice(&buffer.pop(len).unwrap_or_default()),
                    _ => buffer.compact(),
                }
                prop_assert_eq!(buffer.len(), pushed.len() - popped.len());
            }
            while let Some(bytes) = buffer.pop(usize::MAX) {
                popped.extend_from_slice(&bytes);
            }
            prop_assert!(pushed == popped);
        }
    }

    #[test]
    fn a_backlog_of_single_bytes_is_compact() {
        let mut buffer = Buffer::default();
        for _ in 0..100_000 {
            buffer.push(Bytes::from_static(b"x"));
            buffer.compact();
        }
        assert!(buffer.blocks.len() < 30);
        assert!(buffer.blocks.iter().map(BytesMut::capacity).sum::<usize>() <= 100_000 + BLOCK);
    }
}
