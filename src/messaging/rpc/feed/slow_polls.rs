//! Tells a stream that computes its items from one that has them ready, by how long its polls take.

use std::time::Duration;

use crate::util::tasks::TURN;

/// A poll that only takes an item from a queue is done within this time.
const NO_WORK: Duration = Duration::from_micros(2);
/// A longer poll is slow.
const READY_WITHIN: Duration = Duration::from_micros(20);
/// Interrupts and page faults make some polls of any stream slow. So much work of all streams is put down to them.
const NOISE: Duration = Duration::from_millis(25);

/// How long one stream's polls have taken during a shutdown.
#[derive(Default)]
pub(super) struct SlowPolls {
    /// How many of the latest polls were slow.
    in_a_row: u32,
    /// The time in all polls of more than [`NO_WORK`].
    work: Duration,
    longest: Duration,
}

impl SlowPolls {
    pub(super) fn is_empty(&self) -> bool {
        self.longest <= READY_WITHIN
    }

    /// A poll that is known to have been preempted adds only its CPU time to the work. Returns how much more time now counts
    /// against the stream.
    pub(super) fn on_poll(
        &mut self,
        elapsed: Duration,
        cpu_time_if_preempted: impl FnOnce() -> Option<Duration>,
    ) -> Duration {
        let is_slow = elapsed > READY_WITHIN;
        self.in_a_row = if is_slow { self.in_a_row.saturating_add(1) } else { 0 };
        // Asking takes system calls, which a quick poll does not need.
        let cpu_time = if is_slow { cpu_time_if_preempted() } else { None };
        let took = cpu_time.map_or(elapsed, |cpu_time| cpu_time.min(elapsed));
        let before = self.excess();
        if took > NO_WORK {
            self.work += took;
            self.longest = self.longest.max(took);
        }
        self.excess() - before
    }

    /// Whether the stream computes its items. `of_node` is the time that counts against all of the node's streams. They share
    /// the allowance for [`NOISE`], so that a shutdown does not grant it once for each.
    ///
    /// Slow polls with quick ones in between never suffice: programs rely on receiving all items of a stream that makes them
    /// in pages.
    pub(super) fn is_computing(&self, of_node: Duration) -> bool {
        self.in_a_row > 1 && !self.excess().is_zero() && of_node > NOISE
    }

    /// The work beyond a [`TURN`] and the longest poll, which may have lost a time slice without being known as preempted.
    pub(super) fn excess(&self) -> Duration {
        (self.work - self.longest).saturating_sub(TURN)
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
            of_node += slow_polls.on_poll(micros(elapsed), || cpu_time.map(micros));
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
        let preempted = vec![(12_000, Some(5)); 30];
        let polls = [vec![took(70), took(140)], preempted].concat();
        assert_eq!(polls_until_computing(BESIDE_COMPUTING_STREAMS, &polls), None);
    }

    #[test]
    fn a_long_queue_is_no_work() {
        let polls = [vec![took(1); 10_000], vec![took(70), took(140)]].concat();
        assert_eq!(polls_until_computing(BESIDE_COMPUTING_STREAMS, &polls), None);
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
    fn a_stream_that_makes_its_items_in_pages_goes_on() {
        let polls = [took(5000), took(1)].repeat(1000);
        assert_eq!(polls_until_computing(BESIDE_COMPUTING_STREAMS, &polls), None);
    }

    #[test]
    fn work_in_quick_polls_uses_up_the_allowance_too() {
        let polls = [vec![took(15); 2000], vec![took(25); 100]].concat();
        assert_eq!(polls_until_computing(ALONE, &polls), Some(2002));
    }

    #[test]
    fn ready_items_earn_a_stream_no_time_to_compute() {
        let polls = [vec![took(1); 1000], vec![took(5000); 100]].concat();
        assert_eq!(polls_until_computing(ALONE, &polls), Some(1007));
    }
}
