//! Caps the bytes in flight at what a CPU can work off in a short time.
//!
//! On a LAN the receiver's CPU is the bottleneck, and gossip waits behind the packets that are queued for it. Its speed varies
//! too quickly for a rate to follow, so only the window keeps that queue short.

use std::time::{Duration, Instant};

/// The cap is the bandwidth-delay product of 8 Gbit/s at the base RTT.
const FASTEST: f64 = 1_024_000_000.0;
/// A shorter RTT counts as this one, because packets are sent and received in batches.
const SHORTEST_RTT: f64 = 0.00025;

/// Below this multiple of the base RTT, the cap still allows 1 Gbit/s. Such an RTT may come from the flow's own packets. If
/// it raised the base, a larger cap would raise the RTT again.
const OWN_QUEUE: f64 = 8.0;
/// If all RTTs are longer than that for so long, the route has changed or another flow fills the buffer.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(super) struct Cap {
    base_rtt: f64,
    /// When the last RTT ended that agrees with the base.
    confirmed: Instant,
}

impl Cap {
    pub(super) fn new(now: Instant) -> Self {
        Self { base_rtt: f64::INFINITY, confirmed: now }
    }

    pub(super) fn bytes(&self) -> f64 {
        FASTEST * self.base_rtt
    }

    /// Returns the earlier cap if this RTT has raised it.
    pub(super) fn note_rtt(&mut self, now: Instant, rtt: f64) -> Option<f64> {
        if rtt < OWN_QUEUE * self.base_rtt {
            (self.base_rtt, self.confirmed) = (self.base_rtt.min(rtt).max(SHORTEST_RTT), now);
            return None;
        }
        (now >= self.confirmed + PATIENCE).then(|| {
            let earlier = self.bytes();
            (self.base_rtt, self.confirmed) = (rtt, now);
            earlier
        })
    }
}
