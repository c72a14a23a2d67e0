//! [`Ticket`]: what a message takes of its actor's window.

use crate::wire::frame::{PREFIX, RemoteTellRef};
use crate::wire::lane::TargetHash;

/// What a message takes in a mailbox beyond its frame: atomr's envelope, and the record that observes it.
const MAILBOX_OVERHEAD_BYTES: usize = 512;

/// A part of a target's [window](super::outboxes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) target: TargetHash,
    pub(crate) bytes: usize,
}

/// What `count` frames of `len` bytes together take.
pub(super) fn frames_in_mailbox(count: u64, len: usize) -> usize {
    len + count as usize * MAILBOX_OVERHEAD_BYTES
}

impl Ticket {
    pub(crate) fn of(tell: &RemoteTellRef<'_>) -> Self {
        let target = TargetHash::of(tell.target_path.as_bytes());
        Self { target, bytes: Self::bytes_of(tell) }
    }

    pub(crate) fn bytes_of(tell: &RemoteTellRef<'_>) -> usize {
        frames_in_mailbox(1, PREFIX + tell.encoded_len())
    }
}
