//! Notices a competing flow: one that keeps a queue whatever this flow does, as TCP does. Yielding to it would gain gossip nothing, so the
//! controller claims almost half of the link.
//!
//! All follows from the time for which the queue has [stood](Standing):
//!
//! 1. The flow [**probes**](Prober). If it has most of the link, it is alone, and the delay is jitter or a longer route.
//! 2. It **yields**: it halves its rate. Other flows of this library do the same, so a queue of theirs empties.
//! 3. It **competes**, until the queue empties.
//!
//! # Limits
//!
//! * If the TCP flow is already running when a connection starts, the connection has no measurement of the empty link. It can then
//!   take several seconds to notice the queue. On a very busy host, it may never notice the steady queue of a Cubic flow from that host.
//! * On a busy host, the delay beside BBR is sometimes so irregular that the controller needs several seconds to notice the queue.
//! * Beside a flow that fills a buffer of a second or more, a connection needs many seconds to reach its share.
//! * A connection gets little beside a flow whose queue fills and empties several times a second.
//! * On a link that drops without queueing, such as a policer, a competing Cubic flow gets only 5 % of the traffic.
//! * If a TCP flow has filled the buffer and then ends, several connections on that link can mistake each other for TCP flows. Unless
//!   they form a crowd, they then go on competing, and keep the buffer full.

use std::time::Instant;

use super::measurement::{Mark, Sample};
use super::probe::{MIN_RATE, Prober};
use super::reading::{CrossTraffic, Reading};
use super::standing::{MAX_STOOD, Observation, Role, Standing};

/// After so many seconds each of these begins. Competing takes full effect at [`MAX_STOOD`].
const REPORT_AFTER: f64 = 0.3;
const PROBE_AFTER: f64 = 0.4;
const YIELD_AFTER: f64 = 0.5;
const COMPETE_AFTER: f64 = 1.0;
/// The time does not count beyond this while the flow is alone.
const MAX_STOOD_ALONE: f64 = 0.1;

/// Less than half, so that two competing flows of this library empty the queue.
const FAIR_SHARE: f64 = 0.46;
/// A flow with this share is alone. If it does not compete and finds no queue, half is enough.
const ALONE_SHARE: f64 = 0.8;
/// Even then it yields to a longer delay than this, which is likely to be its own queue.
const MAX_JITTER: f64 = 0.1;
/// Few flows in a crowd have this share.
const LARGE_SHARE: f64 = 0.25;

/// Flows that share a link wait for each other's packets. A queue is empty within the time of one at this flow's rate, or at
/// [`LARGE_SHARE`] if that is more, up to a limit.
const PACKET: f64 = 1452.0;
const LONGEST_PACKET_TIME: f64 = 0.012;

/// BBR's queue swings by so much on a busy host. A flow that yielded to each swing would starve.
const SWING: f64 = 0.03;

/// A step towards the fair share is at most this part of the rate. It shrinks with loss, to nothing at [`MAX_LOSS`], because not
/// all of many flows can have that share.
const CONTESTED_STEP: f64 = 0.5;
const MAX_LOSS: f64 = 0.08;
/// The loss of so few packets may be chance.
const FEW_PACKETS: f64 = 3.0;

/// The rate is a mean over about this time, and the loss over a round trip more.
const MEMORY: f64 = 0.4;

#[derive(Debug, Clone, Default)]
pub(super) struct Competition {
    pub(super) prober: Prober,
    standing: Standing,
    last: Observation,
    pub(super) is_present: bool,
    /// The mean rate of late, and the highest ever.
    pub(super) rate: f64,
    best_rate: f64,
    /// Recent bytes.
    sent: f64,
    lost: f64,
}

impl Competition {
    /// Whether a queue has stood for longer than it does for a flow that is alone.
    pub(super) fn is_suspected(&self) -> bool {
        self.standing.stood > MAX_STOOD_ALONE
    }

    /// Whether the flow competes, is fast enough to probe, and its probes have not ruled out a queue.
    pub(super) fn may_find_queue(&self) -> bool {
        self.is_present && self.rate >= MIN_RATE && !self.has_found_no_queue()
    }

    pub(super) fn has_found_no_queue(&self) -> bool {
        self.prober.bottleneck.is_some_and(|link| !link.has_queue)
    }

    /// Whether probes have shown that no other flow uses much of the link.
    fn is_alone(&self) -> bool {
        self.prober.bottleneck.is_some_and(|link| match (self.is_present, link.has_queue) {
            (true, true) => false,
            (false, false) => self.rate > link.capacity / 2.0,
            _ => self.rate > ALONE_SHARE * link.capacity,
        })
    }

    /// Whether they have shown that the delay is no queue.
    pub(super) fn has_idle_link(&self) -> bool {
        self.has_share(LARGE_SHARE) && self.has_found_no_queue()
    }

    /// Whether to send at half the rate now.
    pub(super) fn yields(&self) -> bool {
        let Standing { stood, is_empty, .. } = self.standing;
        stood > YIELD_AFTER && !is_empty && self.role() == Role::Yielding
    }

    /// Whether the queue has stood for long enough to probe.
    pub(super) fn wants_probes(&self) -> bool {
        self.standing.stood >= if self.is_alone() { MAX_STOOD_ALONE } else { PROBE_AFTER }
    }

    /// Begins a probe if one is due. Returns until when to halve the `rate`.
    pub(super) fn begin_probe(&mut self, next: Mark, rate: f64) -> Option<Instant> {
        let is_settled =
            self.is_alone() && (self.has_share(ALONE_SHARE) || self.standing.knows_empty_link());
        let queue = if self.is_present { self.standing.mean } else { 0.0 };
        self.prober.begin(next, rate, is_settled, queue)
    }

    /// The `visible` queue, and the part of the competing flows' queue that is below the least delay.
    pub(super) fn whole_queue(&self, visible: f64) -> f64 {
        if self.is_present { visible + self.standing.hidden } else { visible }
    }

    /// By how much this `queue` of competing flows may grow before this flow decreases.
    pub(super) fn tolerance(&self, queue: f64) -> f64 {
        self.confidence() * SWING.max(queue / 2.0)
    }

    /// The rate above which this flow would take too much from a competing one.
    pub(super) fn max_rate(&self) -> f64 {
        match self.prober.bottleneck.filter(|_| self.is_present) {
            Some(link) if link.has_queue => FAIR_SHARE * link.capacity,
            Some(link) => link.capacity,
            None => f64::INFINITY,
        }
    }

    /// What a step of growth from `rate` adds to the usual one.
    pub(super) fn step(&self, rate: f64) -> f64 {
        if self.standing.is_empty || self.standing.is_falling {
            return 0.0;
        }
        let fair = self.capacity().map_or(f64::INFINITY, |capacity| FAIR_SHARE * capacity);
        let loss = (self.lost - FEW_PACKETS * PACKET).max(0.0) / self.sent;
        let step = (fair - rate).clamp(0.0, CONTESTED_STEP * rate);
        // `max` also replaces the result of 0 / 0.
        step * self.confidence() * (1.0 - loss / MAX_LOSS).max(0.0)
    }

    /// The packet `sample` has followed `last`, at `rate`.
    pub(super) fn on_sample(&mut self, [last, sample]: [Sample; 2], seen: Observation, rate: f64) {
        // A LAN is fast until probes say otherwise. Judged by its own rate, a starved flow would never see the queue.
        let assumed = if seen.wired && rate >= MIN_RATE { f64::INFINITY } else { self.best_rate };
        let large_rate = LARGE_SHARE * self.capacity().unwrap_or(assumed);
        let packet_time = (PACKET / rate.max(large_rate)).min(LONGEST_PACKET_TIME);
        // A flow that is alone has no competing flow's queue to find.
        let seen = Observation { near: seen.near && !self.is_alone(), ..seen };
        self.last = seen;
        self.standing.add(seen, packet_time, self.role());
        self.prober.on_sample(last, sample, rate);

        let (took, bytes) = (sample.arrived_after(last), sample.sent.bytes_since(last.sent));
        self.rate += (bytes - self.rate * took) / MEMORY.max(took);
        let kept = (-took / (MEMORY + seen.round_trip)).exp();
        (self.sent, self.lost) = (kept * self.sent + bytes, kept * self.lost);
        self.best_rate = self.best_rate.max(self.rate);

        if self.is_alone() && self.standing.mean < MAX_JITTER {
            self.standing.stood = self.standing.stood.min(MAX_STOOD_ALONE);
        }
        let needed = if self.is_present { YIELD_AFTER } else { COMPETE_AFTER };
        self.is_present = self.standing.stood >= needed;
    }

    /// The last sample, for the rule of a [crowd](super::crowd).
    pub(super) fn reading(&self) -> Reading {
        let Standing { stood, hidden, .. } = self.standing;
        let cross_traffic = match self.is_present {
            _ if self.is_alone() => CrossTraffic::None,
            true => CrossTraffic::Competing,
            false if stood > REPORT_AFTER => CrossTraffic::Suspected,
            false => CrossTraffic::Unknown,
        };
        let Observation { above, passed, jitter, .. } = self.last;
        Reading {
            visible: above.max(0.0),
            hidden,
            jitter,
            passed,
            sending: self.rate,
            capacity: self.capacity(),
            cross_traffic,
        }
    }

    /// The queue is a crowd's, so the flow does not compete. It forgets its probes, unless it `is_probing`.
    pub(super) fn stand_down(&mut self, is_probing: bool) {
        (self.standing.stood, self.is_present) = (0.0, false);
        if !is_probing {
            self.prober = Prober::default();
        }
    }

    pub(super) fn on_loss(&mut self, bytes: u64) {
        self.lost += bytes as f64;
        self.standing.on_loss();
    }

    /// From 0 to 1. It grows gradually, so that a false alarm ends before it has built a long queue.
    fn confidence(&self) -> f64 {
        ((self.standing.stood - COMPETE_AFTER) / (MAX_STOOD - COMPETE_AFTER)).max(0.0)
    }

    fn role(&self) -> Role {
        match self.is_present {
            true => Role::Competing,
            false if self.has_share(LARGE_SHARE) && self.standing.yielding_misleads() => {
                Role::Holding
            }
            false => Role::Yielding,
        }
    }

    fn has_share(&self, share: f64) -> bool {
        self.capacity().is_some_and(|capacity| self.rate > share * capacity)
    }

    fn capacity(&self) -> Option<f64> {
        self.prober.bottleneck.map(|link| link.capacity)
    }
}
