//! Tells a stream that computes its items from one that has them ready, by how long its polls take.

use std::time::Duration;

use crate::util::tasks::TURN;

/// A stream that takes longer for each item computes them, and has none ready.
const READY_WITHIN: Duration = Duration::from_micros(20);

/// The time that a stream has spent in slow polls.
#[derive(Default)]
pub(super) struct SlowPolls {
    /// Since its last quick poll.
    in_a_row: Tally,
    all: Tally,
}

impl SlowPolls {
    pub(super) fn is_empty(&self) -> bool {
        self.all.total.is_zero()
    }

    /// A poll that is known to have been preempted counts only with its CPU time.
    pub(super) fn on_poll(&mut self, elapsed: Duration, cpu_time_if_preempted: Option<Duration>) {
        let took = cpu_time_if_preempted.map_or(elapsed, |cpu_time| cpu_time.min(elapsed));
        if took > READY_WITHIN {
            self.in_a_row.add(took);
            self.all.add(took);
        } else {
            self.in_a_row = Tally::default();
        }
    }

    /// Whether the stream computes its items. Interrupts and page faults may slow down several polls in a row, so they must
    /// have taken a [`TURN`]. A stream that computes several items at once has quick polls in between, and may take up to `limit`.
    pub(super) fn is_computing(&self, limit: Duration) -> bool {
        self.in_a_row.without_longest() > TURN || self.all.without_longest() > limit
    }
}

#[derive(Default)]
struct Tally {
    total: Duration,
    longest: Duration,
}

impl Tally {
    fn add(&mut self, took: Duration) {
        self.total += took;
        self.longest = self.longest.max(took);
    }

    /// On a busy host, a poll may lose a whole time slice without being known as preempted.
    fn without_longest(&self) -> Duration {
        self.total - self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many of the polls the stream first counts as computing.
    fn polls_until_computing(polls_micros: impl IntoIterator<Item = u64>) -> Option<usize> {
        let mut slow_polls = SlowPolls::default();
        let position = polls_micros.into_iter().position(|took| {
            slow_polls.on_poll(Duration::from_micros(took), None);
            slow_polls.is_computing(Duration::from_millis(250))
        });
        position.map(|index| index + 1)
    }

    #[test]
    fn a_ready_stream_may_lose_the_cpu_for_a_time_slice_and_then_briefly() {
        assert_eq!(polls_until_computing([1, 70, 12_000, 140, 1].repeat(10)), None);
    }

    #[test]
    fn a_preempted_poll_counts_with_its_cpu_time() {
        let (time_slice, limit) = (Duration::from_millis(12), Duration::from_millis(250));
        let mut slow_polls = SlowPolls::default();
        for _ in 0..100 {
            slow_polls.on_poll(time_slice, Some(Duration::from_micros(5)));
            assert!(!slow_polls.is_computing(limit));
        }
        for _ in 0..2 {
            slow_polls.on_poll(time_slice, Some(Duration::from_millis(5)));
        }
        assert!(slow_polls.is_computing(limit));
    }

    #[test]
    fn a_stream_that_computes_for_long_gets_two_polls() {
        assert_eq!(polls_until_computing([5000; 100]), Some(2));
    }

    #[test]
    fn a_stream_that_computes_briefly_gets_a_turn() {
        assert_eq!(polls_until_computing([25; 100]), Some(12));
    }

    #[test]
    fn a_stream_that_computes_several_items_at_once_gets_the_limit() {
        assert_eq!(polls_until_computing([5000, 30, 1].repeat(100)), Some(151));
    }

    #[test]
    fn ready_items_earn_a_stream_no_time_to_compute() {
        assert_eq!(polls_until_computing([1; 1000].into_iter().chain([5000; 100])), Some(1002));
    }
}
