//! Computes how long to wait before the next dial.

use std::time::{Duration, Instant};

use super::{AssociationMachine, State};
use crate::error::AssociationError;
use crate::util::backoff::{doubled, jittered};

/// The longest backoff while a call waits, unless `backoff_min` is longer.
const AWAITED: Duration = Duration::from_secs(1);

impl AssociationMachine {
    /// A dial to a closed port fails at once and costs little, and the peer is probably restarting. So the backoff stays short.
    pub(super) fn count_failed_dial(&mut self, error: &AssociationError) {
        self.failures = self.failures.saturating_add(1);
        if *error == AssociationError::PortClosed {
            let doublings = AWAITED.div_duration_f64(self.timing.backoff_min).log2() as u32;
            self.failures = self.failures.min(doublings + 1);
        }
    }

    pub(super) fn back_off(&mut self, now: Instant) -> Duration {
        let full = self.doubled(self.failures);
        let wait = self.back_off_for(now, full);
        let short = AWAITED.max(self.timing.backoff_min);
        self.awaited_until =
            (full > short).then(|| now + wait.mul_f64(short.div_duration_f64(full)));
        wait
    }

    pub(super) fn shorten_backoff(&mut self) {
        if let (State::Backoff { until }, Some(sooner)) = (&mut self.state, self.awaited_until) {
            *until = sooner;
        }
    }

    pub(super) fn back_off_for(&mut self, now: Instant, full: Duration) -> Duration {
        let wait = self.wait(full);
        self.state = State::Backoff { until: now + wait };
        wait
    }

    /// Doubles the wait with each failure after the first, up to `backoff_max`.
    pub(super) fn doubled(&self, failures: u32) -> Duration {
        doubled(self.timing.backoff_min, failures.saturating_sub(1)).min(self.timing.backoff_max)
    }

    /// A random time between half of `full` and all of it, so that nodes do not all dial at the same moment.
    pub(super) fn wait(&mut self, full: Duration) -> Duration {
        jittered(full, &mut self.jitter)
    }
}
