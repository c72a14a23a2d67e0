//! Decides which waiting call gets the next permit, and which are shed.
//!
//! Calls are served in order, so a burst succeeds whole if it fits its deadline. A call is shed when its turn comes with less time
//! left than such calls take. If that also happens to calls that joined later, the queue stands and is no burst. Then the newest
//! call goes first, and those that it keeps overtaking are shed early (adaptive LIFO).
//!
//! Time is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// An overloaded queue keeps a call for at least so long.
const MIN_PATIENCE: Duration = Duration::from_millis(100);

/// An overloaded queue keeps so many calls however old they are, or a few permits would idle between arrivals.
const MIN_LENGTH: usize = 8;

/// The most time that a call needs beyond the estimate, for scheduling delays.
const MAX_MARGIN: Duration = Duration::from_millis(50);

/// A queue is not overloaded if fewer than one in so many calls miss their deadline.
const RARE: u64 = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    pub(super) since: Instant,
    /// A request without one is never shed.
    pub(super) deadline: Option<Instant>,
}

/// The calls of one name. Waiters are known by their ticket, a number that counts up.
pub(super) struct Queue<W> {
    pub(super) in_flight: u32,
    waiting: BTreeMap<u64, (Wait, W)>,
    next_ticket: u64,
    service_time: Option<Estimate>,
    load: Load,
}

enum Load {
    Normal,
    /// A call has missed its deadline by waiting. Those from `first_later` on have joined afterwards.
    Suspect {
        first_later: u64,
        served: u64,
        missed: u64,
    },
    Overloaded {
        last_served: Instant,
    },
}

/// A moving average and mean deviation, as of round-trip times in RFC 6298.
struct Estimate {
    mean: Duration,
    deviation: Duration,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        let (waiting, load) = (BTreeMap::new(), Load::Normal);
        Self { in_flight: 0, waiting, next_ticket: 0, service_time: None, load }
    }
}

impl<W> Queue<W> {
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.waiting.first_key_value().map(|(_, (wait, _))| wait.since)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight == 0 && self.waiting.is_empty()
    }

    fn is_overloaded(&self) -> bool {
        matches!(self.load, Load::Overloaded { .. })
    }

    /// `ticket` must be greater than all before it.
    pub(super) fn push(&mut self, ticket: u64, wait: Wait, waiter: W, shed: &mut Vec<W>) {
        let has_recovered = match self.load {
            Load::Overloaded { last_served } => last_served + self.patience() <= wait.since,
            _ => true,
        };
        if self.waiting.is_empty() && has_recovered {
            self.load = Load::Normal;
        }
        self.waiting.insert(ticket, (wait, waiter));
        self.next_ticket = ticket + 1;
        self.shed_overtaken(wait.since, shed);
    }

    /// A call in flight has ended. An idle queue forgets how long calls took, unless it is idle by chance during an overload.
    pub(super) fn release(&mut self) {
        self.in_flight -= 1;
        if self.is_idle() && !self.is_overloaded() {
            self.service_time = None;
        }
    }

    pub(super) fn remove(&mut self, ticket: u64) -> Option<W> {
        self.waiting.remove(&ticket).map(|(_, waiter)| waiter)
    }

    /// Returns the waiter that gets a free permit, with its ticket.
    pub(super) fn pop(&mut self, now: Instant, shed: &mut Vec<W>) -> Option<(u64, W)> {
        self.shed_overtaken(now, shed);
        loop {
            let (ticket, (wait, waiter)) = match self.load {
                Load::Overloaded { .. } => self.waiting.pop_last()?,
                _ => self.waiting.pop_first()?,
            };
            if self.fits(wait, now) {
                match &mut self.load {
                    Load::Normal => {}
                    Load::Suspect { served, .. } => *served += 1,
                    Load::Overloaded { last_served } => *last_served = now,
                }
                return Some((ticket, waiter));
            }
            shed.push(waiter);
            self.on_miss(ticket, now);
        }
    }

    /// Whether a call that starts now can finish by its deadline. One that has hardly waited may always try, which also corrects
    /// an estimate that is too high.
    pub(super) fn fits(&self, Wait { since, deadline }: Wait, now: Instant) -> bool {
        deadline.is_none_or(|deadline| {
            let budget = deadline - since;
            let needed = self.needed() + (budget / 16).min(MAX_MARGIN);
            deadline - now >= needed.min(budget - budget / 8)
        })
    }

    pub(super) fn on_success(&mut self, took: Duration) {
        let first = Estimate { mean: took, deviation: Duration::ZERO };
        let Estimate { mean, deviation } = self.service_time.get_or_insert(first);
        *deviation = (*deviation * 3 + mean.abs_diff(took)) / 4;
        *mean = (*mean * 7 + took) / 8;
    }

    /// A call that has waited was shed, or was cancelled in flight. The latter also reveals a caller's own, shorter timeout.
    pub(super) fn on_miss(&mut self, ticket: u64, now: Instant) {
        self.load = match self.load {
            Load::Overloaded { .. } => return,
            Load::Suspect { first_later, served, missed } if ticket < first_later => {
                Load::Suspect { first_later, served, missed: missed + 1 }
            }
            Load::Suspect { served, missed, .. } if missed * RARE >= served.max(RARE + 1) => {
                Load::Overloaded { last_served: now }
            }
            _ => Load::Suspect { first_later: self.next_ticket, served: 0, missed: 1 },
        };
    }

    /// How long nearly all calls take.
    fn needed(&self) -> Duration {
        let most = |Estimate { mean, deviation }: &Estimate| (*mean + *deviation * 2) * 9 / 8;
        self.service_time.as_ref().map_or(Duration::ZERO, most)
    }

    /// In this time each permit comes free once. A call that has got none of them will not get one later.
    fn patience(&self) -> Duration {
        self.needed().max(MIN_PATIENCE)
    }

    fn shed_overtaken(&mut self, now: Instant, shed: &mut Vec<W>) {
        while self.is_overloaded()
            && self.waiting.len() > MIN_LENGTH
            && self.oldest().is_some_and(|since| since + self.patience() <= now)
        {
            shed.extend(self.waiting.pop_first().map(|(_, (_, waiter))| waiter));
        }
    }
}
