//! Notices that a process was paused. The packets that waited meanwhile measure the pause, and say nothing of the path.

use std::time::Instant;

/// An answer that is later than twice the RTT by more than this shows a standstill.
const MARGIN: f64 = 0.1;

/// The longest round trip that is still the path's.
pub(super) fn longest_round_trip(smoothed_rtt: f64) -> f64 {
    2.0 * smoothed_rtt + MARGIN
}

#[derive(Debug, Clone)]
pub(super) struct Standstill {
    heard: Instant,
    /// When the last standstill ended, and whether no later packet was answered since.
    ended: Option<Instant>,
    is_recent: bool,
}

impl Standstill {
    pub(super) fn new(now: Instant) -> Self {
        Self { heard: now, ended: None, is_recent: false }
    }

    /// A packet is answered. Returns whether it has waited through a standstill. Two in a row are a longer route.
    pub(super) fn delayed(&mut self, now: Instant, sent: Instant, rtt: Option<f64>) -> bool {
        let silence = now.duration_since(sent.max(self.heard));
        self.heard = self.heard.max(now);
        // The echo of a timestamp may come after the acknowledgements of later packets.
        if Some(sent) < self.ended {
            return true;
        }
        let stood = rtt.is_some_and(|rtt| silence.as_secs_f64() > longest_round_trip(rtt));
        self.is_recent = stood && !self.is_recent;
        self.ended = self.ended.max(self.is_recent.then_some(now));
        self.is_recent
    }
}
