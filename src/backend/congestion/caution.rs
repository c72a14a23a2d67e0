//! Keeps hundreds of flows that no [census](super::census) can count from a congestion collapse.
//!
//! Each of them takes the others for TCP, and competes. But not all of them can get half of the link, so they lose packets. A flow
//! that competes for a small share and loses packets behind a queue becomes *cautious*. Like TCP, it then slows down for each loss,
//! and it grows more slowly than TCP. That is safe for any number of flows.
//!
//! One flow beside one TCP flow seldom loses a packet, or has a large share. So it stays bold.
//!
//! The limit of this rule is that a single flow with less than a tenth of its link becomes cautious too. So beside a BBR flow that keeps
//! overflowing a short buffer at 10 Mbit/s or less, it can fall to a few percent of the link.

use super::rates::SLOW;
use super::reading::{CrossTraffic, Reading};

/// A flow that has had this part of the link is not one of many. It stays bold for so long.
const MAJOR_SHARE: f64 = 0.1;
const MAJOR_VALID_SECS: f64 = 10.0;

/// One loss makes a flow cautious for so long.
const AFTER_LOSS_SECS: f64 = 1.0;
/// Loss behind a longer queue does not count, because a cautious flow would take minutes to get its share there.
const MAX_RTT_SECS: f64 = 0.4;

/// It stays cautious while it has more loss events than this, beyond the tolerated rate. A very slow flow needs that, because it
/// sends too few packets to lose one in each second.
const FEW_EVENTS: f64 = 2.0;
const TOLERATED_EVENTS_PER_PACKET: f64 = 0.01;
/// So many round trips belong to one event, because TCP's slow start overflows a buffer for that long.
const EVENT_ROUND_TRIPS: f64 = 2.0;

#[derive(Debug, Clone, Default)]
pub(super) struct Caution {
    /// Whether the flow competes, and has a small share.
    is_minor: bool,
    /// What is left of [`MAJOR_VALID_SECS`], [`AFTER_LOSS_SECS`] and the last event.
    major_for: f64,
    after_loss_for: f64,
    event_for: f64,
    /// A leaky bucket.
    events: f64,
}

impl Caution {
    pub(super) fn is_active(&self) -> bool {
        self.is_minor && (self.after_loss_for > 0.0 || self.events > FEW_EVENTS)
    }

    pub(super) fn on_reading(&mut self, seen: Reading) {
        for left in [&mut self.major_for, &mut self.after_loss_for, &mut self.event_for] {
            *left = (*left - seen.passed).max(0.0);
        }
        if seen.capacity.is_some_and(|capacity| seen.sending > MAJOR_SHARE * capacity) {
            self.major_for = MAJOR_VALID_SECS;
        }
        self.is_minor = seen.cross_traffic == CrossTraffic::Competing
            && seen.sending < SLOW
            && self.major_for <= 0.0;
    }

    pub(super) fn on_ack(&mut self, packets: f64) {
        self.events = (self.events - TOLERATED_EVENTS_PER_PACKET * packets).max(0.0);
    }

    /// A packet was lost behind a queue.
    pub(super) fn on_overflow(&mut self, rtt: f64) {
        if rtt > MAX_RTT_SECS {
            return;
        }
        self.after_loss_for = AFTER_LOSS_SECS;
        if self.event_for <= 0.0 {
            self.events = (self.events + 1.0).min(2.0 * FEW_EVENTS);
            self.event_for = EVENT_ROUND_TRIPS * rtt;
        }
    }
}
