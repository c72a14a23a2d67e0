//! Lets a transfer take the capacity that other flows leave.
//!
//! The startup ends at the first queue, which may be that of other transfers that end a moment later. The usual steps would then
//! leave the link idle for a second. So a flow that finds the link empty takes large steps. It halves them whenever it meets a queue
//! again, as in a binary search, and a flow that has really filled its link is soon back at the usual steps.

use super::delay::FALLING;
use super::growth::STARTUP;
use super::thresholds::TOLERANCE;

/// A crowd has dispersed once the link has been empty for this part of the time for which it had a queue. A crowd that goes on
/// leaves the link empty for a shorter time, after it has drained its first queue.
const DISPERSED_PART: f64 = 0.75;

/// A flow that is alone meets its queue again within a few percent of the rate that has arrived. If it grows by this factor without
/// one, other flows have left.
const OUTGROWN: f64 = 1.1;

#[derive(Debug, Clone)]
pub(super) struct Search {
    /// The least step on an empty link, as a part of the rate.
    step_part: f64,
    /// For how many seconds no packet has waited in a queue.
    empty_for: f64,
    /// For how many seconds in all packets have waited in a queue. A flow that is alone drains its own queue at once.
    queued_for: f64,
    /// The rate that was arriving when the startup ended, until the next decrease.
    first_share: Option<f64>,
}

impl Search {
    pub(super) fn new() -> Self {
        Self { step_part: STARTUP, empty_for: 0.0, queued_for: 0.0, first_share: None }
    }

    /// A packet that left `passed` seconds after the last measured one has waited in a `queue`.
    pub(super) fn on_sample(&mut self, queue: f64, passed: f64) {
        if queue > TOLERANCE {
            self.queued_for += passed;
            self.on_queue();
        } else {
            // One packet after a gap does not show that the link has been empty meanwhile.
            self.empty_for += passed.min(FALLING);
        }
    }

    /// A queue has ended the startup. The flow's packets were `arriving` at this rate.
    pub(super) fn on_startup_ended(&mut self, arriving: f64) {
        self.first_share = Some(arriving);
    }

    pub(super) fn on_decrease(&mut self) {
        self.first_share = None;
        self.on_queue();
    }

    fn on_queue(&mut self) {
        if self.is_link_empty() {
            self.step_part /= 2.0;
        }
        self.empty_for = 0.0;
    }

    pub(super) fn least_step(&self, rate: f64) -> f64 {
        let was_shared = self.queued_for > FALLING;
        if was_shared && self.is_link_empty() { self.step_part * rate } else { 0.0 }
    }

    /// The least step on a longer path, where the flow searches only once: if other flows have ended its startup early.
    pub(super) fn step_after_early_end(&self, rate: f64) -> f64 {
        let has_outgrown = self.first_share.is_some_and(|share| rate > OUTGROWN * share);
        if has_outgrown && self.is_link_empty() { self.step_part * rate } else { 0.0 }
    }

    /// Whether no crowd is left. That is certain sooner after a burst of short transfers than after a lasting queue.
    pub(super) fn has_crowd_dispersed(&self) -> bool {
        self.is_link_empty() && self.empty_for > DISPERSED_PART * self.queued_for
    }

    /// A shorter time without a queue may be the trough of another flow's swing.
    fn is_link_empty(&self) -> bool {
        self.empty_for > FALLING
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_large_only_on_an_emptied_link_and_halve_at_each_queue() {
        let mut search = Search::new();
        let steps = [0.01, 0.0, 0.0, 0.01, 0.01, 0.0].map(|queue| {
            (0..20).for_each(|_| search.on_sample(queue, 0.005));
            search.least_step(800.0)
        });
        assert_eq!(steps, [0.0, 600.0, 600.0, 0.0, 0.0, 300.0]);
    }

    #[test]
    fn steps_are_large_once_the_flow_has_outgrown_its_first_share() {
        let mut search = Search::new();
        search.on_startup_ended(800.0);
        (0..20).for_each(|_| search.on_sample(0.0, 0.005));
        assert_eq!([840.0, 1000.0].map(|rate| search.step_after_early_end(rate)), [0.0, 750.0]);
        search.on_decrease();
        (0..20).for_each(|_| search.on_sample(0.0, 0.005));
        assert_eq!(search.step_after_early_end(1000.0), 0.0);
    }
}
