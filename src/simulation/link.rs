//! [`Link`]: the published settings of a pipe.

use std::time::Duration;

use super::pipe::{Jitter, Pipe};

const MAX_DELAY: Duration = Duration::from_hours(1);
const MTU: u64 = 1500;

/// What the network does to the packets from one node to another. Its MTU is 1500 bytes, and it keeps packets in order.
///
/// ```
/// use std::time::Duration;
/// use cluster_quic::simulation::Link;
///
/// // 10 Mbit/s, an RTT of 40 ms, and 1 % loss.
/// let wan = Link::new().rate(1_250_000).delay(Duration::from_millis(20)).loss(0.01);
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use]
pub struct Link {
    delay: Duration,
    jitter: Duration,
    rate: Option<u64>,
    queue: u64,
    loss: f64,
}

impl Default for Link {
    fn default() -> Self {
        Self::new()
    }
}

impl Link {
    /// A link with a delay of 1 ms, no rate limit and no loss.
    pub fn new() -> Self {
        let delay = Duration::from_millis(1);
        Self { delay, jitter: Duration::ZERO, rate: None, queue: 4 << 20, loss: 0.0 }
    }

    /// The one-way delay: half of the RTT. tokio's timers round each arrival up to a whole millisecond.
    ///
    /// # Panics
    /// If it is longer than an hour.
    #[track_caller]
    #[doc(alias = "latency")]
    pub fn delay(self, delay: Duration) -> Self {
        assert!(delay <= MAX_DELAY, "`delay` must be at most an hour, but is {delay:?}");
        Self { delay, ..self }
    }

    /// Adds a uniformly random delay of up to `jitter` to each packet. Those behind it wait for it.
    ///
    /// # Panics
    /// If it is longer than an hour.
    #[track_caller]
    pub fn jitter(self, jitter: Duration) -> Self {
        assert!(jitter <= MAX_DELAY, "`jitter` must be at most an hour, but is {jitter:?}");
        Self { jitter, ..self }
    }

    /// Limits the rate, in bytes per second, including IP and UDP headers.
    ///
    /// # Panics
    /// If it is 0. Use [`partition`](super::Simulation::partition) for that.
    #[track_caller]
    #[doc(alias = "bandwidth")]
    pub fn rate(self, bytes_per_second: u64) -> Self {
        assert!(bytes_per_second > 0, "`rate` must be at least 1 byte per second");
        Self { rate: Some(bytes_per_second), ..self }
    }

    /// How many bytes may wait for the [`rate`](Self::rate). Further packets are dropped. Default: 4 MiB.
    ///
    /// # Panics
    /// If it is less than one packet, 1500 bytes.
    #[track_caller]
    #[doc(alias = "buffer")]
    pub fn queue(self, bytes: u64) -> Self {
        assert!(bytes >= MTU, "`queue` must be at least {MTU} bytes, but is {bytes}");
        Self { queue: bytes, ..self }
    }

    /// The probability that a packet is lost, independently of all others.
    ///
    /// # Panics
    /// If it is not between 0 and 1.
    #[track_caller]
    pub fn loss(self, probability: f64) -> Self {
        assert!((0.0..=1.0).contains(&probability), "`loss` must be 0 to 1, but is {probability}");
        Self { loss: probability, ..self }
    }

    pub(super) fn apply(&self, pipe: &mut Pipe) {
        pipe.delay = self.delay;
        // Even without jitter: only then does a pipe keep the order when its delay shrinks.
        pipe.jitter = Jitter::Uniform(self.jitter);
        pipe.rate = self.rate.map(|rate| rate as f64);
        pipe.queue = self.queue;
        pipe.loss = self.loss;
    }
}
