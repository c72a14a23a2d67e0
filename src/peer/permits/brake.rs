//! Decides when the calls of one name are held to a small number, because they overload the peer.
//!
//! Many calls in flight are no overload by themselves: they may be long polls, or wait for each other. They are one if they queue at
//! the peer for so long that callers give up. Then the excess has to wait at the caller, where it can be shed.

use std::time::Duration;

use super::estimates::Estimate;
use super::queue::Miss;

#[derive(Default)]
pub(super) struct Brake {
    /// The most calls in flight, while it is applied.
    limit: Option<u32>,
    /// A leaky bucket, which each late call fills and each success drains.
    missed: u64,
}

impl Brake {
    pub(super) fn holds(&self, in_flight: u32) -> bool {
        self.limit.is_some_and(|limit| in_flight >= limit)
    }

    pub(super) fn apply(&mut self, limit: u32) {
        self.limit = Some(limit);
    }

    pub(super) fn on_success(&mut self) {
        self.missed = self.missed.saturating_sub(1);
    }

    /// A caller has given up after it had `waited` so long, while more than `limit` calls were in flight.
    pub(super) fn on_miss(&mut self, waited: Duration, successes: &Estimate, limit: u32) {
        if successes.has_grown_to(waited) {
            self.missed += Miss::Cancelled as u64;
        }
        if self.missed > Miss::Shed as u64 {
            self.apply(limit);
        }
    }

    /// No call waits at the caller.
    pub(super) fn on_empty_queue(&mut self, in_flight: u32) {
        if self.limit.is_some_and(|limit| in_flight < limit / 2) {
            *self = Self::default();
        }
    }
}
