//! Decides when the calls of one name are held to a small number, because they overload the peer.
//!
//! Many calls in flight are no overload by themselves: they may be long polls, or wait for each other. They are one if they queue at
//! the peer for so long that callers give up. Then the excess has to wait at the caller, where it can be shed.

use tokio::time::Instant;

use super::estimates::Miss;

#[derive(Default)]
pub(super) struct Brake {
    /// The most calls in flight, while it is applied.
    limit: Option<u32>,
    /// A leaky bucket, which each late call fills and each success drains.
    missed: u64,
    last_success: Option<Instant>,
}

impl Brake {
    pub(super) fn limit(&self) -> Option<u32> {
        self.limit
    }

    pub(super) fn holds(&self, in_flight: u32) -> bool {
        self.limit.is_some_and(|limit| in_flight >= limit)
    }

    pub(super) fn apply(&mut self, limit: u32) {
        self.limit = Some(limit);
    }

    pub(super) fn on_success(&mut self, now: Instant) {
        self.missed = self.missed.saturating_sub(1);
        self.last_success = Some(now);
    }

    pub(super) fn has_succeeded_since(&self, time: Instant) -> bool {
        self.last_success > Some(time)
    }

    /// A call was late in a way that shows an overload, while more than `limit` were in flight.
    pub(super) fn on_miss(&mut self, limit: u32) {
        if self.missed < Miss::Shed as u64 {
            self.missed += Miss::Cancelled as u64;
        } else {
            self.apply(limit);
        }
    }

    /// No call waits at the caller. That alone does not end an overload, because callers pause after their failures.
    pub(super) fn on_empty_queue(&mut self, in_flight: u32) {
        self.limit.take_if(|limit| self.missed == 0 && in_flight < *limit / 2);
    }
}
