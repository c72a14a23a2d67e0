//! Notices a competing flow: one that fills the link's buffer, as TCP does. Beside a competing flow the queue stays long whatever this flow
//! does, so the controller competes for its share.
//!
//! Other flows of this library cause a queue too, so not every queue is a competing flow's. There are three signs:
//!
//! * A packet is lost behind a queue, so the buffer has overflowed.
//! * The queue grows although this flow lowers its rate again and again.
//! * A very long queue remains after a decrease.
//!
//! The competing flow has left when the queue is empty. `Delays` also forgets a competing flow that turns out to be a longer route.

use super::thresholds::{FLAT, TOLERANCE};

/// The first two signs count only with a queue of this length.
const SHORT_QUEUE: f64 = 0.008;
/// A queue of this length is the third sign.
const LONG_QUEUE: f64 = 0.25;

/// The second sign needs so many decreases in a row, and so many bytes of this flow in the queue. Many slow flows of this library
/// also make a queue grow, but each has only a few packets in it.
const DECREASES_IN_VAIN: u32 = 4;
const FEW_BYTES: f64 = 22_000.0;

/// Each fall of the least delay adds this many times as much to the hidden queue, because a competing flow that loses a packet empties
/// only a small part of its queue.
const HIDDEN_PER_FALL: f64 = 6.0;
/// Each second at the least delay takes this much off the hidden queue, because a competing flow would soon raise the delay again.
const HIDDEN_FADES: f64 = 0.1;

#[derive(Debug, Clone, Default)]
pub(super) struct Competition {
    present: bool,
    /// An estimate of the queue below the least delay. A flow that has begun after a competing flow has never seen the empty link.
    hidden: f64,
    /// At how many decreases in a row the queue had grown.
    decreases_in_vain: u32,
}

impl Competition {
    pub(super) fn is_present(&self) -> bool {
        self.present
    }

    /// The part of the competing flows' queue that is below the least delay.
    pub(super) fn hidden_queue(&self) -> f64 {
        if self.present { self.hidden } else { 0.0 }
    }

    /// A packet took `above` longer than the least delay so far, which is negative for a new low. It was sent `passed` seconds
    /// after the last measured packet.
    pub(super) fn note_delay(&mut self, above: f64, passed: f64, round_trip: f64) {
        if above < -FLAT {
            self.hidden += HIDDEN_PER_FALL * -above;
        } else if above < TOLERANCE {
            self.hidden -= HIDDEN_FADES * passed;
        }
        let visible = above.max(0.0);
        self.hidden = self.hidden.min(round_trip - visible).max(0.0);
        self.present &= visible + self.hidden > TOLERANCE;
    }

    /// A packet was lost behind this queue. Returns whether the buffer has overflowed.
    pub(super) fn note_loss(&mut self, queue: f64) -> bool {
        let overflowed = queue > SHORT_QUEUE;
        self.present |= overflowed;
        overflowed
    }

    /// A decrease to `rate` has ended. The `queue` of other flows has grown by `growth` since the decrease before it.
    pub(super) fn note_decrease(&mut self, growth: f64, queue: f64, rate: f64) {
        self.decreases_in_vain = if growth > FLAT { self.decreases_in_vain + 1 } else { 0 };
        let grows = self.decreases_in_vain >= DECREASES_IN_VAIN && queue * rate > FEW_BYTES;
        self.present |= grows && queue > SHORT_QUEUE;
    }

    /// Other flows cause this queue.
    pub(super) fn note_queue(&mut self, queue: f64) {
        self.present |= queue > LONG_QUEUE;
    }
}
