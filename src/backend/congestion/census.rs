//! Counts a node's congested connections in one direction, which shows whether they are a [crowd](super::crowd).

use std::time::{Duration, Instant};

/// So many congested connections are a crowd. Fewer keep the queue short without help.
const CROWD_CONNECTIONS: u32 = 4;

/// A connection counts in the period in which it is congested, and in the next one.
const PERIOD: Duration = Duration::from_secs(1);

/// What a connection with a backlog tells the census. Other connections say nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Report {
    /// It sees a queue, and asks whether there is a crowd.
    Queued,
    /// It is also slow, and neither jitter nor its own packets explain the queue. It counts.
    Congested,
}

/// The period in which one connection was last counted, so that no peer can count twice.
#[derive(Debug, Default)]
pub(crate) struct Counted(Option<Instant>);

#[derive(Debug, Default)]
pub(crate) struct Census {
    period_began: Option<Instant>,
    present: u32,
    previous: u32,
}

impl Census {
    /// Takes one connection's report. Returns whether there is a crowd.
    pub(crate) fn report(&mut self, now: Instant, report: Report, counted: &mut Counted) -> bool {
        let age = self.period_began.map_or(Duration::MAX, |began| now.duration_since(began));
        if age >= PERIOD {
            let previous = if age < 2 * PERIOD { self.present } else { 0 };
            *self = Self { period_began: Some(now), present: 0, previous };
        }
        if report == Report::Congested && counted.0 != self.period_began {
            (counted.0, self.present) = (self.period_began, self.present + 1);
        }
        self.present.max(self.previous) >= CROWD_CONNECTIONS
    }
}
