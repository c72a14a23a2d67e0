//! What a group has learnt from the calls of one declaration, and which member it chooses by that.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::retry::Budget;

/// A member's cost halves whenever it has lost so many comparisons, so a slow or failing one gets a probe now and then. Counting
/// calls instead of time keeps the share of probes the same at any rate.
const HALF_LIFE: u32 = 32;
/// Failures in a row count as calls in flight: 2, 4, 8 and so on, up to 2 to this power.
const MAX_FAILURES: u8 = 10;
/// The weight of a new sample in a member's latency.
const SMOOTHING: f64 = 0.25;
/// Shorter latencies count as this one, so that calls in flight still decide.
const MIN_LATENCY: Duration = Duration::from_micros(10);
/// A call is hedged when it has taken longer than this share of the last `SAMPLES` calls.
const HEDGE_PERCENTILE: usize = 95;
const SAMPLES: usize = 128;
/// At so many known members, the idle ones are forgotten, because most of them will have left.
const MAX_KNOWN: usize = 8192;

/// Each clone counts as one request in flight at a member: an attempt, or a stream that is still open.
pub(super) type InFlight = Arc<()>;

#[derive(Default)]
pub(super) struct Balancer {
    members: HashMap<u64, Health>,
    /// The latest latencies of all members, the oldest first.
    samples: VecDeque<Duration>,
    pub(super) budget: Budget,
}

#[derive(Default)]
struct Health {
    in_flight: InFlight,
    latency: Option<Duration>,
    /// Whether the member was passed over for so long that its next sample replaces `latency`.
    is_stale: bool,
    failures: u8,
    /// How many comparisons it has lost since it was last chosen.
    passed_over: u32,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// With any error, because a member that fails quickly must not look fast.
    Failed,
    /// A later attempt at another member has succeeded first.
    Overtaken,
    Cancelled,
}

impl Balancer {
    /// Begins an attempt at the cheaper of two members, and returns whether that is the second.
    pub(super) fn begin(&mut self, first: u64, second: Option<u64>) -> (bool, InFlight) {
        if self.members.len() >= MAX_KNOWN {
            self.members.retain(|_, health| Arc::strong_count(&health.in_flight) > 1);
        }
        let (chosen, other) = match second {
            Some(second) if self.cost(second) < self.cost(first) => (second, Some(first)),
            other => (first, other),
        };
        if let Some(other) = other.map(|other| self.members.entry(other).or_default()) {
            other.passed_over = other.passed_over.saturating_add(1);
        }
        let health = self.members.entry(chosen).or_default();
        health.is_stale |= std::mem::take(&mut health.passed_over) >= HALF_LIFE;
        (chosen != first, Arc::clone(&health.in_flight))
    }

    /// About how long a further call to the member would take.
    fn cost(&mut self, member: u64) -> f64 {
        let health = self.members.entry(member).or_default();
        let latency = health.latency.or(self.samples.back().copied()).unwrap_or_default();
        let calls = (Arc::strong_count(&health.in_flight) - 1 + (1 << health.failures)) as f64;
        let fading = (-f64::from(health.passed_over) / f64::from(HALF_LIFE)).exp2();
        latency.max(MIN_LATENCY).as_secs_f64() * calls * fading
    }

    pub(super) fn end(&mut self, member: u64, outcome: Outcome, took: Duration) {
        let Some(health) = self.members.get_mut(&member) else { return };
        health.failures = match outcome {
            Outcome::Succeeded => 0,
            Outcome::Failed | Outcome::Overtaken => MAX_FAILURES.min(health.failures + 1),
            Outcome::Cancelled => health.failures,
        };
        // Without a response, the time is only a lower bound.
        let known = health.latency.or(self.samples.back().copied());
        if outcome == Outcome::Succeeded || known.is_some_and(|known| took > known) {
            let old = health.latency.filter(|_| !std::mem::take(&mut health.is_stale));
            let blend = |old: Duration| old.mul_f64(1.0 - SMOOTHING) + took.mul_f64(SMOOTHING);
            health.latency = Some(old.map_or(took, blend));
        }
        // Without the overtaken calls, hedging would lower its own percentile.
        if matches!(outcome, Outcome::Succeeded | Outcome::Overtaken) {
            if self.samples.len() == SAMPLES {
                self.samples.pop_front();
            }
            self.samples.push_back(took);
        }
        if outcome == Outcome::Succeeded {
            self.budget.deposit();
        }
    }

    /// Until a call has succeeded, it is a quarter of the `time_left`.
    pub(super) fn hedge_delay(&self, time_left: Duration) -> Duration {
        let mut samples = Vec::from_iter(self.samples.iter().copied());
        let rank = samples.len() * HEDGE_PERCENTILE / 100;
        if samples.is_empty() { time_left / 4 } else { *samples.select_nth_unstable(rank).1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Makes 10 000 calls, one after another, and returns how many went to the second of two members.
    fn share(balancer: &mut Balancer, outcome: Outcome, took: Duration) -> usize {
        let call = |n: &u64| {
            let member = if balancer.begin(n % 2, Some(1 - n % 2)).0 { 1 - n % 2 } else { n % 2 };
            let (outcome, took) = [(Outcome::Succeeded, MS), (outcome, took)][member as usize];
            balancer.end(member, outcome, took);
            member == 1
        };
        (0..10_000).filter(call).count()
    }

    #[test]
    fn bad_member_gets_only_probes_until_it_recovers() {
        let bad = [(Outcome::Succeeded, 10 * MS), (Outcome::Failed, Duration::ZERO)];
        for (outcome, took) in bad.into_iter().chain([(Outcome::Cancelled, 10 * MS)]) {
            let balancer = &mut Balancer::default();
            let probes = share(balancer, outcome, took);
            assert!((20..200).contains(&probes), "{outcome:?}: {probes}");
            let calls = share(balancer, Outcome::Succeeded, MS);
            assert!((4500..=5000).contains(&calls), "{outcome:?}: {calls}");
        }
    }

    #[test]
    fn departed_members_are_forgotten() {
        let mut balancer = Balancer::default();
        let _busy = balancer.begin(0, None);
        for member in 1..3 * MAX_KNOWN as u64 {
            balancer.begin(member, None);
            balancer.end(member, Outcome::Succeeded, MS);
        }
        assert!(balancer.members.len() <= MAX_KNOWN && balancer.members.contains_key(&0));
    }
}
