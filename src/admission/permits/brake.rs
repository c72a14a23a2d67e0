//! Decides when the calls of one name are held to a small number, because they overload the peer.
//!
//! Many calls in flight are no overload by themselves: they may be long polls, or wait for each other. They are one if they queue at
//! the peer for so long that callers give up. Then the excess has to wait at the caller, where it can be shed.
//!
//! Calls that wait for each other cannot succeed under the brake, and they miss their deadlines too. But they miss them all together,
//! whereas a queue serves calls up to the end. So a brake that was applied without that sign is on trial. If no call succeeds, it is
//! lifted after a *round*, which is the life of one call. Each further trial is twice as long, so that a peer can work off a backlog.

use std::fmt;

use tokio::time::Instant;

/// Late calls apply the brake once they have filled a bucket of this size. Each adds [`MISS_WEIGHT`], and each success takes 1.
const BUCKET: u32 = 16;
const MISS_WEIGHT: u32 = 4;

#[derive(Default)]
pub(super) struct Brake {
    /// The most calls in flight, while it is applied.
    limit: Option<u32>,
    /// The level of the bucket.
    missed: u32,
    last_success: Option<Instant>,
    /// Whether late calls have shown a queue at the peer.
    pub(super) has_seen_queue: bool,
    /// When the present round began. Calls that began earlier say nothing about the brake's present state.
    round_began: Option<Instant>,
    /// For how many rounds it holds without a success, and how many of them have failed.
    rounds: u32,
    failed_rounds: u32,
}

/// Adds a clause to the description of a queue, while it is applied.
impl fmt::Display for Brake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(limit) = self.limit else { return Ok(()) };
        if self.missed >= BUCKET {
            write!(f, "; more than {} calls were late in close succession", BUCKET / MISS_WEIGHT)?;
        }
        write!(f, "; braked to {limit} in flight")
    }
}

impl Brake {
    pub(super) fn limit(&self) -> Option<u32> {
        self.limit
    }

    pub(super) fn holds(&self, in_flight: u32) -> bool {
        self.limit.is_some_and(|limit| in_flight >= limit)
    }

    pub(super) fn apply(&mut self, limit: u32, now: Instant) {
        if self.limit.replace(limit).is_none() {
            self.round_began = Some(now);
        }
    }

    pub(super) fn on_success(&mut self, now: Instant) {
        self.missed = self.missed.saturating_sub(1);
        self.last_success = Some(now);
        self.rounds = 0;
        self.failed_rounds = 0;
    }

    /// A call was late in a way that shows an overload, while more than `limit` were in flight.
    pub(super) fn on_miss(&mut self, limit: u32, began: Instant, now: Instant) {
        if self.limit.is_none() && Some(began) < self.round_began {
            return;
        }
        if self.missed < BUCKET {
            self.missed += MISS_WEIGHT;
        } else {
            self.apply(limit, now);
        }
    }

    /// A call that `began` then has missed its deadline. Returns whether none has succeeded meanwhile.
    pub(super) fn on_deadline_passed(&mut self, began: Instant, now: Instant) -> bool {
        self.has_seen_queue |= self.last_success > Some(began + (now - began) / 2);
        if self.last_success > Some(began) {
            return false;
        }
        if self.limit.is_none() || self.has_seen_queue || Some(began) < self.round_began {
            return true;
        }
        self.round_began = Some(now);
        self.failed_rounds += 1;
        if self.failed_rounds >= self.rounds {
            self.end_trial(now);
        }
        true
    }

    /// No call waits at the caller. That alone does not end an overload, because callers pause after their failures.
    pub(super) fn on_empty_queue(&mut self, in_flight: u32, now: Instant) {
        self.limit.take_if(|limit| self.missed == 0 && in_flight < *limit / 2);
        self.has_seen_queue &= self.limit.is_some() || in_flight > 0;
        // But a single burst that has failed is none either.
        let is_first_trial =
            self.rounds == 0 && !self.has_seen_queue && self.last_success < self.round_began;
        if self.limit.is_some() && in_flight == 0 && is_first_trial {
            self.end_trial(now);
        }
    }

    fn end_trial(&mut self, now: Instant) {
        *self = Self {
            last_success: self.last_success,
            round_began: Some(now),
            rounds: self.rounds.saturating_mul(2).max(1),
            ..Self::default()
        };
    }
}
