//! What became of single tells, for the senders that ask.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::SetOnce;

use super::Cause;
use crate::telemetry::event::LostReason;
use crate::wire::address::Incarnation;

/// Set when its tell is lost, or to the incarnation of the peer that has acknowledged it.
pub(crate) type Receipt = Arc<SetOnce<Result<Option<Incarnation>, LostTell>>>;

#[derive(Debug, Clone)]
pub(crate) struct LostTell {
    pub(crate) reason: LostReason,
    pub(crate) cause: Cause,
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

    /// The peer has run no handler for the tells from `first` to before `end`.
    pub(super) fn unhandled(&self, (first, end): (u64, u64), cause: &Cause) {
        let later = self.0.range(self.0.partition_point(|(number, _)| *number < first)..);
        for (_, receipt) in later.take_while(|(number, _)| *number < end) {
            let (reason, cause) = (LostReason::HandlerFailed, cause.clone());
            let _ = receipt.set(Err(LostTell { reason, cause, sent: true }));
        }
    }

    /// The tells before `next` were handled by an incarnation, or are lost. Those before `sent` were sent.
    pub(super) fn settle(
        &mut self,
        next: u64,
        outcome: Result<Option<Incarnation>, LostReason>,
        sent: u64,
    ) {
        let settled = self.0.partition_point(|(number, _)| *number < next);
        for (number, receipt) in self.0.drain(..settled) {
            let lost = |reason| LostTell { reason, cause: None, sent: number < sent };
            let _ = receipt.set(outcome.map_err(lost));
        }
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }
}
