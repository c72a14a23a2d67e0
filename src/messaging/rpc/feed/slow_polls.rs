//! Tells a stream that computes its items from one that has them ready, by how long its polls take.

use std::time::Duration;

use crate::util::tasks::TURN;

/// A stream that takes longer for each item computes them, and has none ready.
const READY_WITHIN: Duration = Duration::from_micros(20);
/// Interrupts and page faults make some polls of any stream slow. So much time in slow polls is put down to them.
const NOISE: Duration = Duration::from_millis(25);
/// How long one stream may spend in slow polls that have quick ones in between. Where preemption is not measured, a few lost time
/// slices would exceed [`NOISE`].
const SCATTERED_LIMIT: Duration =
    if cfg!(target_os = "linux") { NOISE } else { Duration::from_millis(250) };

/// The time that one stream has spent in slow polls during a shutdown.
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

    /// A poll that is known to have been preempted counts only with its CPU time. For a slow poll, returns how much more time
    /// now counts against the stream.
    pub(super) fn on_poll(
        &mut self,
        elapsed: Duration,
        cpu_time_if_preempted: impl FnOnce() -> Option<Duration>,
    ) -> Option<Duration> {
        // Asking takes system calls, which a quick poll does not need.
        let cpu_time = if elapsed > READY_WITHIN { cpu_time_if_preempted() } else { None };
        let took = cpu_time.map_or(elapsed, |cpu_time| cpu_time.min(elapsed));
        if took <= READY_WITHIN {
            self.in_a_row = Tally::default();
            return None;
        }
        let before = self.all.without_longest();
        self.in_a_row.add(took);
        self.all.add(took);
        Some(self.all.without_longest() - before)
    }

    /// Whether the stream computes its items. `of_node` is the time that counts against all of the node's streams. They share
    /// the allowance for [`NOISE`], so that a shutdown does not grant it once for each.
    pub(super) fn is_computing(&self, of_node: Duration) -> bool {
        let computes_each_item = self.in_a_row.without_longest() > TURN && of_node > NOISE;
        let computes_several_at_once = self.all.without_longest() > SCATTERED_LIMIT;
        computes_each_item || computes_several_at_once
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

    /// A poll's elapsed time, and its CPU time if it was preempted, in microseconds.
    type Poll = (u64, Option<u64>);

    fn took(micros: u64) -> Poll {
        (micros, None)
    }

    /// After how many of the polls the stream first counts as computing. `of_node` has counted against other streams.
    fn polls_until_computing(mut of_node: Duration, polls: &[Poll]) -> Option<usize> {
        let mut slow_polls = SlowPolls::default();
        let position = polls.iter().position(|&(elapsed, cpu_time)| {
            let micros = Duration::from_micros;
            of_node +=
                slow_polls.on_poll(micros(elapsed), || cpu_time.map(micros)).unwrap_or_default();
            slow_polls.is_computing(of_node)
        });
        position.map(|index| index + 1)
    }

    const ALONE: Duration = Duration::ZERO;
    const BESIDE_COMPUTING_STREAMS: Duration = Duration::from_secs(1);

    #[test]
    fn a_ready_stream_may_be_interrupted_and_preempted_in_consecutive_polls() {
        let polls = [took(1), took(700), took(12_000), took(1400), took(1)];
        assert_eq!(polls_until_computing(ALONE, &polls), None);
        let polls = [took(1), took(70), (12_000, Some(30)), took(140), took(1)];
        assert_eq!(polls_until_computing(ALONE, &polls.repeat(100)), None);
    }

    #[test]
    fn a_ready_stream_may_be_preempted_beside_computing_ones() {
        let polls = [took(70), took(140), (12_000, Some(5)), (12_000, Some(5))];
        assert_eq!(polls_until_computing(BESIDE_COMPUTING_STREAMS, &polls.repeat(100)), None);
    }

    #[test]
    fn the_first_stream_that_computes_uses_up_the_allowance_of_all() {
        assert_eq!(polls_until_computing(ALONE, &[took(5000); 100]), Some(7));
        for (poll, polls) in [(took(25), 12), (took(5000), 2), ((12_000, Some(5000)), 2)] {
            assert_eq!(polls_until_computing(BESIDE_COMPUTING_STREAMS, &[poll; 100]), Some(polls));
        }
    }

    #[test]
    fn a_stream_that_computes_for_long_gets_two_polls() {
        assert_eq!(polls_until_computing(ALONE, &[took(1_000_000); 100]), Some(2));
    }

    #[test]
    fn a_stream_that_computes_several_items_at_once_gets_the_allowance() {
        let polls = if cfg!(target_os = "linux") { 13 } else { 103 };
        assert_eq!(polls_until_computing(ALONE, &[took(5000), took(1)].repeat(100)), Some(polls));
    }

    #[test]
    fn ready_items_earn_a_stream_no_time_to_compute() {
        let polls = [vec![took(1); 1000], vec![took(5000); 100]].concat();
        assert_eq!(polls_until_computing(ALONE, &polls), Some(1007));
    }
}
