//! The failure detector: notices when the peer's QUIC stack stops acknowledging packets.
//!
//! A backlog or a blocked handler does not delay those acknowledgements, and QUIC itself probes a silent path.

use std::time::{Duration, Instant};

use crate::link::Echo;

/// How often to look while packets are in flight.
pub(super) const INTERVAL: Duration = Duration::from_millis(125);

/// A busy host may be silent for less than this.
const MIN_SILENCE: Duration = Duration::from_millis(500);

/// Within so many probe timeouts QUIC has probed three times, and had the time for a response (RFC 9002, section 6.2).
const PROBE_TIMEOUTS: u32 = 8;

/// One for each connection.
#[derive(Debug, Default)]
pub(super) struct Detector {
    last: Echo,
    /// How much had been sent when the peer last acknowledged something.
    acked_to: u64,
    /// When an unacknowledged packet was last seen, and the silence up to then.
    silence: Option<(Instant, Duration)>,
    busy: bool,
    silent: bool,
}

impl Detector {
    /// Takes the connection's present counts. Returns the length of the silence if the peer counts as unreachable.
    pub(super) fn note(&mut self, now: Instant, echo: Echo) -> Option<Duration> {
        let last = std::mem::replace(&mut self.last, echo);
        if echo.acked != last.acked {
            (self.acked_to, self.silence, self.silent) = (echo.ack_eliciting, None, false);
        } else if echo.ack_eliciting != self.acked_to {
            // If this node has stalled, the acknowledgements may wait in its socket. So a long gap counts as a usual one.
            let grown = |(at, silence): (Instant, Duration)| {
                silence + now.saturating_duration_since(at).min(INTERVAL)
            };
            let silence = self.silence.map_or(Duration::ZERO, grown);
            self.silence = Some((now, silence));
            self.silent |= silence >= MIN_SILENCE.max(PROBE_TIMEOUTS * echo.probe_timeout);
        }
        self.busy =
            !self.silent && (echo.ack_eliciting != last.ack_eliciting || self.silence.is_some());
        self.silence.filter(|_| self.silent).map(|(_, silence)| silence)
    }

    /// Whether to look again after [`INTERVAL`].
    pub(super) fn is_busy(&self) -> bool {
        self.busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends something in each step, and gets no acknowledgement. Returns the number of the first step with an alarm.
    fn first_alarm(step: Duration, probe_timeout: Duration) -> u32 {
        let (begin, mut detector) = (Instant::now(), Detector::default());
        let echo =
            |n: u32| Echo { ack_eliciting: 1 + u64::from(n), probe_timeout, ..Echo::default() };
        (0..).find(|&n| detector.note(begin + step * n, echo(n)).is_some()).unwrap()
    }

    #[test]
    fn the_limit_follows_the_path() {
        assert_eq!(first_alarm(INTERVAL, Duration::from_millis(6)), 4);
        assert_eq!(first_alarm(INTERVAL, Duration::from_millis(250)), 16);
    }

    #[test]
    fn this_node_s_own_stalls_do_not_count() {
        assert_eq!(first_alarm(Duration::from_secs(60), Duration::from_millis(6)), 4);
    }

    #[test]
    fn an_idle_connection_raises_no_alarm_and_an_acknowledgement_ends_one() {
        let (begin, mut detector) = (Instant::now(), Detector::default());
        let mut note = |steps: std::ops::Range<u32>, ack_eliciting, acked| {
            let echo = Echo { ack_eliciting, acked, ..Echo::default() };
            steps.map(|n| detector.note(begin + INTERVAL * n, echo)).last().unwrap()
        };
        assert_eq!(note(0..100, 5, 5), None);
        assert_eq!(note(100..109, 6, 5), Some(Duration::from_secs(1)));
        assert_eq!(note(109..110, 9, 6), None);
    }
}
