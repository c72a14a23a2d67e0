//! A packet's position in the flow, and how long it took to the peer.

use std::time::Instant;

/// A packet's position in the flow: when it was sent, and how many bytes were sent before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) at: Instant,
    pub(crate) bytes: u64,
}

impl Mark {
    pub(super) fn seconds_since(self, earlier: Self) -> f64 {
        self.at.duration_since(earlier.at).as_secs_f64()
    }

    pub(super) fn bytes_since(self, earlier: Self) -> f64 {
        self.bytes.saturating_sub(earlier.bytes) as f64
    }
}

/// The peer's echo of a timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Measured {
    pub(crate) sent: Mark,
    /// The peer's clock when the timestamp arrived, minus this node's when it left. The peer may say anything.
    pub(crate) micros: i64,
    /// When the echo came.
    pub(crate) back: Instant,
}

/// How long one packet took. Only differences between delays have a meaning.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) sent: Mark,
    pub(super) delay: f64,
}

impl Sample {
    pub(super) fn arrived_after(self, earlier: Self) -> f64 {
        (self.sent.seconds_since(earlier.sent) + self.delay - earlier.delay).max(0.0)
    }
}
