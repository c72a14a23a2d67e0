//! Tells a stream that computes its items from one that has them ready, by how long its polls take.

use std::time::Duration;

use crate::util::tasks::TURN;

/// A stream that takes longer for each item computes them, and has none ready.
const READY_WITHIN: Duration = Duration::from_micros(20);

/// The slow polls of a stream since its last quick one.
#[derive(Default)]
pub(super) struct SlowPolls {
    total: Duration,
    longest: Duration,
}

impl SlowPolls {
    pub(super) fn on_poll(&mut self, took: Duration) {
        if took > READY_WITHIN {
            self.total += took;
            self.longest = self.longest.max(took);
        } else {
            *self = Self::default();
        }
    }

    /// Whether the stream computes its items. On a busy host, any poll may lose the CPU for a whole time slice, so the longest
    /// does not count. Several in a row may lose it briefly to threads that wake up, so the others must have taken a [`TURN`].
    pub(super) fn is_computing(&self) -> bool {
        self.total - self.longest > TURN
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
            slow_polls.is_computing()
        });
        position.map(|index| index + 1)
    }

    #[test]
    fn a_ready_stream_may_lose_the_cpu_for_a_time_slice_and_then_briefly() {
        assert_eq!(polls_until_computing([1, 70, 12_000, 140, 1].repeat(100)), None);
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
    fn ready_items_earn_a_stream_no_time_to_compute() {
        assert_eq!(polls_until_computing([1; 1000].into_iter().chain([5000; 100])), Some(1002));
    }
}
