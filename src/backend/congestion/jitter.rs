//! Measures the delay that a link adds by itself.
//!
//! A queue lets packets out at the link's rate, which is about the rate at which they are sent. Wi-Fi, a mobile network or a
//! busy virtual machine does something else: nothing arrives for a moment, and then a bunch of packets at once.
//!
//! The longer the bunches, the more delay the controller tolerates, and the longer it waits before it lowers the rate.
//!
//! A standing queue of several flows causes bunches too, which look like jitter. While such a queue exists on a path that
//! has had an RTT below 8 ms, bunches do not raise the tolerated delay. On longer paths they still do, because such paths
//! often include a radio link, whose jitter can look like a queue.

/// Packets arrive in a bunch if they arrive so many times faster than they were sent.
const BUNCHED: f64 = 1.3;

/// A gap is forgotten within about this time, and the jitter with it.
const GAP_MEMORY: f64 = 4.0;

/// Behind a standing queue, jitter is forgotten within about this time.
const QUEUE_MEMORY: f64 = 0.05;

/// The most jitter that counts, so that the tolerated queue has a limit.
const MOST_JITTER: f64 = 0.25;

#[derive(Debug, Clone, Default)]
pub(super) struct Jitter {
    /// The longest recent gap in the arrivals that was no gap in the sending.
    gap: f64,
    /// For how long the packets of the present bunch were held up.
    bunch: f64,
    /// The longest recent bunch.
    pub(super) size: f64,
}

impl Jitter {
    /// Two packets left `passed` seconds apart, and arrived `arriving` seconds apart. The flow spent `sending` seconds of
    /// that time on packets between them. The second packet has waited in a queue of `queue` seconds.
    pub(super) fn add(&mut self, passed: f64, sending: f64, arriving: f64, queue: f64) {
        self.gap = (arriving - passed).max(self.gap * (-passed / GAP_MEMORY).exp());
        // A bunch without a gap before it is no jitter: another flow has left the queue. A gap can span two samples.
        let most = MOST_JITTER.min(2.0 * self.gap);
        let bunched = sending > BUNCHED * arriving;
        self.bunch = if bunched { (self.bunch + sending - arriving).min(most) } else { 0.0 };
        // A bunch that leaves a long queue behind is no jitter either: other flows have lowered their rates.
        self.size = self.size.max(self.bunch - queue / 2.0).min(most);
    }

    /// A queue has stood for `passed` seconds, so other flows may have caused the bunches.
    /// Tolerating those would lengthen the queue, which makes longer bunches.
    pub(super) fn fade(&mut self, passed: f64) {
        self.size *= (-passed / QUEUE_MEMORY).exp();
    }
}
