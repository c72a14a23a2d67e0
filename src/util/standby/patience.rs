//! [`Patience`]: tells a runtime that holds a task up from a process that has not had a core.
//!
//! On a busy host, a worker thread is often preempted for some milliseconds. The standby thread would then only compete with it.

use std::time::{Duration, Instant};

use super::SAMPLE_INTERVAL;
use super::task::Sample;

/// How long a task waits for a process that uses no CPU time, because its worker may also be blocked in a system call.
const MAX_WAIT: Duration = Duration::from_millis(12);

#[derive(Default)]
pub(super) struct Patience {
    /// When a task was found waiting, and the process's CPU time then.
    since: Option<(Instant, Duration)>,
}

impl Patience {
    /// Returns the `sample`, but `Waiting` in place of `Overdue` while the process has hardly run.
    pub(super) fn judge(&mut self, sample: Sample, now: Instant) -> Sample {
        self.judge_by(sample, now, (sample != Sample::Polled).then(cpu_time).flatten())
    }

    fn judge_by(&mut self, sample: Sample, now: Instant, cpu_time: Option<Duration>) -> Sample {
        if sample == Sample::Overdue
            && let Some(((began, cpu_before), cpu_time)) = self.since.zip(cpu_time)
            && now < began + MAX_WAIT
            && cpu_time < cpu_before + SAMPLE_INTERVAL
        {
            return Sample::Waiting;
        }
        self.since = cpu_time.map(|cpu_time| (now, cpu_time));
        sample
    }
}

#[cfg(target_os = "linux")]
fn cpu_time() -> Option<Duration> {
    nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID.now().ok().map(Duration::from)
}

#[cfg(not(target_os = "linux"))]
fn cpu_time() -> Option<Duration> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_is_overdue_once_the_process_has_run_or_the_wait_is_long() {
        let began = Instant::now();
        let judge = |waited, cpu_time| {
            let mut patience = Patience::default();
            patience.judge_by(Sample::Waiting, began, Some(Duration::ZERO));
            patience.judge_by(Sample::Overdue, began + waited, Some(cpu_time))
        };
        assert_eq!(judge(MAX_WAIT / 2, SAMPLE_INTERVAL / 2), Sample::Waiting);
        assert_eq!(judge(SAMPLE_INTERVAL, SAMPLE_INTERVAL), Sample::Overdue);
        assert_eq!(judge(MAX_WAIT, Duration::ZERO), Sample::Overdue);
    }
}
