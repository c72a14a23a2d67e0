//! Keeps a flow from yielding to a competing one whose queue swings by itself, as BBR's does. Each swing looks like a rise.
//!
//! Whether decreases buy anything shows only in the mean delay. Beside a flow that keeps so many bytes queued, the ratio of rate to delay
//! (Kleinrock's *power*) is highest at half of the link. So decreases stop a little below the rate of the best recent period.

/// A period lasts for about one swing: so many seconds, or so many times the queue if that is longer.
const PERIOD: f64 = 0.3;
const QUEUES: f64 = 10.0;

/// The floor is this part of the best period's rate. All of it would only let the rate grow.
const FLOOR: f64 = 0.75;

/// What is left of that rate after each further period.
const FADES: f64 = 0.93;

/// A queue of this many times the best period's mean is no swing: the link has become slower.
const MAX_SWING: f64 = 2.5;

#[derive(Debug, Clone, Default)]
pub(super) struct Floor {
    /// The sums of the present period.
    seconds: f64,
    bytes: f64,
    queue: f64,
    best: Option<Period>,
}

/// The means of a period.
#[derive(Debug, Clone, Copy)]
struct Period {
    rate: f64,
    queue: f64,
}

impl Period {
    fn power(self) -> f64 {
        self.rate / self.queue
    }
}

impl Floor {
    /// In `seconds` the flow has sent `bytes`, the last of which have waited in this `queue`.
    pub(super) fn add(&mut self, seconds: f64, bytes: f64, queue: f64) {
        self.seconds += seconds;
        self.bytes += bytes;
        self.queue += queue * seconds;
        if self.seconds >= PERIOD.max(QUEUES * queue) {
            let Self { seconds, bytes, queue, best } = std::mem::take(self);
            let period = Period { rate: bytes / seconds, queue: queue / seconds };
            let best = best.map(|best| Period { rate: FADES * best.rate, ..best });
            self.best = best.filter(|best| best.power() > period.power()).or(Some(period));
        }
    }

    /// The least rate behind this `queue`.
    pub(super) fn rate(&self, queue: f64) -> f64 {
        let best = self.best.filter(|best| queue < MAX_SWING * best.queue);
        best.map_or(0.0, |best| FLOOR * best.rate)
    }
}
