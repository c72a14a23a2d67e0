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
    pub(super) fn on_poll(&mut self, took: Duration) {
        if took > READY_WITHIN {
            self.in_a_row.add(took);
            self.all.add(took);
        } else {
            self.in_a_row = Tally::default();
        }
    }

    /// Whether the stream computes its items. Several polls in a row may lose the CPU briefly to threads that wake up, so they must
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

    /// On a busy host, any poll may lose the CPU for a whole time slice.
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
            slow_polls.on_poll(Duration::from_micros(took));
            slow_polls.is_computing(Duration::from_millis(250))
        });
        position.map(|index| index + 1)
    }

    #[test]
    fn a_ready_stream_may_lose_the_cpu_for_a_time_slice_and_then_briefly() {
        assert_eq!(polls_until_computing([1, 70, 12_000, 140, 1].repeat(10)), None);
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
