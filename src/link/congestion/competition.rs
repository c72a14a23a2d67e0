//! Notices a competing flow: one that keeps a queue whatever this flow does, as TCP does. Yielding to it would gain gossip nothing, so the
//! controller competes for its share.
//!
//! Other flows of this library cause a queue too, but they all yield, and it soon empties. So the question is whether the queue follows
//! the rate. It does not if it has stood for a second, and the rate has lost most of its ratio to it: the rate has fallen, or the queue
//! has grown. A loss behind a queue says so sooner, because the buffer is full.
//!
//! The competing flow has left when the queue is empty. `Delays` also forgets a competing flow that turns out to be a longer route.

use super::thresholds::{FLAT, TOLERANCE};

/// A loss counts only behind a queue of this length.
const SHORT_QUEUE: f64 = 0.008;

/// Flows that share a link wait for each other's packets. So a queue is empty within the tolerance plus the time of one such
/// packet at this flow's rate, up to a limit.
const PACKET: f64 = 1452.0;
const LONGEST_PACKET_TIME: f64 = 0.0045;

/// For so long a queue must have stood. Each moment without it takes back so many times as much, because TCP pauses now and then.
const STANDS: f64 = 1.0;
const EMPTY_WEIGHT: f64 = 4.0;
/// One late packet counts for at most this time, because a quiet flow measures only every few seconds.
const MAX_WEIGHT: f64 = 0.2;

/// The queue does not follow if less than this part of the best ratio is left.
const RATIO_LEFT: f64 = 0.4;
/// The ratio is that of the rate to the queue plus this, because a shorter queue may be another route.
const ROUTE_CHANGE: f64 = 0.03;

/// BBR's queue swings by up to so much on a busy host.
const LARGEST_SWING: f64 = 0.04;
const RATE_MEMORY: f64 = 0.3;
/// A flow that is alone keeps more than this part of its rate through its decreases.
const RATE_KEPT: f64 = 0.8;

/// Each fall of the least delay adds this many times as much to the hidden queue, because a competing flow that loses a packet empties
/// only a small part of its queue.
const HIDDEN_PER_FALL: f64 = 6.0;
/// Each second at the least delay takes this much off the hidden queue, because a competing flow would soon raise the delay again.
const HIDDEN_FADES: f64 = 0.1;

#[derive(Debug, Clone, Default)]
pub(super) struct Competition {
    /// Until the queue is empty once.
    present: bool,
    /// Until the queue no longer stands.
    unresponsive: bool,
    /// An estimate of the queue below the least delay. A flow that has begun after a competing flow has never seen the empty link.
    hidden: f64,
    /// For how long the queue has stood, up to [`STANDS`].
    stood: f64,
    best_ratio: f64,
    /// The mean rate of late, and the highest since the queue has stood.
    rate: f64,
    best_rate: f64,
}

impl Competition {
    pub(super) fn is_present(&self) -> bool {
        self.present
    }

    /// The part of the competing flows' queue that is below the least delay.
    pub(super) fn hidden_queue(&self) -> f64 {
        if self.present { self.hidden } else { 0.0 }
    }

    /// The queue that is tolerated as a swing. It grows with what this flow has yielded in vain, or it would yield to each swing and starve.
    pub(super) fn swing(&self) -> f64 {
        let kept = self.rate / (RATIO_LEFT * self.best_rate);
        if self.unresponsive { LARGEST_SWING * (1.0 - kept).max(0.0) } else { 0.0 }
    }

    /// Whether the rate is near the highest since the queue has stood.
    pub(super) fn keeps_rate(&self) -> bool {
        self.rate > RATE_KEPT * self.best_rate
    }

    /// In `passed` seconds this flow has sent `bytes`, the last of which have waited in this `queue`.
    pub(super) fn note_sent(&mut self, passed: f64, bytes: f64, queue: f64) {
        self.rate += (bytes - self.rate * passed) / RATE_MEMORY.max(passed);
        // A longer queue is no swing: the link has become slower, or a flow fills its buffer.
        let is_swing = self.stood > 0.0 && queue < 1.5 * LARGEST_SWING;
        self.best_rate = if is_swing { self.best_rate.max(self.rate) } else { self.rate };
    }

    /// A packet took `above` longer than the least delay so far, which is negative for a new low. It was sent `passed` seconds
    /// after the last measured packet, at `rate`.
    pub(super) fn note_delay(&mut self, above: f64, passed: f64, round_trip: f64, rate: f64) {
        if above < -FLAT {
            self.hidden += HIDDEN_PER_FALL * -above;
        } else if above < TOLERANCE {
            self.hidden -= HIDDEN_FADES * passed;
        }
        let visible = above.max(0.0);
        self.hidden = self.hidden.min(round_trip - visible).max(0.0);
        let is_empty = visible < TOLERANCE + (PACKET / rate).min(LONGEST_PACKET_TIME);
        let time = if is_empty { -EMPTY_WEIGHT * passed } else { passed.min(MAX_WEIGHT) };
        self.stood = (self.stood + time).clamp(0.0, STANDS);
        self.unresponsive &= self.stood > 0.0;
        self.present &= self.unresponsive || visible + self.hidden > TOLERANCE;
    }

    /// A packet was lost behind this queue. Returns whether the buffer has overflowed.
    pub(super) fn note_loss(&mut self, queue: f64) -> bool {
        let overflowed = queue > SHORT_QUEUE;
        self.present |= overflowed;
        overflowed
    }

    /// Other flows cause this `queue`, while this one sends at `rate`. On a `wired` path no other route explains a delay that stands.
    pub(super) fn note_queue(&mut self, queue: f64, rate: f64, wired: bool) {
        let ratio = rate / (queue + ROUTE_CHANGE);
        self.best_ratio = if self.stood > 0.0 { self.best_ratio.max(ratio) } else { ratio };
        self.unresponsive |=
            self.stood == STANDS && (wired || ratio < RATIO_LEFT * self.best_ratio);
        self.present |= self.unresponsive;
    }
}
