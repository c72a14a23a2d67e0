//! How long the calls of one name take, by the time limit that their callers have set.

use std::time::Duration;

/// The least share of calls that miss their deadline in an overloaded queue, as its reciprocal. Callers cancel for many reasons, so
/// it takes more of those.
#[derive(Clone, Copy)]
pub(super) enum Miss {
    Shed = 16,
    /// After it was sent. This also reveals a caller's own, shorter timeout.
    Cancelled = 4,
}

/// A moving average and mean deviation, as of round-trip times in RFC 6298.
pub(super) struct Estimate {
    mean: Duration,
    deviation: Duration,
    pub(super) least: Duration,
}

/// One estimate for each range of time limits that has had a success.
#[derive(Default)]
pub(super) struct Estimates(Vec<(u32, Estimate)>);

/// Each range ends at four times its beginning.
pub(crate) fn range_of(budget: Duration) -> u32 {
    budget.as_millis().max(1).ilog2() / 2
}

impl Estimate {
    /// How long nearly all calls take.
    pub(super) fn most(&self) -> Duration {
        self.mean + 2 * self.deviation
    }

    /// Whether calls have become far slower than they can be, and now need most of `limit`.
    pub(super) fn has_grown_to(&self, limit: Duration) -> bool {
        self.mean > 2 * self.least && (limit * 3 / 4..limit * 5 / 4).contains(&self.mean)
    }

    pub(super) fn restart(&mut self, took: Duration) {
        (self.mean, self.deviation) = (took, Duration::ZERO);
    }

    pub(super) fn add(&mut self, took: Duration) {
        self.deviation = (self.deviation * 3 + self.mean.abs_diff(took)) / 4;
        (self.mean, self.least) = ((self.mean * 7 + took) / 8, took.min(self.least));
    }
}

impl Estimates {
    pub(super) fn get(&self, budget: Duration) -> Option<&Estimate> {
        self.0.iter().find(|(range, _)| *range == range_of(budget)).map(|(_, estimate)| estimate)
    }

    pub(super) fn nearest(&self, budget: Duration) -> Option<&Estimate> {
        let nearest = self.0.iter().min_by_key(|(range, _)| range.abs_diff(range_of(budget)));
        nearest.map(|(_, estimate)| estimate)
    }

    /// How long nearly all of the slowest calls take.
    pub(super) fn longest(&self) -> Duration {
        self.0.iter().map(|(_, estimate)| estimate.most()).max().unwrap_or_default()
    }

    /// A new estimate begins with `took`.
    pub(super) fn get_or_insert(&mut self, budget: Duration, took: Duration) -> &mut Estimate {
        let own = range_of(budget);
        let index = self.0.iter().position(|(range, _)| *range == own).unwrap_or_else(|| {
            self.0.push((own, Estimate { mean: took, deviation: Duration::ZERO, least: took }));
            self.0.len() - 1
        });
        &mut self.0[index].1
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
