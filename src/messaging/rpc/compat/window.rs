//! The receive window of a subscription. It grows while the subscriber reads fast.

use std::time::{Duration, Instant};

use crate::node_state::memory::Charge;
use crate::wire::items::WINDOW;

const MAX_WINDOW: u64 = 1 << 20;
/// A window holds what the subscriber reads in this time and in so many round trips. One round trip's items are in flight, and the
/// rest lets the window grow. On a saturated link the items of other feeds wait behind that rest.
const HORIZON: Duration = Duration::from_millis(10);
const ROUND_TRIPS: u32 = 2;
/// Credit is returned in steps of this fraction of the window.
const CREDIT_STEPS: u64 = 4;

pub(super) struct Window {
    /// The bytes beyond [`WINDOW`].
    growth: Charge,
    /// The cost of what was read since the last credit.
    read: u64,
    last_credit: Instant,
}

impl Window {
    pub(super) fn new(growth: Charge, now: Instant) -> Self {
        Self { growth, read: 0, last_credit: now }
    }

    fn size(&self) -> u64 {
        WINDOW + self.growth.bytes()
    }

    /// Notes that the application has taken items. Returns whether [credit](Self::credit) is due.
    pub(super) fn on_read(&mut self, cost: u64) -> bool {
        self.read += cost;
        self.read >= self.size() / CREDIT_STEPS
    }

    /// Resizes the window, and returns the credit to grant.
    pub(super) fn credit(&mut self, now: Instant, rtt: Duration) -> Option<u64> {
        let (read, size) = (std::mem::take(&mut self.read), self.size());
        let elapsed = now - std::mem::replace(&mut self.last_credit, now);
        let wanted = (read as f64 * (HORIZON + ROUND_TRIPS * rtt).div_duration_f64(elapsed)) as u64;
        // Credit cannot be taken back, so a window shrinks by at most what was read.
        let least = size - size / CREDIT_STEPS;
        let growth = wanted.clamp(least, 2 * size).clamp(WINDOW, MAX_WINDOW) - WINDOW;
        self.growth.shrink_to(growth);
        self.growth.grow_towards(growth);
        Some(read + self.size() - size).filter(|credit| *credit > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_state::memory::Holder;

    /// Reads 4 MiB in items of 1 KiB. Returns by how much the credit has exceeded that.
    fn read(window: &mut Window, per_item: Duration) -> i64 {
        let start = window.last_credit;
        let before = window.read;
        let credits = (1..=4096).filter_map(|n| {
            window.on_read(1024).then(|| window.credit(start + n * per_item, Duration::ZERO))?
        });
        (credits.sum::<u64>() + window.read - before) as i64 - (4 << 20)
    }

    #[test]
    fn a_window_follows_the_rate() {
        let mut window = Window::new(Holder::unlimited().charge(0), Instant::now());
        for (micros, size) in [(1000, WINDOW), (1, MAX_WINDOW), (40, 256_000), (1000, WINDOW)] {
            let before = window.size() as i64;
            let growth = read(&mut window, Duration::from_micros(micros));
            assert!(window.size().abs_diff(size) <= 1, "{micros}: {}", window.size());
            assert_eq!(before + growth, window.size() as i64);
        }
    }
}
