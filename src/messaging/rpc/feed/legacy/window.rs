//! The receive window of a subscription. It grows while the subscriber reads fast.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::wire::items::WINDOW;

const MAX_WINDOW: u64 = 1 << 20;
/// By how much the windows of a node may grow together.
const NODE_BUDGET: usize = 32 << 20;
/// A window holds what the subscriber reads in this time and in so many round trips. One round trip's items are in flight, and the
/// rest lets the window grow. On a saturated link the items of other feeds wait behind that rest.
const HORIZON: Duration = Duration::from_millis(10);
const ROUND_TRIPS: u32 = 2;
/// Credit is returned in steps of this fraction of the window.
const CREDIT_STEPS: u64 = 4;

#[derive(Clone)]
pub(crate) struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(NODE_BUDGET)))
    }
}

pub(crate) struct Window {
    budget: Budget,
    /// The bytes beyond [`WINDOW`].
    growth: Option<OwnedSemaphorePermit>,
    /// The cost of what was read since the last credit.
    read: u64,
    last_credit: Instant,
}

impl Window {
    pub(crate) fn new(budget: Budget, now: Instant) -> Self {
        Self { budget, growth: None, read: 0, last_credit: now }
    }

    #[inline]
    fn size(&self) -> u64 {
        WINDOW + self.growth.as_ref().map_or(0, |growth| growth.num_permits() as u64)
    }

    /// Notes that the application has taken an item. Returns whether [credit](Self::credit) is due.
    #[inline]
    pub(crate) fn on_read(&mut self, cost: u64) -> bool {
        self.read += cost;
        self.read >= self.size() / CREDIT_STEPS
    }

    /// Resizes the window, and returns the credit to grant.
    pub(crate) fn credit(&mut self, now: Instant, rtt: Duration) -> Option<u64> {
        let (read, size) = (std::mem::take(&mut self.read), self.size());
        let elapsed = now - std::mem::replace(&mut self.last_credit, now);
        let wanted = (read as f64 * (HORIZON + ROUND_TRIPS * rtt).div_duration_f64(elapsed)) as u64;
        // Credit cannot be taken back, so a window shrinks by at most what was read.
        let least = size - size / CREDIT_STEPS;
        self.resize(wanted.clamp(least, 2 * size).clamp(WINDOW, MAX_WINDOW));
        Some(read + self.size() - size).filter(|credit| *credit > 0)
    }

    fn resize(&mut self, to: u64) {
        let size = self.size();
        if to <= size {
            drop(self.growth.as_mut().and_then(|growth| growth.split((size - to) as usize)));
        } else if let Ok(more) =
            Arc::clone(&self.budget.0).try_acquire_many_owned((to - size) as u32)
        {
            match &mut self.growth {
                Some(growth) => growth.merge(more),
                None => self.growth = Some(more),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let mut window = Window::new(Budget::default(), Instant::now());
        for (micros, size) in [(1000, WINDOW), (1, MAX_WINDOW), (40, 256_000), (1000, WINDOW)] {
            let before = window.size() as i64;
            let growth = read(&mut window, Duration::from_micros(micros));
            assert!(window.size().abs_diff(size) <= 1, "{micros}: {}", window.size());
            assert_eq!(before + growth, window.size() as i64);
        }
    }

    #[test]
    fn windows_share_a_budget() {
        let budget = Budget::default();
        let grown = || {
            let mut window = Window::new(budget.clone(), Instant::now());
            read(&mut window, Duration::ZERO);
            window
        };
        let windows: Vec<_> = (0..100).map(|_| grown()).collect();
        let growth: u64 = windows.iter().map(|window| window.size() - WINDOW).sum();
        assert!(growth <= NODE_BUDGET as u64 && windows[99].size() == WINDOW);
        drop(windows);
        assert_eq!(grown().size(), MAX_WINDOW);
    }
}
