//! What a group has learnt from the calls of one declaration, and which member it chooses by that.
//!
//! The rule is "fewest calls in flight". It notices a slow, hung or busy member at once and without a model, so the balancer departs
//! from it only on clear evidence:
//!
//! * A member that returns far more errors than the best one comes last, because quick errors leave it with few calls in flight.
//!   Errors that all members return equally often, such as a missing key, do not affect the choice.
//! * A member is slow if even the quickest of its recent calls took over twice as long as the best member's. An average would blame
//!   a member for a costly request, and for the calls that queued behind it.
//! * The calls at a member that has been silent for longer than a usual call count up to four times.
//!
//! Now and then a call is a *probe* of the member that was passed over the longest, so the group notices when it has recovered.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::retry::Budget;
use crate::typed::status::{Code, Status};
use crate::util::sync::Mutex;

/// One of so many calls may be a probe, however many members are bad. Counting calls instead of time keeps that share at any rate.
const PROBE_INTERVAL: u32 = 64;
/// A member whose error rate exceeds the lowest by so much comes last. From half of it, its cost doubles.
const ERROR_MARGIN: f64 = 0.4;
/// The weight of a failure in a member's error rate.
const FAILURE_WEIGHT: f64 = 0.25;
/// The same for responses, among which errors may be frequent on all members. It keeps chance well within the margin.
const RESPONSE_WEIGHT: f64 = 1.0 / 16.0;
/// While some member's error rate is below this, errors in a row are no chance, and each weighs more than the last.
const RARE_ERRORS: f64 = 0.1;
/// A member's latency is the least of so many.
const LATENCIES: usize = 8;
/// Shorter latencies count as this one, so that calls in flight still decide.
const MIN_LATENCY: Duration = Duration::from_micros(10);
/// The calls at a silent member count at most so many times, because it may only be serving a long poll.
const MAX_SILENCE_FACTOR: u32 = 4;
/// A call is hedged when it has taken longer than this percentile of the last `SAMPLES` calls.
const HEDGE_PERCENTILE: usize = 95;
const SAMPLES: usize = 128;
/// At so many known members, the idle ones are forgotten, because most of them will have left.
const MAX_KNOWN: usize = 8192;

#[derive(Default)]
pub(super) struct Balancer {
    members: HashMap<u64, Health>,
    /// The latest latencies of all members, the oldest first, and their sum.
    samples: VecDeque<Duration>,
    sum: Duration,
    /// The lowest error rate in the latest comparison.
    least_error_rate: f64,
    calls_since_probe: u32,
    pub(super) budget: Budget,
}

#[derive(Default)]
struct Health {
    /// The attempts that have no response yet.
    pending: u32,
    open_streams: u32,
    /// Since when attempts have been pending without any response.
    silent_since: Option<Instant>,
    /// The latest latencies, the oldest first.
    latencies: VecDeque<Duration>,
    error_rate: f64,
    errors_in_a_row: u32,
    /// How many comparisons it has lost since it was last chosen.
    passed_over: u32,
    /// Whether its latest attempt was a probe, and no success or error has followed.
    is_probed: bool,
}

impl Health {
    fn latency(&self) -> Option<Duration> {
        self.latencies.iter().min().copied()
    }

    /// For how long a new call would wait beyond the `least` latency of any member, if the calls in flight came first.
    fn cost(&self, least: Duration, mean: Duration, now: Instant) -> Duration {
        let latency = self.latency().unwrap_or_default();
        let silence = self.silent_since.map_or(Duration::ZERO, |since| now - since);
        let per_call = silence.clamp(mean, MAX_SILENCE_FACTOR * mean).max(latency);
        latency.saturating_sub(2 * least) + per_call * self.pending + mean * (self.open_streams + 1)
    }
}

/// By the declaration's name, because latencies and failures differ between them.
pub(super) type Balancers = Arc<Mutex<BTreeMap<&'static str, Balancer>>>;

/// How an attempt or a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// The member has accepted a stream, which says nothing yet about the stream's end.
    Opened,
    /// The handler has returned an error that may be the member's fault or the request's.
    Erred,
    /// With an error that is the member's fault.
    Failed,
    /// A later attempt at another member has succeeded first.
    Overtaken,
    Cancelled,
}

impl Outcome {
    /// `status` is the error, if it has that type.
    pub(super) fn of_handler_error(status: Option<&Status>) -> Self {
        match status.map(|status| status.code) {
            Some(Code::Unavailable | Code::Internal | Code::ResourceExhausted) => Self::Failed,
            _ => Self::Erred,
        }
    }
}

impl Balancer {
    /// Begins an attempt at the best of the `candidates`, and returns its position. Among equals that is the first. A retry or a
    /// hedge must succeed, so only a call's `first` attempt may be a probe.
    pub(super) fn begin(&mut self, candidates: &[u64], first: bool, now: Instant) -> Option<usize> {
        if self.members.len() >= MAX_KNOWN {
            self.members.retain(|_, health| health.pending + health.open_streams > 0);
        }
        for member in candidates {
            let health = self.members.entry(*member).or_default();
            health.passed_over = health.passed_over.saturating_add(1);
        }
        let all = || candidates.iter().map(|member| &self.members[member]).enumerate();
        let least_error_rate = all().map(|(_, health)| health.error_rate).reduce(f64::min)?;
        let is_failing = |health: &Health| health.error_rate - least_error_rate >= ERROR_MARGIN;
        let working = all().filter(|(_, health)| !is_failing(health));
        let least = working.clone().filter_map(|(_, health)| health.latency()).min();
        let mean = (self.sum / self.samples.len().max(1) as u32).max(MIN_LATENCY);
        let (best, _) = working.min_by_key(|(_, health)| {
            let is_doubtful = health.error_rate - least_error_rate >= ERROR_MARGIN / 2.0;
            health.cost(least.unwrap_or_default(), mean, now) * if is_doubtful { 2 } else { 1 }
        })?;
        // A member that has not responded to its last probe may hang, and would take a second caller.
        let overdue = all().filter(|(_, h)| h.pending == 0 && h.passed_over > PROBE_INTERVAL);
        let probe = overdue.filter(|_| first && self.calls_since_probe >= PROBE_INTERVAL);
        let probe = probe.max_by_key(|(_, health)| health.passed_over).map(|(n, _)| n);

        self.least_error_rate = least_error_rate;
        self.calls_since_probe =
            if probe.is_some() { 0 } else { self.calls_since_probe.saturating_add(first.into()) };
        let chosen = probe.unwrap_or(best);
        let health = self.members.get_mut(&candidates[chosen])?;
        // A stream may never end, so it has succeeded if it has lasted from one probe to the next.
        if probe.is_some() && health.is_probed && health.open_streams > 0 {
            health.error_rate = least_error_rate;
        }
        (health.passed_over, health.is_probed) = (0, probe.is_some());
        health.pending += 1;
        health.silent_since.get_or_insert(now);
        Some(chosen)
    }

    /// Ends an attempt. `took` is `None` if its latency does not count.
    pub(super) fn end(
        &mut self,
        member: u64,
        mut outcome: Outcome,
        mut took: Option<Duration>,
        now: Instant,
    ) {
        if matches!(outcome, Outcome::Overtaken | Outcome::Cancelled) {
            // The call would have taken longer, by an unknown time. Its whole time would raise the percentile with each hedge, and
            // leaving it out would lower it.
            took = self.percentile().filter(|usual| took >= Some(*usual));
            if took.is_some() {
                outcome = Outcome::Overtaken;
            }
        }
        let Some(health) = self.members.get_mut(&member) else { return };
        health.pending = health.pending.saturating_sub(1);
        health.open_streams += u32::from(outcome == Outcome::Opened);
        let has_response = matches!(outcome, Outcome::Succeeded | Outcome::Opened | Outcome::Erred);
        if has_response || health.pending == 0 {
            health.silent_since = (health.pending > 0).then_some(now);
        }
        if let Some(took) = took.filter(|_| has_response) {
            if health.latencies.len() == LATENCIES {
                health.latencies.pop_front();
            }
            health.latencies.push_back(took);
        }
        if let Some(took) = took.filter(|_| outcome != Outcome::Failed) {
            if self.samples.len() == SAMPLES {
                self.sum -= self.samples.pop_front().unwrap_or_default();
            }
            self.samples.push_back(took);
            self.sum += took;
        }
        if has_response {
            self.budget.deposit();
        }
        self.rate(member, outcome);
    }

    /// Ends a stream that was `Opened`.
    pub(super) fn end_stream(&mut self, member: u64, outcome: Outcome) {
        if let Some(health) = self.members.get_mut(&member) {
            health.open_streams = health.open_streams.saturating_sub(1);
        }
        self.rate(member, outcome);
    }

    fn rate(&mut self, member: u64, outcome: Outcome) {
        let Some(health) = self.members.get_mut(&member) else { return };
        let (error, weight) = match outcome {
            Outcome::Opened | Outcome::Cancelled => return,
            Outcome::Succeeded => (0.0, RESPONSE_WEIGHT),
            Outcome::Erred if self.least_error_rate < RARE_ERRORS => {
                (1.0, FAILURE_WEIGHT.min(RESPONSE_WEIGHT * f64::from(health.errors_in_a_row + 1)))
            }
            Outcome::Erred => (1.0, RESPONSE_WEIGHT),
            Outcome::Failed | Outcome::Overtaken => (1.0, FAILURE_WEIGHT),
        };
        let is_success = outcome == Outcome::Succeeded;
        health.error_rate += weight * (error - health.error_rate);
        health.errors_in_a_row =
            if is_success { 0 } else { health.errors_in_a_row.saturating_add(1) };
        let is_doubtful = health.error_rate - self.least_error_rate >= ERROR_MARGIN / 2.0;
        if std::mem::take(&mut health.is_probed) && is_success && is_doubtful {
            // Other members may have recovered with it, so the next probe need not wait.
            (health.error_rate, self.calls_since_probe) = (self.least_error_rate, PROBE_INTERVAL);
        }
    }

    fn percentile(&self) -> Option<Duration> {
        let mut samples = Vec::from_iter(self.samples.iter().copied());
        let rank = samples.len() * HEDGE_PERCENTILE / 100;
        (!samples.is_empty()).then(|| *samples.select_nth_unstable(rank).1)
    }

    /// Until a call has had a response, it is a quarter of the `time_left`.
    pub(super) fn hedge_delay(&self, time_left: Duration) -> Duration {
        self.percentile().unwrap_or(time_left / 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Makes 10 000 calls, one after another, and returns how many went to the second of two members.
    fn share(balancer: &mut Balancer, outcome: Outcome, took: Duration) -> usize {
        let call = |n: &u64| {
            let members = [n % 2, 1 - n % 2];
            let member = members[balancer.begin(&members, true, Instant::now()).unwrap()];
            let (outcome, took) = [(Outcome::Succeeded, MS), (outcome, took)][member as usize];
            balancer.end(member, outcome, Some(took), Instant::now());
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
        balancer.begin(&[0], true, Instant::now());
        for member in 1..3 * MAX_KNOWN as u64 {
            balancer.begin(&[member], true, Instant::now());
            balancer.end(member, Outcome::Succeeded, Some(MS), Instant::now());
        }
        assert!(balancer.members.len() <= MAX_KNOWN && balancer.members.contains_key(&0));
    }
}
