//! How many bytes a sending stream may write now.

use super::credit::{Credit, MIN_WINDOW};
use super::shares::{Class, Policy};
use super::tuner::Tuner;
use crate::wire::flow::INITIAL_WINDOW;

/// With credit, a tell lane or byte stream may get so many bytes ahead of a slow reader, as in gRPC. A call gets only what the path
/// needs, because its receiver may hold it back to leave the link to others.
const READ_AHEAD: u64 = 4 * 1024 * 1024;

/// What the windows of all sending streams of a connection depend on.
pub(super) struct Windows {
    /// How many bytes quinn may hold of one stream, at first and at most, because a peer may claim a window of any size. A piece at
    /// each end comes on top.
    pub(super) min_buffer: u64,
    pub(super) max_buffer: u64,
    pub(super) credit: Credit,
}

impl Windows {
    pub(super) fn buffer(&self, tuner: &Tuner) -> u64 {
        self.min_buffer.max(tuner.target())
    }

    /// The window that costs no credit.
    pub(super) fn own(&self, tuner: &Tuner) -> u64 {
        INITIAL_WINDOW.saturating_add(tuner.extra())
    }

    pub(super) fn with_credit(&self, tuner: &Tuner, policy: Policy) -> u64 {
        let least = match policy {
            Policy::Share(Class::Tells | Class::ByteStreams) => {
                self.max_buffer.clamp(MIN_WINDOW, READ_AHEAD)
            }
            _ => MIN_WINDOW,
        };
        tuner.read_ahead.unwrap_or(self.buffer(tuner).max(least)).min(self.credit.max_window)
    }

    /// The window on which a stream can count, and which its tuner judges.
    pub(super) fn effective(&self, tuner: &Tuner) -> u64 {
        let buffer = self.buffer(tuner);
        if self.credit.is_ample() { buffer } else { buffer.min(self.own(tuner)) }
    }

    /// How many more bytes the peer accepts of a stream that has `outstanding` unread ones.
    pub(super) fn room(&self, tuner: &Tuner, policy: Policy, outstanding: u64) -> u64 {
        let own = self.own(tuner).saturating_sub(outstanding);
        let unspent = match policy {
            // A backlog may have spent all of it, and must not hold up gossip or Raft.
            Policy::Strict(_) => self.credit.unspent().max(MIN_WINDOW.saturating_sub(outstanding)),
            _ => self.credit.unspent(),
        };
        let wide = self.with_credit(tuner, policy).saturating_sub(outstanding);
        wide.clamp(own, own.saturating_add(unspent))
    }
}
