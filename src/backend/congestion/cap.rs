//! Caps the bytes in flight on a LAN.
//!
//! There the receiver's CPU is the bottleneck, and gossip waits behind the packets that are queued for it. Its speed varies
//! too quickly for a rate to follow, so only the window keeps that queue short.
//!
//! A LAN is a path with an RTT below 1.5 ms. The cap allows 8 Gbit/s at the path's lowest RTT, and more if that is below 0.25 ms.
//! So if the RTT rises permanently, the cap can hold a connection at as little as 1 Gbit/s. If the route becomes much longer, the cap
//! slows the connection for a second and is then removed.

use std::time::{Duration, Instant};

use super::thresholds::TOLERANCE;

/// The cap is the bandwidth-delay product of 8 Gbit/s at the least RTT.
const FASTEST: f64 = 1_024_000_000.0;
/// A shorter RTT counts as this one, because packets are sent and received in batches.
const SHORTEST_RTT: f64 = 0.00025;

/// An RTT is long if the cap then allows no more than this: 1 Gbit/s. A shorter one may come from the flow's own packets.
const SLOWEST: f64 = FASTEST / 8.0;

/// The cap is lifted when long RTTs have outweighed the others by this time: the route has changed, or another flow fills
/// the buffer. It returns when the others have made up for that.
const PATIENCE: Duration = Duration::from_secs(1);
/// One RTT counts for the time since the last one, but at most for this, because a process may have stood still.
const MAX_WEIGHT: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub(super) struct Cap {
    /// Infinite unless an RTT was shorter than the tolerated queue.
    bytes: f64,
    lifted: bool,
    /// For how much longer RTTs were long than short, up to [`PATIENCE`].
    long_for: Duration,
    last_ack: Instant,
}

impl Cap {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: f64::INFINITY, lifted: false, long_for: Duration::ZERO, last_ack: now }
    }

    pub(super) fn bytes(&self) -> f64 {
        if self.lifted { f64::INFINITY } else { self.bytes }
    }

    /// An acknowledgement has come after `rtt`, with `flight` bytes in flight. Returns the cap if that has lifted it.
    pub(super) fn acked(&mut self, now: Instant, rtt: f64, flight: f64) -> Option<f64> {
        let weight = now.duration_since(std::mem::replace(&mut self.last_ack, now)).min(MAX_WEIGHT);
        if rtt < TOLERANCE {
            self.bytes = self.bytes.min(FASTEST * rtt.max(SHORTEST_RTT));
        }
        if rtt < self.bytes / SLOWEST {
            self.long_for = self.long_for.saturating_sub(weight);
        // With less in flight the cap does no harm, and the peer may have delayed its acknowledgement.
        } else if flight >= self.bytes / 2.0 {
            self.long_for = PATIENCE.min(self.long_for + weight);
        }
        let lifts = !self.lifted && self.long_for == PATIENCE;
        self.lifted = lifts || self.lifted && !self.long_for.is_zero();
        lifts.then_some(self.bytes)
    }
}
