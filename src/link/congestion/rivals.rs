//! Notices a rival: a flow that fills the link's buffer, as TCP does. Beside a rival the queue stays long whatever this flow
//! does, so the controller competes for its share.
//!
//! A long delay alone proves nothing, because a longer route or other flows of this library cause one too. There are three signs:
//!
//! * A packet is lost behind a queue, so the buffer has overflowed.
//! * The queue grows although this flow cuts its rate again and again.
//! * A very long queue remains after a cut.
//!
//! The rival has left when the queue is empty.

use super::delay::{FLAT, TOLERANCE};

/// A shorter queue is no sign of a rival, and a longer one needs no other sign.
const SHORT_QUEUE: f64 = 0.008;
const LONG_QUEUE: f64 = 0.25;

/// The second sign needs so many cuts in a row, and so many bytes of this flow in the queue. Many slow flows of this library
/// also make a queue grow, but each has only a few packets in it.
const CUTS_IN_VAIN: u32 = 4;
const FEW_BYTES: f64 = 22_000.0;

/// After a loss, a rival empties about a quarter of its queue. So three times as much remains. A new flow sees about half of
/// that fall as a new least delay, so it estimates six times as much.
const REMAINS: f64 = 6.0;
/// Each second at the least delay takes this much off the hidden queue, because a rival would soon raise the delay again.
const HIDDEN_FADES: f64 = 0.1;

#[derive(Debug, Clone, Default)]
pub(super) struct Rivals {
    present: bool,
    /// An estimate of the queue below the least delay. A flow that has begun after a rival has never seen the empty link.
    hidden: f64,
    /// The base delay at the last cut, and at how many cuts in a row it had risen.
    base: f64,
    cuts_in_vain: u32,
}

impl Rivals {
    pub(super) fn are_present(&self) -> bool {
        self.present
    }

    /// The part of the rivals' queue that is below the least delay.
    pub(super) fn hidden_queue(&self) -> f64 {
        if self.present { self.hidden } else { 0.0 }
    }

    /// A packet took `above` longer than the least delay so far, which is negative for a new low. It was sent `passed` seconds
    /// after the last measured packet.
    pub(super) fn note_delay(&mut self, above: f64, passed: f64, round_trip: f64) {
        if above < -FLAT {
            self.hidden += REMAINS * -above;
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

    /// A cut to `rate` has ended. The least delay since the cut before it was `base`, of which other flows cause `queue`.
    pub(super) fn note_cut(&mut self, base: f64, queue: f64, rate: f64) {
        self.cuts_in_vain = if base > self.base + FLAT { self.cuts_in_vain + 1 } else { 0 };
        self.base = base;
        let grows = self.cuts_in_vain >= CUTS_IN_VAIN && queue * rate > FEW_BYTES;
        self.present |= grows && queue > SHORT_QUEUE;
    }

    /// Other flows cause this queue.
    pub(super) fn note_queue(&mut self, queue: f64) {
        self.present |= queue > LONG_QUEUE;
    }
}
