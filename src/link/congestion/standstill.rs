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
    /// When the last standstill ended, until a later packet is answered.
    ended: Option<Instant>,
}

impl Standstill {
    pub(super) fn new(now: Instant) -> Self {
        Self { heard: now, ended: None }
    }

    /// A packet is answered. Returns whether it has waited through a standstill. Two in a row are a longer route.
    pub(super) fn delayed(&mut self, now: Instant, sent: Instant, rtt: Option<f64>) -> bool {
        let silence = now.duration_since(sent.max(std::mem::replace(&mut self.heard, now)));
        let stood = rtt.is_some_and(|rtt| silence.as_secs_f64() > longest_round_trip(rtt));
        self.ended = match self.ended {
            Some(ended) => Some(ended).filter(|ended| sent < *ended),
            None => stood.then_some(now),
        };
        self.ended.is_some()
    }
}
