//! Watches how long packets take to the peer, and says when this delay has risen.
//!
//! ```text
//!  base + tolerance ┄┄┄┄┄┄┄╱╲┄┄┄┄┄┄┄╱╲┄┄┄   a delay that stays above this line is a rise
//!  base             ______╱  ╲_____╱  ╲__   the least delay since the last decrease
//!                      the queue of other flows
//!  least            ┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄   the empty link
//! ```
//!
//! The base is taken anew after each decrease, so that a longer route or another flow's queue does not cause repeated
//! decreases.
//!
//! A short queue of other flows grows and shrinks by a few packets. A slow connection that lowered its rate at each swing
//! would stay slow. So a connection below 8 Mbit/s waits up to 40 ms longer before it lowers its rate behind such a queue.
//! This applies only if the path's lowest RTT is below 8 ms. If that RTT is below 1.5 ms (a LAN), the queue must also have
//! lasted for 3 s.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use super::competition::Competition;
use super::jitter::Jitter;
use super::measurement::{Measured, Sample};
use super::rates::SLOW;
use super::standing::Observation;
use super::thresholds::{FLAT, JITTER_TOLERANCE, TOLERANCE};

/// The delay has risen once it has stayed above the tolerance for this long.
const PATIENCE: f64 = 0.01;

/// Beside a competing flow haste gains gossip nothing, and a sender that stalls sends in bursts.
const CONTESTED_PATIENCE: f64 = 0.04;

/// At about 1 Gbit/s the window cap stops the queue in this range, where it would stand for ever. So there the tolerance is the range's
/// start. A longer queue lifts the cap.
const HELD_QUEUE: Range<f64> = 0.001..0.0025;
/// A flow below this part of its mean rate waits for a CPU that is slow for a moment. It would take seconds to regain its rate.
const HELD_RATE: f64 = 0.9;

/// Jitter adds this many times its size to the patience. For a slow flow, so does a short queue of other flows.
const JITTER_PATIENCE: f64 = 5.0;

/// This part of the queue of other flows is added to the tolerance, because they cause rises of their own.
pub(super) const OTHERS_TOLERANCE: f64 = 0.25;

/// The delay falls if it has reached a new low within this time.
pub(super) const FALLING: f64 = 0.05;

/// The least delay rises by this much in a second, because clocks drift. Not beside a competing flow, whose queue it would swallow.
const DRIFT: f64 = 0.0001;

/// A base that is above the least delay, and the same after so many decreases in a row, is a longer route. A queue would have changed.
const SAME_BASES: u32 = 4;
/// So is a base of this age at which probes find no queue.
const ROUTE_AGE: f64 = 1.0;

/// On a wired path, a queue that lasts so long is no jitter.
const LASTING_QUEUE: f64 = 0.15;

/// After a shorter round trip a path counts as near for good: a LAN, perhaps with a queue, or a link within a region.
const NEAR: f64 = 0.008;

/// A loss shows an overflow only behind a queue of this length. No more of a queue adds to the patience.
const SHORT_QUEUE: f64 = 0.008;

/// A long round trip is forgotten within about this time.
const ROUND_TRIP_MEMORY: f64 = 3.0;

/// Enough samples for the longest patience.
const MOST_SAMPLES: usize = 255;

/// The delay was too long from the sample `first` to the sample `last`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rise {
    pub(super) first: Sample,
    pub(super) last: Sample,
    pub(super) base: f64,
    /// The delay to drain to. On a wired path that is the empty link's, or flows that start together would keep each other's queue.
    pub(super) target: f64,
    pub(super) tolerance: f64,
    /// The queue of other flows.
    pub(super) others: f64,
    /// The link's own jitter, where it cannot be other flows' bursts.
    pub(super) jitter: f64,
    /// Whether the delay has jumped from one sample to the next.
    pub(super) sudden: bool,
    /// Whether the buffer has overflowed.
    pub(super) overflowed: bool,
    /// Whether a competing flow fills the buffer.
    pub(super) contested: bool,
    /// Whether the window cap has held the queue, so that the pacer's rate was not in effect.
    pub(super) held: bool,
}

/// The delays of one flow; see the module's documentation.
#[derive(Debug, Clone, Default)]
pub(super) struct Delays {
    /// The last measurement, and its sample.
    last: Option<(Measured, Sample)>,
    /// The samples that span the patience, and the delay before them.
    recent: VecDeque<Sample>,
    before: f64,
    /// Packets that were sent before this time cannot be part of a rise.
    ignore_before: Option<Instant>,
    /// When the flow was last idle.
    idle_at: Option<Instant>,
    least: f64,
    base: f64,
    /// For how long the base has been the same.
    base_age: f64,
    /// The base at the last decrease, and at how many decreases in a row it was the same.
    base_at_decrease: f64,
    same_bases: u32,
    jitter: Jitter,
    /// For how long every packet has waited in a queue.
    queued_for: f64,
    /// Whether a round trip was shorter than the tolerance. Unlike a radio link, such a path has no delay that lasts.
    pub(super) wired: bool,
    pub(super) near: bool,
    round_trip: f64,
    /// Whether the buffer has overflowed since the last decrease.
    overflowed: bool,
    pub(super) competition: Competition,
    /// Whether the window cap limits the flow.
    pub(super) capped: bool,
    /// Whether the cap holds a queue at a link. A queue for the receiver's CPU would vary.
    held: bool,
}

impl Delays {
    /// Adds the measurement of a packet that was sent at `rate`.
    pub(super) fn add(&mut self, measured: Measured, rate: f64) -> Sample {
        let Measured { sent, micros, back } = measured;
        let (earlier, last) = self.last.unwrap_or((measured, Sample { sent, delay: 0.0 }));
        let passed = sent.seconds_since(last.sent);
        let round_trip = back.duration_since(sent.at).as_secs_f64();
        if !self.competition.is_present {
            self.least += passed * DRIFT;
        }
        // Whatever the peer's clock says, no packet arrives before the last one, or waits longer than its round trip.
        let change = micros.wrapping_sub(earlier.micros) as f64 / 1e6;
        let delay = (last.delay + change.max(-passed)).min(self.least + round_trip);
        let sample = Sample { sent, delay };
        self.last = Some((measured, sample));

        self.wired |= round_trip < TOLERANCE;
        self.near |= round_trip < NEAR;
        let sending = (sent.bytes_since(last.sent) / rate).min(passed);
        let seen = Observation {
            above: delay - self.least,
            passed,
            busy: if self.idle_at > Some(last.sent.at) { sending } else { passed },
            round_trip,
            jitter: self.lasting_jitter(),
            wired: self.wired,
            near: self.near,
            is_bunched: passed > TOLERANCE && sample.arrived_after(last) < 1e-5,
        };
        let ends_train = self.competition.prober.ends_train(sample);
        self.competition.on_sample([last, sample], seen, rate);
        self.least = self.least.min(delay);
        self.base = self.base.max(self.least);
        self.base_age += passed;
        if delay < self.base - 1e-6 {
            (self.base, self.base_age) = (delay, 0.0);
        }
        // The gap that a probe's train leaves is this flow's own.
        let arriving = if ends_train { passed } else { sample.arrived_after(last) };
        self.jitter.add(passed, sending, arriving, delay - self.least);
        self.queued_for =
            if delay - self.least > TOLERANCE { self.queued_for + passed } else { 0.0 };
        // The route may have changed. Otherwise the next short round trip will tell.
        self.wired &= self.queued_for < ROUND_TRIP_MEMORY;
        // The base shows a queue only after a decrease. A flow whose jitter spares it those would take the link from the others.
        let fades = self.wired || self.near && self.competition.is_suspected();
        if fades && self.base - self.least > FLAT || self.wired && self.is_lasting() {
            self.jitter.fade(passed);
        }
        let remembered = self.round_trip * (-passed / ROUND_TRIP_MEMORY).exp();
        self.round_trip = remembered.max(round_trip - (delay - self.base));

        if self.ignore_before.is_some_and(|time| sent.at < time) {
            self.before = delay;
            return sample;
        }
        self.recent.push_back(sample);
        while self.recent.len() > MOST_SAMPLES
            || self.recent.get(1).is_some_and(|&next| sample.arrived_after(next) >= self.patience())
        {
            self.before = self.recent.pop_front().map_or(delay, |oldest| oldest.delay);
        }
        let (lowest, highest) = self.recent_range();
        // The route has become longer.
        if highest < self.base + FLAT
            && self.base_age > ROUTE_AGE
            && self.competition.has_idle_link()
        {
            self.adopt_route();
        }
        let is_flat = highest - lowest < FLAT && highest < self.least + HELD_QUEUE.end;
        let first = self.recent.front().map_or(sent, |first| first.sent);
        let usual = self.competition.rate * sent.seconds_since(first);
        let is_steady = is_flat && sent.bytes_since(first) >= HELD_RATE * usual;
        self.held = self.capped && is_steady && !self.competition.is_present;
        sample
    }

    /// The flow has nothing to send, and little in flight.
    pub(super) fn on_idle(&mut self, now: Instant) {
        self.idle_at = Some(now);
        self.interrupt(now);
    }

    /// The flow is idle, or losses have lowered its rate. The packets sent so far cannot be part of a rise.
    pub(super) fn interrupt(&mut self, now: Instant) {
        self.recent.clear();
        (self.ignore_before, self.overflowed) = (Some(now), false);
    }

    /// A packet was lost. Without a queue, that is a fault of the link and no reason to send less.
    /// `new`: it was sent after the last decrease.
    pub(super) fn on_loss(&mut self, bytes: u64, new: bool) {
        let queue = self.last.map_or(0.0, |(_, last)| self.queue(last.delay));
        self.overflowed |= new && queue > SHORT_QUEUE;
        self.competition.on_loss(bytes);
    }

    /// The queue that remains at `delay`, if a decrease has taken most of it away from its `peak`. Then it follows this flow's rate.
    pub(super) fn own_remainder(&self, peak: f64, delay: f64) -> Option<f64> {
        let [peak, left] = [peak, delay].map(|at| self.competition.whole_queue(at - self.least));
        (left < peak / 2.0).then_some(left.max(0.0))
    }

    /// A decrease is over, and has left this delay.
    pub(super) fn set_base(&mut self, sample: Sample) {
        self.compare_bases(self.base);
        (self.base, self.base_age, self.overflowed) = (sample.delay, 0.0, false);
    }

    /// A cautious flow has slowed down for a loss, which takes the place of a decrease.
    pub(super) fn on_caution(&mut self) {
        if let Some((_, last)) = self.last.filter(|_| self.competition.has_found_no_queue()) {
            self.compare_bases(last.delay);
        }
    }

    /// Takes the delay for that of a longer route if it is the same as after the last decreases.
    fn compare_bases(&mut self, base: f64) {
        let growth = base - std::mem::replace(&mut self.base_at_decrease, base);
        self.same_bases = if growth.abs() < FLAT { SAME_BASES.min(self.same_bases + 1) } else { 0 };
        // A full buffer is as steady, but probes tell it from a route.
        let is_steady = self.same_bases >= SAME_BASES && !self.competition.may_find_queue();
        if is_steady && self.queue(base) > TOLERANCE {
            self.base = base;
            self.adopt_route();
            self.competition = Competition::default();
        }
    }

    /// The base is the delay of a longer route.
    fn adopt_route(&mut self) {
        self.wired &= self.base - self.least < TOLERANCE;
        self.least = self.base;
    }

    pub(super) fn rise(&self) -> Option<Rise> {
        let (&first, &last) = (self.recent.front()?, self.recent.back()?);
        let Self { base, overflowed, held, .. } = *self;
        let tolerance = self.tolerance();
        let (lowest, _) = self.recent_range();
        let lasts = last.arrived_after(first) >= self.patience();
        let sudden = !held && lowest - self.before > TOLERANCE;
        let contested = self.competition.is_present;
        let others = self.queue(if contested { lowest } else { base });
        let jitter = if contested { 0.0 } else { self.lasting_jitter() };
        let target = if self.wired && !contested { base - others } else { base };
        (lasts && (overflowed || lowest > base + tolerance)).then_some(Rise {
            first,
            last,
            base,
            target,
            tolerance,
            others,
            jitter,
            sudden,
            overflowed,
            contested,
            held,
        })
    }

    /// Whether every packet has been late for longer than stalls explain.
    pub(super) fn is_lasting(&self) -> bool {
        self.queued_for > LASTING_QUEUE
    }

    /// Whether the last packet took too long.
    pub(super) fn is_long(&self) -> bool {
        self.recent.back().is_some_and(|last| last.delay > self.base + self.tolerance())
    }

    /// Whether the link is full, though jitter may postpone the rise. Only a wired path tells, because its jitter does not last.
    pub(super) fn show_full_link(&self) -> bool {
        let Some(&last) = self.recent.back() else { return false };
        let is_long = |sample: &&Sample| sample.delay > self.base + TOLERANCE;
        let first = self.recent.iter().rev().take_while(is_long).last();
        self.wired
            && !self.competition.is_present
            && first.is_some_and(|&first| last.arrived_after(first) >= PATIENCE)
    }

    /// Whether there is a queue that is still becoming shorter.
    pub(super) fn are_falling(&self) -> bool {
        self.base_age < FALLING && self.others_queue() > TOLERANCE / 2.0
    }

    /// How far the delay may be above the base.
    pub(super) fn tolerance(&self) -> f64 {
        // A steady queue is no jitter, and could never outgrow the tolerance for that.
        if self.held {
            return HELD_QUEUE.start;
        }
        let queue = self.others_queue();
        let others = (OTHERS_TOLERANCE * queue).max(self.competition.tolerance(queue));
        TOLERANCE + JITTER_TOLERANCE * self.jitter.size + others
    }

    /// How many times faster the rate has to grow than on an even link, because decreases come more often.
    pub(super) fn roughness(&self) -> f64 {
        1.0 + JITTER_TOLERANCE * self.jitter.size / TOLERANCE
    }

    /// The longest round trip of late, without the delay above the base. `None` before the first measurement.
    pub(super) fn round_trip(&self) -> Option<f64> {
        self.last.map(|_| self.round_trip)
    }

    /// The lowest and the highest recent delay.
    fn recent_range(&self) -> (f64, f64) {
        let delays = self.recent.iter().map(|sample| sample.delay);
        delays.fold((f64::MAX, f64::MIN), |(low, high), delay| (low.min(delay), high.max(delay)))
    }

    /// The jitter that may delay every packet for a while. On a wired path some arrive at once, unless there is a queue.
    fn lasting_jitter(&self) -> f64 {
        if self.wired { 0.0 } else { self.jitter.size }
    }

    fn patience(&self) -> f64 {
        if self.competition.is_present {
            return CONTESTED_PATIENCE;
        }
        // On a slow link BBR's queue is a few packets, and goes unnoticed. A slow flow that decreased at each swing of it would stay slow.
        let may_starve = self.near && !self.wired && self.competition.rate < SLOW;
        let swing = if may_starve { self.others_queue().min(SHORT_QUEUE) } else { 0.0 };
        PATIENCE + JITTER_PATIENCE * (self.jitter.size + swing)
    }

    /// The queue that remains after this flow's decrease. Other flows cause it.
    fn others_queue(&self) -> f64 {
        self.queue(self.base)
    }

    /// The part of a delay that jitter does not explain.
    fn queue(&self, delay: f64) -> f64 {
        (self.competition.whole_queue(delay - self.least) - self.jitter.size).max(0.0)
    }
}
