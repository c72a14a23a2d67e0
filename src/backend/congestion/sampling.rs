//! When a flow measures its delay: with timestamps, or with round trips if the peer echoes none.

use std::time::{Duration, Instant};

use super::delay::Delays;
use super::measurement::{Mark, Measured};
use super::{Ack, LowDelay};

/// The least time between two measurements of the delay.
pub(super) const MEASURE_EVERY: Duration = Duration::from_millis(5);
/// A flow that has sent less than one full packet meanwhile measures this often, so that it knows the delay of an empty link.
const MEASURE_QUIET: Duration = Duration::from_secs(4);
/// A flow that has sent fewer bytes has sent only keep-alives. A measurement for each would double its packets.
const IDLE_BYTES: u64 = 256;

/// After this many measuring intervals with acknowledgements but no echo of a timestamp, the controller goes by round trips.
pub(super) const INTERVALS_TO_FIRST_ECHO: u32 = 8;
/// The same if the peer has echoed before. A full buffer can drop many timestamps in a row.
const INTERVALS_TO_NEXT_ECHO: u32 = 64;

impl LowDelay {
    /// Whether the next packet should carry a timestamp. Returns `true` once in each measuring interval, and at both ends of a probe's train.
    pub(crate) fn wants_timestamp(&mut self, now: Instant) -> bool {
        let mark = Mark { at: now, bytes: self.sent };
        let due = self.delays.competition.prober.on_sent(mark) || self.is_due(self.stamped, mark);
        if due {
            self.stamped = mark;
            if !self.pacer.is_slow(now)
                && (self.delays.competition.wants_probes() || self.crowd.wants_probes)
                && let Some(until) = self.delays.competition.begin_probe(mark, self.pacer.rate())
            {
                self.pacer.slow_down(now, until);
            }
        }
        due
    }

    fn is_due(&self, last: Mark, next: Mark) -> bool {
        let bytes = next.bytes.saturating_sub(last.bytes);
        let interval = if bytes as f64 >= self.mtu { MEASURE_EVERY } else { MEASURE_QUIET };
        bytes >= IDLE_BYTES && next.at.duration_since(last.at) >= interval
    }

    /// The peer has echoed a timestamp.
    pub(crate) fn on_echo(&mut self, now: Instant, measured: Measured) {
        if std::mem::replace(&mut self.intervals_left, INTERVALS_TO_NEXT_ECHO) == 0 {
            self.forget_delays();
        }
        // Not `now`: an echo is passed on with the next acknowledgement, which a slow flow gets much later.
        if !self.standstill.delayed(measured.back, measured.sent.at, self.smoothed_rtt) {
            self.measured(now, measured);
        }
    }

    /// Takes the round trip for the delay if the peer echoes no timestamps.
    pub(super) fn measure_round_trip(&mut self, now: Instant, ack: Ack) {
        let sent = Mark { at: ack.newest, bytes: self.sent.saturating_sub(ack.in_flight) };
        if !self.is_due(self.counted, sent) {
            return;
        }
        if self.intervals_left == 1 {
            self.forget_delays();
        }
        (self.counted, self.intervals_left) = (sent, self.intervals_left.saturating_sub(1));
        if self.intervals_left == 0 {
            let micros = now.duration_since(sent.at).as_micros() as i64;
            self.measured(now, Measured { sent, micros, back: now });
        }
    }

    /// Round trips cannot be compared with the delays of timestamps.
    fn forget_delays(&mut self) {
        (self.delays, self.decrease) = (Delays::default(), None);
    }
}
