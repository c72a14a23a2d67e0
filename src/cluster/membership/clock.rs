//! [`Clock`]: the time for leases. Unlike `Instant`, it goes on while the machine is suspended, as the other members' clocks do.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;

use crate::node_state::NodeState;

/// The clock's first reading. It leaves room for the silences that began before this process.
const ORIGIN: Duration = Duration::from_hours(1);

/// Suspends count in whole steps, so that the time between two system calls does not count as one.
const STEP_MILLIS: u64 = 100;

#[derive(Debug)]
pub(super) struct Clock {
    started: Instant,
    /// Returns for how long the machine has been suspended since it has booted.
    read_suspended: fn() -> Duration,
    suspended_before: Duration,
    /// The greatest reading so far, which keeps the clock monotonic.
    suspended_steps: AtomicU64,
}

impl Clock {
    pub(super) fn new() -> Self {
        Self::with(suspended)
    }

    fn with(read_suspended: fn() -> Duration) -> Self {
        let started = Instant::now();
        let suspended_before = read_suspended();
        Self { started, read_suspended, suspended_before, suspended_steps: AtomicU64::new(0) }
    }

    pub(super) fn now(&self) -> Duration {
        let suspended = (self.read_suspended)().saturating_sub(self.suspended_before);
        let steps = suspended.as_millis() as u64 / STEP_MILLIS;
        // Each handler of an entity reads this clock, so the usual case must not write to memory that all cores share.
        let known = self.suspended_steps.load(Ordering::Relaxed);
        if steps > known {
            self.suspended_steps.fetch_max(steps, Ordering::Relaxed);
        }
        let steps = steps.max(known);
        ORIGIN + self.started.elapsed() + Duration::from_millis(steps * STEP_MILLIS)
    }
}

/// The wall clock of the host of `node`.
pub(super) fn unix_time(node: &NodeState) -> Duration {
    match &node.config.machines {
        Some(machines) => machines.unix_time(),
        None => UNIX_EPOCH.elapsed().unwrap_or_default(),
    }
}

#[cfg(target_os = "linux")]
fn suspended() -> Duration {
    use nix::time::ClockId;
    let read = |clock: ClockId| clock.now().map(Duration::from).unwrap_or_default();
    // In this order, a preemption in between makes the result too small, and the next reading corrects that.
    read(ClockId::CLOCK_BOOTTIME).saturating_sub(read(ClockId::CLOCK_MONOTONIC))
}

/// On Windows, `Instant` counts a suspend itself.
#[cfg(not(target_os = "linux"))]
fn suspended() -> Duration {
    Duration::ZERO
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suspend_counts_although_instant_stands_still() {
        static SUSPENDED_MILLIS: AtomicU64 = AtomicU64::new(7_000);
        let clock = Clock::with(|| Duration::from_millis(SUSPENDED_MILLIS.load(Ordering::Relaxed)));
        let before = clock.now();
        for (millis, passed) in [(7_001, 0), (42_000, 35), (41_000, 35)] {
            SUSPENDED_MILLIS.store(millis, Ordering::Relaxed);
            assert_eq!(clock.now() - before, Duration::from_secs(passed));
        }
    }
}
