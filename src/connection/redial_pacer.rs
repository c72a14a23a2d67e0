//! Spaces the dials that silences cause, while silences turn out to be false alarms.
//!
//! Overload makes many connections silent at once. A handshake for each would prolong the overload, and so cause the next silences.
//! Peers that are really gone raise no false alarm, so their dials are not spaced unless other peers do.
//!
//! So shortly after any silent peer has recovered, a dial may wait up to 1.5 s longer.

use std::time::Duration;

use tokio::time::Instant;

use super::health::{INTERVAL, PEAK_MEMORY};

/// A silence of this length is dialled at once, so that other peers' silences cannot starve the dial to a peer that has moved.
const LONG_SILENCE: Duration = Duration::from_secs(2);

/// One for each node.
#[derive(Default)]
pub(crate) struct RedialPacer {
    last_false_alarm: Option<Instant>,
    last_dial: Option<Instant>,
}

impl RedialPacer {
    /// A silent connection has recovered, so a dial in its place was of no use.
    pub(super) fn on_false_alarm(&mut self, now: Instant) {
        self.last_false_alarm = Some(now);
    }

    /// Returns whether a peer that has been silent for so long may be dialled now, and if so counts the dial.
    pub(super) fn try_start(&mut self, now: Instant, silence: Duration) -> bool {
        let is_pacing = silence < LONG_SILENCE
            && self.last_false_alarm.is_some_and(|at| now < at + PEAK_MEMORY);
        let may_start = !is_pacing || self.last_dial.is_none_or(|at| now >= at + INTERVAL);
        if may_start {
            self.last_dial = Some(now);
        }
        may_start
    }
}
