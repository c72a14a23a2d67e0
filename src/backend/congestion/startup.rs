//! The startup of a flow: when it is paced, and when it begins again.

use std::time::Instant;

use super::growth::Growth;
use super::search::Search;
use super::standstill::longest_round_trip;
use super::thresholds::{SPARE, TOLERANCE};
use super::{Ack, INITIAL_PACKETS, LowDelay, MIN_PACKETS};

/// Until a queue shows, the startup on a short path is not paced, like TCP's slow start. On a longer path, other flows would take
/// its bursts for a competitor.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum SlowStart {
    Possible,
    Running,
    Over,
}

impl LowDelay {
    /// Whatever has ended the startup of a flow that never filled the link is out of date after a pause. But a crowd
    /// fills its link together, and its members pause while they take turns. Nor does a flow start again behind a queue.
    ///
    /// A flow that has filled the link keeps its rate, and only begins a new [`Search`].
    pub(super) fn resume_startup(&mut self, now: Instant) {
        let Some((since, rtt)) = self.app_limited_since.zip(self.smoothed_rtt) else { return };
        let has_paused = now.duration_since(since).as_secs_f64() > longest_round_trip(rtt);
        if !has_paused || self.crowd.is_member() || self.shows_queue(rtt) {
            return;
        }
        self.search = Search::new();
        if !self.has_filled_link && self.slow_start == SlowStart::Over {
            (self.growth, self.slow_start) = (Growth::Startup, SlowStart::Possible);
            (self.losses, self.crowd) = Default::default();
            self.app_limited_since = None;
            self.pacer.set_rate(now, self.pacer.rate().max(self.initial_rate(rtt)));
        }
    }

    pub(super) fn initial_rate(&self, rtt: f64) -> f64 {
        INITIAL_PACKETS * self.mtu / (rtt + SPARE)
    }

    pub(super) fn shows_queue(&self, rtt: f64) -> bool {
        rtt >= (2.0 * self.least_rtt).clamp(TOLERANCE, self.least_rtt + TOLERANCE)
    }

    /// Whether the acknowledged packets belong to a burst that has used up the pacer, before the slow start was over.
    pub(super) fn was_paced(&self, ack: Ack) -> bool {
        self.slow_start != SlowStart::Over && Some(ack.newest) <= self.paced_at
    }

    pub(super) fn advance_slow_start(&mut self, now: Instant, ack: Ack, rtt: f64) {
        let flight = (ack.in_flight + ack.bytes) as f64;
        let needs_pacing = rtt >= SPARE || self.shows_queue(rtt);
        // quinn also calls a sender app-limited that has used up its pacer, and now waits for its first credit. On a LAN the
        // pacer would hold that sender for many more round trips.
        let wants_more = !ack.app_limited || (self.was_paced(ack) && rtt < TOLERANCE);
        if self.growth != Growth::Startup || self.decrease.is_some() {
            self.slow_start = SlowStart::Over;
        } else if self.slow_start == SlowStart::Possible && !needs_pacing && wants_more {
            self.slow_start = SlowStart::Running;
        // Other flows may have filled the link by the next burst, so its first round trip is paced if the timer can do that.
        } else if self.slow_start == SlowStart::Running && ack.app_limited && rtt >= TOLERANCE {
            self.slow_start = SlowStart::Possible;
        // The acknowledgement of a few packets may be late without a queue.
        } else if self.slow_start == SlowStart::Running
            && needs_pacing
            && flight > MIN_PACKETS * self.mtu
        {
            self.slow_start = SlowStart::Over;
            // Beyond a LAN, most of the first windows may still be queued at a slow link.
            if self.least_rtt < TOLERANCE || flight > 2.0 * INITIAL_PACKETS * self.mtu {
                self.pacer.set_rate(now, self.pacer.rate().max(flight / rtt));
            }
        }
    }
}
