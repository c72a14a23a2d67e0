//! What became of single tells, for the senders that ask.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use crate::event::LostReason;

/// Set when its tell is acknowledged or lost.
pub(crate) type Receipt = Arc<OnceLock<Result<(), LostTell>>>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct LostTell {
    pub(crate) reason: LostReason,
    /// Whether it was sent over a connection.
    pub(crate) sent: bool,
}

/// The receipts of a lane's pending tells, by ascending sequence number.
#[derive(Debug, Default)]
pub(super) struct Receipts(VecDeque<(u64, Receipt)>);

impl Receipts {
    pub(super) fn add(&mut self, number: u64, receipt: &Receipt) {
        self.0.push_back((number, Arc::clone(receipt)));
    }

    /// The tells before `next` are handled, or `lost`. Those before `sent` were sent.
    pub(super) fn settle(&mut self, next: u64, lost: Option<LostReason>, sent: u64) {
        let settled = self.0.partition_point(|(number, _)| *number < next);
        for (number, receipt) in self.0.drain(..settled) {
            let lost = lost.map(|reason| LostTell { reason, sent: number < sent });
            let _ = receipt.set(lost.map_or(Ok(()), Err));
        }
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}
