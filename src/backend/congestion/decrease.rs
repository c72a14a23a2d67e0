//! After the delay has risen: finds out how much the link carries, and how long the queue has become.

use super::delay::{OTHERS_TOLERANCE, Rise};
use super::measurement::{Mark, Sample};
use super::thresholds::FLAT;

/// A decrease goes at least this far below what arrives, so that the queue empties and other flows can grow.
const LEAST_DECREASE: f64 = 0.04;
/// A decrease goes this far below it if the queue of other flows is all of the round trip. Cubic decreases by about as much.
const MOST_DECREASE: f64 = 0.3;

/// One decrease leaves at least this part of the rate, because a link that has stopped may come back at once.
const LEAST_KEPT: f64 = 0.1;
/// The same beside a competing flow. A round trip is long there, so the arrivals show a rate of long ago.
const LEAST_KEPT_CONTESTED: f64 = 0.4;
/// Neither holds if packets have kept arriving more slowly for so long: the link has not stopped.
const STEADY: f64 = 1.0;

/// The startup ends if the delay grows by this many seconds in a second. A slower rise is another flow's.
const STEEP: f64 = 0.15;

/// One decrease empties a queue of at most this length. The rest of a longer one is likely to be a competing flow's.
const LONGEST_QUEUE: f64 = 0.2;

/// A decrease lasts for a round trip. The packets that arrive meanwhile were sent before it, and have waited in the queue. So they
/// arrive as fast as the link carries them.
#[derive(Debug, Clone)]
pub(super) struct Decrease {
    rise: Rise,
    rate_before: f64,
    /// By which part the new rate is below what arrives.
    depth: f64,
    /// The newest sample, and the newest that has waited in the queue.
    newest: Sample,
    queued: Sample,
    /// Between two arrivals.
    longest_gap: f64,
    /// The longest delay.
    pub(super) peak: f64,
}

impl Decrease {
    pub(super) fn new(rise: Rise, rate_before: f64, rtt: f64, least_rtt: f64) -> Self {
        let (first, last) = (rise.first.sent, rise.last.sent);
        let sending = last.bytes_since(first) / last.seconds_since(first);
        let rate_before = if rise.held { rate_before.min(sending) } else { rate_before };
        // The stalls of a busy host are no part of the path.
        let longest = least_rtt + (1.0 + OTHERS_TOLERANCE) * rise.others;
        let rtt = if rise.contested { rtt.min(longest) } else { rtt };
        // `max` also replaces the result of 0 / 0, in a simulation whose round trip takes no time.
        let depth = LEAST_DECREASE.max(MOST_DECREASE * rise.others / rtt.max(rise.others));
        Self {
            rise,
            rate_before,
            depth,
            newest: rise.last,
            queued: rise.last,
            longest_gap: rise.last.arrived_after(rise.first),
            peak: rise.last.delay,
        }
    }

    /// Adds a sample that was sent before the decrease.
    pub(super) fn add(&mut self, sample: Sample) {
        self.longest_gap = self.longest_gap.max(sample.arrived_after(self.newest));
        (self.newest, self.peak) = (sample, self.peak.max(sample.delay));
        if sample.delay > self.rise.base + self.rise.tolerance {
            self.queued = sample;
        }
    }

    /// The rate at which this flow's packets have arrived. Not a number if there is only one sample.
    pub(super) fn delivery_rate(&self) -> f64 {
        let first = self.rise.first;
        // Jitter may explain a part of the delay's growth.
        let jitter = self.delay_increase().min(self.rise.jitter / 2.0);
        self.queued.sent.bytes_since(first.sent) / (self.queued.arrived_after(first) - jitter)
    }

    /// The same, within the limits of one decrease.
    pub(super) fn arriving(&self) -> f64 {
        let (first, last) = (self.rise.first.sent, self.queued.sent);
        // Behind a long queue the window keeps a flow far below its pacer's rate.
        let sending = (last.bytes_since(first) / last.seconds_since(first)).min(self.rate_before);
        let least = match self.rise.contested {
            _ if self.shows_slower_link() => 0.0,
            true => LEAST_KEPT_CONTESTED * sending,
            false => LEAST_KEPT * self.rate_before,
        };
        self.delivery_rate().min(self.rate_before).max(least)
    }

    /// Whether the link has lost most of its capacity, for good.
    pub(super) fn shows_slower_link(&self) -> bool {
        let arriving_for = self.queued.arrived_after(self.rise.first) - self.longest_gap;
        let rate = self.delivery_rate();
        arriving_for > STEADY && rate > 0.0 && rate < LEAST_KEPT * self.rate_before
    }

    /// The rate at which to send.
    pub(super) fn rate(&self) -> f64 {
        self.arriving() * (1.0 - self.depth)
    }

    /// The first step of growth after a deep decrease, which is large because the link may soon be as fast as before. Negative after
    /// a usual decrease.
    pub(super) fn recovery_step(&self) -> f64 {
        let lost = 1.0 - self.arriving() / self.rate_before;
        self.arriving() * (lost - 2.0 * LEAST_DECREASE) / 10.0
    }

    /// How long a packet will wait in this flow's queue if it leaves at `next`.
    pub(super) fn queue(&self, next: Mark) -> f64 {
        let Sample { sent, delay } = self.newest;
        // A delay that jumps and then stays is no queue, but a longer route.
        let jump =
            (self.rise.first.delay - self.rise.base - self.rise.tolerance - self.delay_increase())
                .max(0.0);
        let jump = if self.rise.sudden { jump } else { 0.0 };
        // `max` replaces the result of 0 / 0, if only probes were sent.
        let added = (next.bytes_since(sent) / self.arriving()).max(0.0) - next.seconds_since(sent);
        (delay - self.rise.target - jump + added).clamp(0.0, LONGEST_QUEUE)
    }

    /// Whether the flow has sent too much. If not, it goes on at the rate that arrives, and keeps the size of its steps.
    pub(super) fn was_needed(&self, startup: bool) -> bool {
        match startup {
            _ if self.rise.overflowed || self.rise.contested || self.rise.held => true,
            true => self.delay_increase() > STEEP * self.queued.arrived_after(self.rise.first),
            false => !self.rise.sudden || self.delay_increase() > FLAT,
        }
    }

    /// By how much the delay has grown since it was first too long.
    fn delay_increase(&self) -> f64 {
        (self.queued.delay - self.rise.first.delay).max(0.0)
    }
}
