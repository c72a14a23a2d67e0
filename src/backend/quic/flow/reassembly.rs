//! Reorders the data of a stream with a large window.
//!
//! quinn closes the connection when a stream has over 1024 gaps. A burst of loss in a large window makes more.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::buffer::Buffer;

/// A run of this length takes no more chunks, which bounds its spare capacity.
const RUN: usize = 8 * 1024;

/// The data behind a stream's first gap.
#[derive(Default)]
pub(super) struct Reassembly {
    /// Contiguous bytes by their offset. They are copies, because a slice keeps its batch of packets allocated.
    runs: BTreeMap<u64, Vec<u8>>,
}

impl Reassembly {
    /// Adds a chunk, and moves what is in order to `buffer`, which begins at `consumed`. quinn has removed duplicates.
    pub(super) fn insert(&mut self, offset: u64, chunk: Bytes, consumed: u64, buffer: &mut Buffer) {
        if offset == consumed + buffer.len() as u64 {
            buffer.push(chunk);
            while let Some(run) = self.runs.remove(&(consumed + buffer.len() as u64)) {
                buffer.push(run.into());
            }
        } else if let Some((start, run)) = self.runs.range_mut(..offset).next_back()
            && start + run.len() as u64 == offset
            && run.len() < RUN
        {
            run.extend_from_slice(&chunk);
        } else {
            self.runs.insert(offset, chunk.to_vec());
        }
    }

    /// The window that this data needs. Runs beyond quinn's limit count too, so that tiny ones cannot multiply the memory.
    pub(super) fn needed_window(&self, consumed: u64) -> u64 {
        let end = self.runs.last_key_value().map_or(0, |(start, run)| start + run.len() as u64);
        end.saturating_sub(consumed).max(self.runs.len().saturating_sub(1024) as u64 * 256)
    }
}
