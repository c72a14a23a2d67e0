//! Sets the rate of a flow that is one of many slow flows of this library on a link: a *crowd*.
//!
//! The usual rules fail there. A flow with a packet or two in flight cannot move the queue, so it takes the others for TCP, and
//! all compete. In a crowd, each flow instead steers the whole queue to a target, and may send less than a packet in a round
//! trip. As in Swift (SIGCOMM 2020), a slower flow has a higher target, so the rates converge.
//!
//! One flow cannot tell a crowd from TCP or from jitter. So it joins only if the [census](super::census) of either node has
//! found a crowd. That may be on another link, so the flow also probes whether it is alone on its own.
//! It leaves when it no longer has to slow down, or when the queue stays although the crowd slows down. That is TCP's queue.
//!
//! A census finds a crowd if four or more congested connections each send less than 1 MB/s. Such a connection may send only a few
//! packets in a second, so gossip does not wait for its turn among them.
//!
//! # Limits
//!
//! * Floods that start together overflow the buffer for their first seconds.
//! * If no node has four of the connections, nobody counts them.
//! * The probe for being alone can fail on a link below 1 Mbit/s, or on one whose delay keeps jumping by 50 ms. While the node has a
//!   crowd elsewhere, a connection on such a link can lose a quarter of its rate in the first case, and most of it in the second.
//! * Connections without a backlog do not join. Very many that each make one call of a few packets at a time can still fill the buffer.
//! * On a host that lacks CPU time, the queue stays longer, and a connection may be lost.
//! * When other flows of a lasting crowd end, a member needs a second to double its rate. Faster growth would lengthen the queue of a large crowd.
//!
//! # Measurements
//!
//! In `cargo bench --bench isolation -- crowd`, each connection floods tells of 16 KiB over a simulated link of 50 Mbit/s, with an RTT
//! of 10 ms and a buffer of 500 kB. Gossip's delay is one-way.
//! False alarms are `PeerUnreachable` events, counted from the start. The other figures are from the 5th to the 25th second.
//!
//! | connections | controller | gossip p50, ms | gossip p99, ms | packet loss | goodput | false alarms |
//! |---|---|---|---|---|---|---|
//! | 25, between two zones | `LowDelay` | 8 | 19 | 0 % | 92 % | 0 |
//! | | `Cubic` | 93 | 156 | 1 % | 96 % | 0 |
//! | 225, between two zones | `LowDelay` | 18 | 81 | 0 % | 87 % | 0 |
//! | | `Cubic` | 165 | 1474 | 9 % | 93 % | 226 |
//! | 400, between two zones | `LowDelay` | 72 | 479 | 7 % | 92 % | 28 |
//! | | `Cubic` | 287 | 1768 | 12 % | 91 % | 948 |
//! | 225 unrelated pairs | `LowDelay` | 84 | 264 | 3 % | 93 % | 1 |
//! | | `Cubic` | 167 | 1535 | 8 % | 93 % | 203 |
//!
//! The unrelated pairs show a limit: if no node has four of the connections, a hundred or more of them keep the buffer nearly full.

use super::caution::Caution;
use super::census::Report;
use super::probe::MIN_RATE;
use super::rates::{SLOW, STEPS_TO_DOUBLE};
use super::reading::{CrossTraffic, Reading};

/// A shorter delay is no queue. This is also the target of a fast flow.
const MIN_QUEUE_SECS: f64 = 0.003;
/// The target is higher by the time in which the flow sends this much, and by this many times the noise of the delay.
const BACKLOG_BYTES: f64 = 400.0;
const NOISE_FACTOR: f64 = 4.0;
/// The swings of a crowd's queue inflate the estimate of jitter, so that counts only up to this many times the noise, and this time.
const MAX_JITTER_FACTOR: f64 = 16.0;
const MAX_JITTER_SECS: f64 = 0.03;
const NOISE_MEMORY_SAMPLES: f64 = 16.0;

/// The rate changes by one step in a round trip plus this time.
const STEP_SECS: f64 = 0.1;
/// A step up is the geometric mean of this and the rate.
const STEP_UP_BYTES_PER_SEC: f64 = 300.0;
/// A step down takes this part of the rate just above the target, and approaches the other far above it.
const MIN_STEP_DOWN_PART: f64 = 0.075;
const MAX_STEP_DOWN_PART: f64 = 0.25;
/// The queue must be above the target for so long, because a busy receiver delays single packets.
const PATIENCE_SECS: f64 = 0.01;

/// The failure detector would take longer gaps for silence.
const MIN_PACKETS_PER_SEC: f64 = 6.0;
/// A slower flow with heavy loss may have connected behind a full buffer, so that it sees no queue.
const STARVED_BYTES_PER_SEC: f64 = SLOW / 10.0;
/// A faster flow has no part in a crowd.
const MAX_BYTES_PER_SEC: f64 = 10.0 * SLOW;

/// A flow joins once it has seen a queue for so long.
const JOIN_AFTER_SECS: f64 = 0.2;
/// It leaves if it has not had to slow down for so long.
const CALM_SECS: f64 = 2.0;
/// It leaves if the queue has not drained for so long. Then it stays away for as long, so that it can begin to compete.
const STANDING_SECS: f64 = 3.0;
/// A flow that was alone on its link does not join for so long, because the crowd may be on another one.
const ALONE_VALID_SECS: f64 = 5.0;
/// For so long a crowd is known after a census.
const CENSUS_VALID_SECS: f64 = 2.0;
/// A slower flow joins at once, and probes for at most so long. It leaves again if it was alone.
const PROBING_BYTES_PER_SEC: f64 = SLOW / 5.0;
const PROBING_SECS: f64 = 1.5;

/// Loss is heavy if so many more packets are lost than this part of the acknowledged ones.
const HEAVY_LOSS_PACKETS: f64 = 4.0;
const HEAVY_LOSS_PART: f64 = 0.08;

/// One flow's view of the crowd. Times count only while the flow measures.
#[derive(Debug, Clone, Default)]
pub(super) struct Crowd {
    member: Option<Member>,
    pub(super) report: Option<Report>,
    /// Whether the flow has to find out if it is alone on its link.
    pub(super) wants_probes: bool,
    pub(super) caution: Caution,
    is_backlogged: bool,
    queue: f64,
    /// The queue's last change, and the mean size of changes that the next one took back.
    change: f64,
    noise: f64,
    queued_for: f64,
    /// For how much longer a crowd is known, and the flow stays away from it.
    known_for: f64,
    away_for: f64,
    /// What is left of [`ALONE_VALID_SECS`].
    alone_for: f64,
    /// A leaky bucket for [`HEAVY_LOSS_PACKETS`].
    lost_packets: f64,
}

#[derive(Debug, Clone, Default)]
struct Member {
    /// What the flow sent when it joined, and how long ago that was.
    first_rate: f64,
    age: f64,
    /// For how long the queue has been above the target.
    above_for: Option<f64>,
    standing_for: f64,
    calm_for: f64,
    /// How many steps it has taken since it last saw a queue.
    free_steps: f64,
}

impl Crowd {
    pub(super) fn is_member(&self) -> bool {
        self.member.is_some()
    }

    pub(super) fn leave(&mut self) {
        self.member = None;
    }

    /// A census has found a crowd.
    pub(super) fn confirm(&mut self) {
        self.known_for = CENSUS_VALID_SECS;
    }

    /// The least packets per second that loss leaves. For a bold flow outside a crowd it is two in a round trip, as for TCP.
    pub(super) fn least_packet_rate(&self, rtt: f64) -> f64 {
        // Behind a long queue, that is a quarter of a packet: about the backlog that the target allows.
        let queue =
            if self.is_member() || self.caution.is_active() { 8.0 * self.queue } else { 0.0 };
        (2.0 / (rtt + queue)).max(MIN_PACKETS_PER_SEC).min(2.0 / rtt)
    }

    pub(super) fn on_ack(&mut self, packets: f64, is_backlogged: bool) {
        self.is_backlogged = is_backlogged;
        self.lost_packets = (self.lost_packets - HEAVY_LOSS_PART * packets).max(0.0);
        self.caution.on_ack(packets);
    }

    /// Returns whether the flow has to slow down for this loss, because it is one of many.
    pub(super) fn on_loss(&mut self, packets: f64, rtt: f64) -> bool {
        self.lost_packets = (self.lost_packets + packets).min(HEAVY_LOSS_PACKETS + 1.0);
        if self.queue > MIN_QUEUE_SECS && self.is_backlogged {
            self.caution.on_overflow(rtt);
        }
        let is_overcrowded = |member: &Member| member.above_for.is_some() || self.has_heavy_loss();
        self.caution.is_active() || self.member.as_ref().is_some_and(is_overcrowded)
    }

    /// Returns a member's next pacing `rate`.
    pub(super) fn on_reading(
        &mut self,
        seen: Reading,
        rate: f64,
        rtt: f64,
        mtu: f64,
    ) -> Option<f64> {
        self.observe(seen);
        self.caution.on_reading(seen);
        self.consider_joining(seen, rate);
        let (queue, passed, has_heavy_loss) = (self.queue, seen.passed, self.has_heavy_loss());
        let jitter = self.jitter_delay(seen.jitter);
        let member = self.member.as_mut()?;

        member.age += passed;
        let target = MIN_QUEUE_SECS + BACKLOG_BYTES / rate + jitter.max(NOISE_FACTOR * self.noise);
        let is_above = queue > target && self.is_backlogged;
        member.above_for = is_above.then(|| member.above_for.map_or(0.0, |time| time + passed));
        let slows_down = member.above_for > Some(PATIENCE_SECS);
        let steps = (passed / (rtt + STEP_SECS)).min(1.0);
        let is_free = queue < MIN_QUEUE_SECS && !has_heavy_loss;
        member.free_steps =
            if is_free && self.is_backlogged { member.free_steps + steps } else { 0.0 };
        let next = if slows_down {
            // After the startup, the window may keep the flow far below its pacer's rate.
            let used = (2.0 * seen.sending).clamp(rate / 2.0, rate);
            let nearness = target / queue;
            let part = nearness * MIN_STEP_DOWN_PART + (1.0 - nearness) * MAX_STEP_DOWN_PART;
            used * (1.0 - steps * part)
        } else if self.is_backlogged && !is_above {
            // An empty link shows that other flows have ended. So the step doubles, as it does outside a crowd.
            // It stays within one step down, or a large crowd would overshoot.
            let factor = (member.free_steps / STEPS_TO_DOUBLE).exp2();
            let step = (rate * STEP_UP_BYTES_PER_SEC).sqrt();
            rate + steps * (factor * step).min(MIN_STEP_DOWN_PART * rate).max(step)
        } else {
            rate
        };

        let stands = queue >= MIN_QUEUE_SECS.max(target / 2.0) && !has_heavy_loss;
        member.standing_for = if stands { member.standing_for + passed } else { 0.0 };
        member.calm_for = if slows_down || has_heavy_loss { 0.0 } else { member.calm_for + passed };
        if member.standing_for > STANDING_SECS {
            (self.member, self.away_for) = (None, STANDING_SECS);
        } else if member.calm_for > CALM_SECS || self.known_for <= 0.0 {
            self.member = None;
        }
        Some(next.max(rate.min(MIN_PACKETS_PER_SEC * mtu)))
    }

    fn observe(&mut self, Reading { visible, hidden, jitter, passed, .. }: Reading) {
        for left in [&mut self.known_for, &mut self.away_for, &mut self.alone_for] {
            *left = (*left - passed).max(0.0);
        }
        let change = visible + hidden - self.queue;
        let taken_back =
            if change * self.change < 0.0 { change.abs().min(self.change.abs()) } else { 0.0 };
        self.noise += (taken_back - self.noise) / NOISE_MEMORY_SAMPLES;
        (self.queue, self.change) = (visible + hidden, change);
        // One packet after a quiet time does not show that a queue has lasted.
        let is_queued = visible > MIN_QUEUE_SECS + self.jitter_delay(jitter) && self.is_backlogged;
        self.queued_for =
            if is_queued { self.queued_for + passed.min(JOIN_AFTER_SECS) } else { 0.0 };
    }

    fn consider_joining(&mut self, seen: Reading, rate: f64) {
        let Reading { sending, capacity, cross_traffic, .. } = seen;
        let must_probe = capacity.is_none() && rate > PROBING_BYTES_PER_SEC && !self.is_member();
        let may_probe = self.member.as_ref().is_none_or(|member| member.age < PROBING_SECS);
        let probed = capacity.filter(|_| self.wants_probes);
        self.wants_probes &= capacity.is_none() && may_probe;
        let was_alone =
            |member: &mut Member| probed.is_some_and(|link| member.first_rate > link / 2.0);
        let cross_traffic =
            self.member.take_if(was_alone).map_or(cross_traffic, |_| CrossTraffic::None);
        let (is_queued, has_heavy_loss) =
            (self.queued_for > JOIN_AFTER_SECS, self.has_heavy_loss());
        if cross_traffic == CrossTraffic::None {
            self.alone_for = ALONE_VALID_SECS;
        }
        let is_eligible =
            self.is_backlogged && self.alone_for <= 0.0 && sending < MAX_BYTES_PER_SEC;
        let is_overflowing = has_heavy_loss
            && (cross_traffic != CrossTraffic::Unknown || sending < STARVED_BYTES_PER_SEC);
        if !is_eligible || !(is_queued || is_overflowing || self.is_member()) {
            self.report = None;
            return;
        }
        let counts = sending < SLOW && (cross_traffic != CrossTraffic::Unknown || self.is_member());
        self.report = Some(if counts { Report::Congested } else { Report::Queued });
        let is_beside_tcp = cross_traffic == CrossTraffic::Competing || self.away_for > 0.0;
        if self.known_for > 0.0 && (has_heavy_loss || !is_beside_tcp) && !self.is_member() {
            self.wants_probes = must_probe || capacity.is_none() && sending > MIN_RATE;
            self.member =
                (!must_probe).then(|| Member { first_rate: sending, ..Member::default() });
        }
    }

    /// The delay that `jitter` explains. Packets that keep their order also wait for each other's.
    fn jitter_delay(&self, jitter: f64) -> f64 {
        (2.0 * jitter).min(MAX_JITTER_FACTOR * self.noise).min(MAX_JITTER_SECS)
    }

    fn has_heavy_loss(&self) -> bool {
        self.lost_packets > HEAVY_LOSS_PACKETS
    }
}
