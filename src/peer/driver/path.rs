//! Watches whether packets pass in both directions of a connection.
//!
//! If only the peer's packets arrive, QUIC's idle timeout does not notice it until the peer times out as well.

use std::time::{Duration, Instant};

use crate::link::Echo;

/// One for each connection.
#[derive(Debug, Default)]
pub(super) struct Path {
    /// The connection's counts at the last call of `note`.
    last: Echo,
    /// How many packets had been sent when the peer last acknowledged one.
    acked_to: u64,
    /// When the peer last showed that it receives our packets.
    pub(super) alive: Option<Instant>,
    /// Since when packets arrive that acknowledge nothing.
    deaf: Option<Instant>,
}

impl Path {
    /// Takes the connection's present counts. Returns for how long the peer's packets have acknowledged nothing.
    pub(super) fn note(&mut self, now: Instant, echo: Echo) -> Duration {
        let heard = echo.heard != self.last.heard;
        let acked = echo.acked != self.last.acked;
        self.last = echo;
        if acked {
            self.acked_to = echo.ack_eliciting;
        }
        let all_acked = echo.ack_eliciting == self.acked_to;
        if acked || all_acked {
            self.deaf = None;
        } else if heard {
            self.deaf.get_or_insert(now);
        }
        // A peer that acknowledges nothing may not be receiving us, so hearing it proves nothing. It does prove
        // that the peer is alive if the peer has acknowledged all we sent.
        let alive = acked || (heard && all_acked);
        // The in-process backend counts nothing. Its connections always break in both directions at once.
        if alive || echo == Echo::default() {
            self.alive = Some(now);
        }
        self.deaf.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_peer_is_deaf_while_its_packets_acknowledge_nothing() {
        let begin = Instant::now();
        let mut path = Path::default();
        let mut note = |second: u32, ack_eliciting, acked, heard| {
            path.note(
                begin + SECOND * second,
                Echo { ack_eliciting, acked, heard, ..Echo::default() },
            )
        };
        assert_eq!(note(0, 5, 5, 5), Duration::ZERO);
        // The peer has nothing to acknowledge.
        assert_eq!(note(3, 5, 5, 9), Duration::ZERO);
        // No packet arrives at all. The idle timeout handles that.
        assert_eq!(note(4, 6, 5, 9), Duration::ZERO);
        assert_eq!(note(9, 7, 5, 9), Duration::ZERO);
        // Packets arrive, but acknowledge nothing.
        assert_eq!(note(10, 8, 5, 10), Duration::ZERO);
        assert_eq!(note(12, 8, 5, 10), SECOND * 2);
        assert_eq!(note(15, 9, 5, 12), SECOND * 5);
        assert_eq!(note(16, 9, 6, 13), Duration::ZERO);
        assert_eq!(note(17, 9, 6, 14), Duration::ZERO);
    }
}
