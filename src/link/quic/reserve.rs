//! Keeps some of quinn's loss probes in reserve, so that acknowledgements can leave in small packets.
//!
//! While stream data waits, quinn fills every packet with it, also one that carries an ACK. If the path drops full packets in both
//! directions, neither node learns of its losses, and so neither turns to smaller packets. Only loss probes are limited to 1200 bytes.
//! quinn grants two at each probe timeout and sends both at once, when there is seldom anything to acknowledge.
//!
//! So after one of them the socket pretends to be full, until a packet arrives, the failure detector probes, or the next timeout is due.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::path::Path;

/// A probe timeout takes longer, because it includes the peer's acknowledgement delay.
const MIN_TIMEOUT: Duration = Duration::from_millis(4);

/// With a longer one, the failure detector redials before a reserve can help.
const MAX_TIMEOUT: Duration = Duration::from_millis(100);

/// A connection that has waited so long for its window lets one packet exceed it when something arrives, because the peer may be
/// waiting for that acknowledgement too. On a lossy path it does so at this interval even if it has not waited.
const OVERDUE: Duration = Duration::from_millis(60);

/// The length of a loss probe that stream data has filled.
const FULL_PROBE: RangeInclusive<u64> = 1150..=1200;

#[derive(Debug, Default)]
pub(super) struct Reserve {
    /// Whether quinn has read the congestion window in this run of the task, and has sent nothing since.
    asked: bool,
    /// Whether data has waited for the window since the last acknowledgement.
    waiting: bool,
    /// Whether this run may send a loss probe, so that quinn must make one packet at a time.
    stalled: bool,
    /// Whether the next packet has an acknowledgement that is [`OVERDUE`].
    overdue: bool,
    /// The same on a lossy path, and when that was last so.
    due: bool,
    last_due: Option<Instant>,
    last_sent: Option<Instant>,
    hold: Option<Hold>,
    /// Whether there was a hold when this run began.
    was_held: bool,
}

#[derive(Debug)]
struct Hold {
    until: Instant,
    path: Arc<Path>,
    /// Whether the probe before it has left.
    begun: bool,
}

impl Reserve {
    pub(super) fn begin_run(&mut self, now: Instant, arrived: bool) {
        self.was_held = self.hold.is_some();
        self.hold
            .take_if(|hold| hold.begun && (arrived || now >= hold.until || hold.path.has_exempt()));
        self.waiting = std::mem::take(&mut self.asked) || self.was_held;
        self.stalled = self.waiting
            && (self.was_held || self.last_sent.is_some_and(|at| now >= at + MIN_TIMEOUT));
        self.overdue =
            self.waiting && arrived && self.last_sent.is_some_and(|at| now >= at + OVERDUE);
        self.due = arrived && self.last_due.is_none_or(|at| now >= at + OVERDUE);
        self.last_due = self.last_due.max(self.due.then_some(now));
    }

    /// Unless the path is `lossy`, an arrival that acknowledges something shows that it works.
    pub(super) fn is_overdue(&self, lossy: bool) -> bool {
        (self.overdue && self.waiting) || (self.due && lossy)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.stalled
    }

    pub(super) fn on_window_read(&mut self) {
        self.asked = true;
    }

    pub(super) fn on_ack(&mut self) {
        (self.waiting, self.stalled, self.hold) = (false, false, None);
    }

    /// quinn has made packets of so many `bytes`.
    pub(super) fn on_sent(&mut self, now: Instant, bytes: u64, path: &Arc<Path>) {
        let gap = now.saturating_duration_since(self.last_sent.replace(now).unwrap_or(now));
        let is_probe = !std::mem::take(&mut self.asked) && FULL_PROBE.contains(&bytes);
        let is_stalled = self.waiting && self.stalled && (self.was_held || gap < MAX_TIMEOUT);
        if is_probe && is_stalled && !path.has_exempt() {
            // quinn doubles its timeout.
            let until = now + 2 * gap.max(MIN_TIMEOUT);
            self.hold = Some(Hold { until, path: Arc::clone(path), begun: false });
        }
    }

    /// A packet has left. Returns whether quinn must take it for blocked, and so makes no further packet. It repeats that one later.
    pub(super) fn on_departure(&mut self) -> bool {
        (self.overdue, self.due) = (false, false);
        self.hold.as_mut().is_some_and(|hold| !std::mem::replace(&mut hold.begun, true))
    }

    /// Until when the socket pretends to be full.
    pub(super) fn held_until(&self) -> Option<Instant> {
        self.hold.as_ref().filter(|hold| hold.begun).map(|hold| hold.until)
    }
}
