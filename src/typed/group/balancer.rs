//! What a group has learnt from the calls of one declaration, and which member it chooses by that.
//!
//! The group draws two reachable members at random, and calls the better one:
//!
//! * If one of the two members returns far more errors than the other, the group avoids it, even if it responds faster.
//!   Errors that all members return equally often, such as a missing key, do not affect the choice.
//! * Otherwise the group multiplies each member's recent latency by its number of calls in flight, and calls the member with
//!   the lower product. To open a stream, it ignores latency and compares only the numbers of open streams.
//! * A member that is passed over again and again still gets an occasional call, so the group notices when it has recovered.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::retry::Budget;

/// A member's cost halves whenever it has lost so many comparisons, so a slow one gets a probe now and then. Counting calls instead of
/// time keeps the share of probes the same at any rate.
const HALF_LIFE: u32 = 32;
/// A member whose error rate exceeds the other's by so much loses the comparison whatever its cost, unless it has lost so many in a row.
const ERROR_MARGIN: f64 = 0.4;
const PROBE_AFTER: u32 = 64;
/// The weight of a new sample in a member's latency, and of a failure in its error rate.
const SMOOTHING: f64 = 0.25;
/// The same for responses, among which errors may be frequent on all members. It keeps chance well within the margin.
const RESPONSE_SMOOTHING: f64 = 1.0 / 16.0;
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
    /// Whether the member was passed over for so long that its next outcome outweighs the earlier ones.
    is_stale: bool,
    error_rate: f64,
    /// How many comparisons it has lost since it was last chosen.
    passed_over: u32,
}

impl Health {
    /// `typical` stands for a latency that is not known. If it is `None`, no latency counts.
    fn beats(&self, other: &Self, typical: Option<Duration>) -> bool {
        match self.error_rate - other.error_rate {
            ERROR_MARGIN.. => self.passed_over >= PROBE_AFTER,
            gap if gap <= -ERROR_MARGIN => other.passed_over < PROBE_AFTER,
            _ => self.cost(typical) < other.cost(typical),
        }
    }

    fn cost(&self, typical: Option<Duration>) -> f64 {
        let latency = typical.map(|typical| self.latency.unwrap_or(typical)).unwrap_or_default();
        let fading = (-f64::from(self.passed_over) / f64::from(HALF_LIFE)).exp2();
        // Quick errors lower both the latency and the calls in flight. The square undoes that, and stays finite.
        let successes = (1.25 - self.error_rate).powi(2);
        let calls = Arc::strong_count(&self.in_flight) as f64;
        latency.max(MIN_LATENCY).as_secs_f64() * calls * fading / successes
    }
}

/// How an attempt has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// The handler has returned an error that may be the member's fault or the request's.
    Erred,
    /// With an error that is the member's fault.
    Failed,
    /// A later attempt at another member has succeeded first.
    Overtaken,
    Cancelled,
}

impl Balancer {
    /// Begins an attempt at the better of two members, and returns whether that is the second. For a `stream` the latency of its
    /// opening does not count, or the nearest member would get all that it has permits for.
    pub(super) fn begin(
        &mut self,
        first: u64,
        second: Option<u64>,
        stream: bool,
    ) -> (bool, InFlight) {
        if self.members.len() >= MAX_KNOWN {
            self.members.retain(|_, health| Arc::strong_count(&health.in_flight) > 1);
        }
        for member in second.into_iter().chain([first]) {
            self.members.entry(member).or_default();
        }
        let typical = Some(self.samples.back().copied().unwrap_or_default()).filter(|_| !stream);
        let (chosen, other) = match second {
            Some(second) if self.members[&second].beats(&self.members[&first], typical) => {
                (second, Some(first))
            }
            other => (first, other),
        };
        if let Some(other) = other.and_then(|other| self.members.get_mut(&other)) {
            other.passed_over = other.passed_over.saturating_add(1);
        }
        let health = self.members.entry(chosen).or_default();
        health.is_stale |= std::mem::take(&mut health.passed_over) >= HALF_LIFE;
        (chosen != first, Arc::clone(&health.in_flight))
    }

    pub(super) fn end(&mut self, member: u64, outcome: Outcome, took: Duration) {
        let Some(health) = self.members.get_mut(&member) else { return };
        let is_stale = std::mem::take(&mut health.is_stale);
        let (error, weight) = match outcome {
            Outcome::Succeeded => (0.0, if is_stale { 0.5 } else { RESPONSE_SMOOTHING }),
            Outcome::Erred => (1.0, RESPONSE_SMOOTHING),
            Outcome::Failed | Outcome::Overtaken => (1.0, SMOOTHING),
            Outcome::Cancelled => (0.0, 0.0),
        };
        health.error_rate += weight * (error - health.error_rate);
        // Without a response, the time is only a lower bound.
        let has_response = matches!(outcome, Outcome::Succeeded | Outcome::Erred);
        let known = health.latency.or(self.samples.back().copied());
        if has_response || known.is_some_and(|known| took > known) {
            let blend = |old: Duration| old.mul_f64(1.0 - SMOOTHING) + took.mul_f64(SMOOTHING);
            health.latency = Some(health.latency.filter(|_| !is_stale).map_or(took, blend));
        }
        // Without the overtaken calls, hedging would lower its own percentile.
        if has_response || outcome == Outcome::Overtaken {
            if self.samples.len() == SAMPLES {
                self.samples.pop_front();
            }
            self.samples.push_back(took);
        }
        if has_response {
            self.budget.deposit();
        }
    }

    /// Until a call has had a response, it is a quarter of the `time_left`.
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
            let member =
                if balancer.begin(n % 2, Some(1 - n % 2), false).0 { 1 - n % 2 } else { n % 2 };
            let (outcome, took) = [(Outcome::Succeeded, MS), (outcome, took)][member as usize];
            balancer.end(member, outcome, took);
            member == 1
        };
        (0..10_000).filter(call).count()
    }

    #[test]
    fn bad_member_gets_only_probes_until_it_recovers() {
        use Outcome::*;
        for (outcome, took) in [
            (Succeeded, 10 * MS),
            (Cancelled, 10 * MS),
            (Failed, Duration::ZERO),
            (Erred, Duration::ZERO),
        ] {
            let balancer = &mut Balancer::default();
            let probes = share(balancer, outcome, took);
            assert!((20..200).contains(&probes), "{outcome:?}: {probes}");
            let calls = share(balancer, Outcome::Succeeded, MS);
            assert!((2500..=7500).contains(&calls), "{outcome:?}: {calls}");
        }
    }

    #[test]
    fn departed_members_are_forgotten() {
        let mut balancer = Balancer::default();
        let _busy = balancer.begin(0, None, false);
        for member in 1..3 * MAX_KNOWN as u64 {
            balancer.begin(member, None, false);
            balancer.end(member, Outcome::Succeeded, MS);
        }
        assert!(balancer.members.len() <= MAX_KNOWN && balancer.members.contains_key(&0));
    }
}
