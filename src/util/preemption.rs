//! Tells the time that a thread has worked from the time that it has lost to other threads. It is implemented only for Linux.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a reading is reused, because asking the kernel costs more than many quick polls do.
const MAX_AGE: Duration = Duration::from_micros(20);

thread_local! {
    static LATEST: Cell<Option<(Instant, ThreadUsage)>> = const { Cell::new(None) };
}

/// What the kernel has counted for the current thread.
#[derive(Clone, Copy)]
pub(crate) struct ThreadUsage {
    cpu_time: Duration,
    times_preempted: u64,
    times_blocked: u64,
}

impl ThreadUsage {
    /// The usage now. It is estimated from the latest one, unless that is older than [`MAX_AGE`].
    pub(crate) fn now() -> Option<Self> {
        if let Some((read_at, latest)) = LATEST.get()
            && let age = read_at.elapsed()
            && age <= MAX_AGE
        {
            return Some(Self { cpu_time: latest.cpu_time + age, ..latest });
        }
        let usage = Self::read()?;
        LATEST.set(Some((Instant::now(), usage)));
        Some(usage)
    }

    #[cfg(target_os = "linux")]
    fn read() -> Option<Self> {
        use nix::sys::resource::{UsageWho, getrusage};
        use nix::time::ClockId;

        let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
        Some(Self {
            // The times in `usage` advance only with the scheduler's tick.
            cpu_time: ClockId::CLOCK_THREAD_CPUTIME_ID.now().ok()?.into(),
            times_preempted: usage.involuntary_context_switches().try_into().ok()?,
            times_blocked: usage.voluntary_context_switches().try_into().ok()?,
        })
    }

    #[cfg(not(target_os = "linux"))]
    fn read() -> Option<Self> {
        None
    }

    /// The CPU time since this was taken, if the thread has spent all the remaining time preempted. A thread that has blocked
    /// has spent some of it on its own account.
    pub(crate) fn cpu_time_if_preempted(self) -> Option<Duration> {
        let now = Self::read()?;
        (now.times_preempted > self.times_preempted && now.times_blocked == self.times_blocked)
            .then(|| now.cpu_time.saturating_sub(self.cpu_time))
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn the_time_for_which_a_thread_has_blocked_is_its_own() {
        let _busy_thread = kit::BusyThread::start();
        let usage = ThreadUsage::now().unwrap();
        for _ in 0..5 {
            thread::yield_now();
            thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(usage.cpu_time_if_preempted(), None);
    }
}
