//! Computes how long to wait before the next dial.

use std::time::{Duration, Instant};

use rand_xoshiro::rand_core::Rng;

use super::{Association, State};

impl Association {
    pub(super) fn back_off(&mut self, now: Instant) -> Duration {
        self.back_off_for(now, self.doubled(self.failures))
    }

    pub(super) fn back_off_for(&mut self, now: Instant, full: Duration) -> Duration {
        let wait = self.wait(full);
        self.state = State::Backoff { until: now + wait };
        wait
    }

    /// Doubles the wait with each failure after the first, up to `backoff_max`.
    pub(super) fn doubled(&self, failures: u32) -> Duration {
        let full = self.timing.backoff_min * (1 << failures.saturating_sub(1).min(16));
        full.min(self.timing.backoff_max)
    }

    /// A random time between half of `full` and all of it, so that nodes do not all dial at the same moment.
    pub(super) fn wait(&mut self, full: Duration) -> Duration {
        let unit = (self.jitter.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        full.mul_f64(0.5 + 0.5 * unit)
    }
}
