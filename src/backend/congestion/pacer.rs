//! Spreads packets evenly over time.

use std::time::{Duration, Instant};

/// A sender that wakes up late may catch up on this much time, because timers are not exact.
const CATCH_UP: f64 = 0.003;

/// A bucket that fills with bytes at the flow's rate. A packet may leave if the bucket is not empty.
#[derive(Debug, Clone)]
pub(super) struct Pacer {
    rate: f64,
    /// The bucket's smallest capacity, in bytes.
    pub(super) burst: f64,
    /// For how long a late sender may catch up, if that is more than [`CATCH_UP`].
    pub(super) catch_up: f64,
    /// The bytes in the bucket at the time `at`. Negative if the last packet took more than there was.
    bytes: f64,
    at: Instant,
    /// Until then the bucket fills at half the rate.
    slow_until: Instant,
}

impl Pacer {
    pub(super) fn new(now: Instant, rate: f64, burst: f64) -> Self {
        Self { rate, burst, catch_up: 0.0, bytes: burst, at: now, slow_until: now }
    }

    pub(super) fn rate(&self) -> f64 {
        self.rate
    }

    pub(super) fn set_rate(&mut self, now: Instant, rate: f64) {
        self.fill(now);
        self.rate = rate;
    }

    /// Empties a queue of this length: halves the rate for twice that time. A pause would stop gossip too.
    pub(super) fn hold_back(&mut self, now: Instant, seconds: f64) {
        self.fill(now);
        self.bytes = self.bytes.min(self.burst.max(self.rate * CATCH_UP));
        self.slow_until = now + Duration::from_secs_f64(2.0 * seconds);
    }

    /// Halves the rate at least until then.
    pub(super) fn slow_down(&mut self, now: Instant, until: Instant) {
        self.fill(now);
        self.slow_until = self.slow_until.max(until);
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        now < self.slow_until
    }

    pub(super) fn sent(&mut self, now: Instant, bytes: u64) {
        self.fill(now);
        self.bytes -= bytes as f64;
    }

    /// How many bytes may leave now, or else when to ask again.
    pub(super) fn allowance(&self, now: Instant) -> Result<u64, Instant> {
        let bytes = self.bytes_at(now);
        if bytes >= 0.0 {
            return Ok(bytes as u64);
        }
        let wait = Duration::from_secs_f64((1.0 - bytes) / self.rate);
        Err(now + wait + wait.min(self.slow_until.duration_since(now) / 2))
    }

    fn fill(&mut self, now: Instant) {
        (self.bytes, self.at) = (self.bytes_at(now), self.at.max(now));
    }

    fn bytes_at(&self, now: Instant) -> f64 {
        let mut bytes = self.bytes;
        // This runs for each packet, and most follow another one at once.
        if now > self.at {
            let slow = self.slow_until.min(now).duration_since(self.at);
            bytes += self.rate * (now.duration_since(self.at) - slow / 2).as_secs_f64();
        }
        bytes.min(self.burst.max(self.rate * self.catch_up.max(CATCH_UP)))
    }
}
