//! Says for how long a queue has stood at the bottleneck. Each moment without it takes back several moments with it.
//!
//! As a rule, a delay counts as a queue if it is 1.5 ms above the lowest delay that the controller has measured. BBR's queue
//! on a fast link is often shorter than that, so the threshold is 0.5 ms in two cases:
//!
//! * The path is a LAN, and the peer's process is not stalling. A stalling peer causes such small delays by itself.
//! * The connection may have started behind a queue, so that even its lowest delay includes queueing. The controller cannot
//!   tell at first, so it assumes such a start for every connection above about 23 Mbit/s whose lowest RTT is below 8 ms.
//!   The assumption ends once the delay has been near its lowest for 0.5 s in total, which is usual on an empty link but
//!   rare behind a BBR flow. It also ends if a packet train shows that the connection is alone.

use super::thresholds::{FLAT, JITTER_TOLERANCE, TOLERANCE};

/// The most time that counts.
pub(super) const MAX_STOOD: f64 = 1.5;
/// One packet counts for at most this time, because a quiet flow seldom measures.
const MAX_WEIGHT: f64 = 0.2;

/// What an empty moment takes back in each [`Role`].
const HOLDING_WEIGHT: f64 = 3.0;
const COMPETING_WEIGHT: f64 = 6.0;
const YIELDING_WEIGHT: f64 = 12.0;

/// If a queue with a mean of this length collapses, all flows have decreased together, as this library's do.
const LONG_QUEUE: f64 = 0.012;
const COLLAPSE_WEIGHT: f64 = 50.0;
/// It has collapsed below half of its mean, less this, which BBR's swings explain.
const MEAN_SWING: f64 = 0.02;
const MEAN_MEMORY: f64 = 0.5;

/// A short buffer often runs empty beside a flow that overflows it. So a queue stands for this long after a loss behind it.
/// The time runs once the flow knows the empty link.
const AFTER_OVERFLOW: f64 = 0.7;

/// The least delay is that of the empty link once packets have had it for so long. Until then, jitter beyond a packet time may be
/// another flow's bursts.
const CONFIRMED: f64 = 0.5;

/// Small delays count as a queue once the peer has not stalled for so long.
const PUNCTUAL: f64 = 0.1;

/// A queue is short below this part of the round trip.
const SHORT_PART: f64 = 0.15;

/// Each fall of the least delay adds this many times as much to the hidden queue, because a competing flow that loses a packet empties
/// only a small part of its queue.
const HIDDEN_PER_FALL: f64 = 6.0;
const LEAST_FALL: f64 = 0.0001;
/// Each second at the least delay takes this much off the hidden queue, because a competing flow would soon raise the delay again.
const HIDDEN_FADES: f64 = 0.1;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Role {
    Yielding,
    /// The flow has a large share, and [yielding would mislead](Standing::yielding_misleads) it.
    Holding,
    Competing,
}

/// One measured packet.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Observation {
    /// Its delay above the least so far. Negative for a new low.
    pub(super) above: f64,
    /// Since the last one was sent.
    pub(super) passed: f64,
    /// That time without the flow's pauses.
    pub(super) busy: f64,
    pub(super) round_trip: f64,
    pub(super) jitter: f64,
    /// Whether a round trip was too short to hide a queue.
    pub(super) wired: bool,
    /// Whether one was short enough to be a LAN's with a competing flow's queue in it.
    pub(super) near: bool,
    /// Whether the peer has read it together with the last one, and so had stalled.
    pub(super) is_bunched: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Standing {
    pub(super) stood: f64,
    /// Whether the last packet has found no queue.
    pub(super) is_empty: bool,
    /// Whether it has found much less than the mean.
    pub(super) is_falling: bool,
    /// An estimate of the queue below the least delay.
    pub(super) hidden: f64,
    pub(super) mean: f64,
    round_trip: f64,
    /// What is left of [`AFTER_OVERFLOW`].
    overflowing: f64,
    /// For how long the queue was empty since the least delay has last fallen.
    empty_for: f64,
    /// For how long the peer has not stalled.
    punctual_for: f64,
}

impl Standing {
    /// Whether a flow with a large share would seem to empty even a competing flow's queue by yielding: its least delay may include
    /// that queue, or the queue is short beside the round trip.
    pub(super) fn yielding_misleads(&self) -> bool {
        !self.knows_empty_link() || self.mean < SHORT_PART * self.round_trip
    }

    pub(super) fn knows_empty_link(&self) -> bool {
        self.empty_for >= CONFIRMED
    }

    /// A wait of up to `packet_time` is for single packets, and no queue.
    pub(super) fn add(&mut self, seen: Observation, packet_time: f64, role: Role) {
        let Observation { above, passed, busy, round_trip, jitter, wired, near, is_bunched } = seen;
        if above < -LEAST_FALL {
            self.hidden += HIDDEN_PER_FALL * -above;
        } else if above < TOLERANCE {
            self.hidden -= HIDDEN_FADES * passed;
        }
        self.round_trip = round_trip;
        if above < -TOLERANCE {
            self.empty_for = 0.0;
        }
        let visible = above.max(0.0);
        self.hidden = self.hidden.min(round_trip - visible).max(0.0);
        let (queue, noise) = match role {
            Role::Competing => (visible + self.hidden, (self.mean - MEAN_SWING).max(0.0) / 2.0),
            _ if self.knows_empty_link() => (visible, JITTER_TOLERANCE * jitter),
            _ => (visible, (JITTER_TOLERANCE * jitter).min(packet_time)),
        };
        self.punctual_for = if is_bunched { 0.0 } else { self.punctual_for + passed };
        // BBR's queue on a LAN is often below the tolerance, but hardly ever gone. The same is true of a crowd's if their peer stalls.
        // On a fast link, a flow that has started behind BBR's queue cannot wait for a punctual peer: its least delay hides a part of it.
        let may_hide = near && !self.knows_empty_link() && packet_time < FLAT;
        let strict = if wired { self.punctual_for > PUNCTUAL } else { may_hide };
        self.is_empty = queue < if strict { FLAT } else { TOLERANCE } + packet_time + noise;
        self.is_falling = queue < self.mean - MEAN_SWING;
        self.mean += (queue - self.mean) * (passed / MEAN_MEMORY).min(1.0);
        let is_long = role == Role::Competing && self.mean > LONG_QUEUE;
        // An overflow before a pause may have been that of the flow's own burst.
        if is_long || busy < passed {
            self.overflowing = 0.0;
        } else if self.knows_empty_link() {
            self.overflowing -= passed;
        }
        let weight = match role {
            _ if !self.is_empty || self.overflowing > 0.0 => 0.0,
            _ if is_long => COLLAPSE_WEIGHT,
            Role::Holding => HOLDING_WEIGHT,
            Role::Competing => COMPETING_WEIGHT,
            Role::Yielding => YIELDING_WEIGHT,
        };
        // One pause counts, so that a new transfer notices a queue soon. But pauses do not add up, because each packet
        // may only have waited behind its own burst.
        let stood = (self.stood + busy.min(MAX_WEIGHT)).max(passed.min(MAX_WEIGHT));
        self.stood = (stood - weight * passed).clamp(0.0, MAX_STOOD);
        // After an idle time the next transfer must not yield to a queue of long ago.
        if role != Role::Competing && passed > MAX_STOOD + round_trip {
            self.stood = 0.0;
        }
        if wired {
            self.empty_for = f64::INFINITY;
        } else if self.is_empty {
            self.empty_for += if near { passed.min(MAX_WEIGHT) } else { passed };
        }
    }

    pub(super) fn on_loss(&mut self) {
        let overflowed = !self.is_empty && self.mean >= TOLERANCE;
        self.overflowing = if overflowed { AFTER_OVERFLOW } else { 0.0 };
    }
}
