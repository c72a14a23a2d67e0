//! Decides which waiting call gets the next permit, and which are shed.
//!
//! Calls are served in order, so a burst succeeds whole if it fits its deadline. A call is shed when its turn comes with less time
//! left than such calls take. If that also happens to calls that joined later, the queue stands and is no burst. Then the newest
//! call goes first, and those that it keeps overtaking are shed early (adaptive LIFO).
//!
//! Callers that wait for each response, such as a pool of workers, come back at once when they are shed, and look like an overload.
//! So the shedding pauses now and then. If the queue does not grow meanwhile, it is served in order again.
//!
//! The estimate of how long calls take can be too high. So if no waiting call seems to have enough time, the queue lets one
//! call through to test the estimate. A call qualifies for this test if at least a quarter of its time limit is left. It
//! also qualifies if the time left is at least twice the duration of the quickest recent call, plus 50 ms.
//!
//! An overloaded queue sheds an overtaken call once that call has waited as long as recent calls took. The overload also
//! ends when the queue has been empty for that long.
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

/// The shedding pauses after so many times the patience. The pause lasts until so many calls were served, too.
const ROUNDS: u32 = 16;

/// The least share of calls that miss their deadline in an overloaded queue, as its reciprocal. Callers cancel for many reasons, so
/// it takes more of those.
#[derive(Clone, Copy)]
pub(super) enum Miss {
    Shed = 16,
    /// After it was sent. This also reveals a caller's own, shorter timeout.
    Cancelled = 4,
}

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
    /// The call that tests the estimate, while the others wait. By the estimate none of them fits.
    probe: Option<u64>,
    load: Load,
}

enum Load {
    Normal,
    /// A call has missed its deadline by waiting. Those from `first_later` on have joined afterwards. `missed`
    /// adds up each [`Miss`].
    Suspect {
        first_later: u64,
        served: u64,
        missed: u64,
    },
    Overloaded {
        last_served: Instant,
        phase: Phase,
        since: Instant,
    },
}

#[derive(Clone, Copy)]
enum Phase {
    Shedding,
    /// The calls that were shed last may still come back.
    Settling,
    Measuring {
        length: usize,
        served: u32,
    },
}

/// A moving average and mean deviation, as of round-trip times in RFC 6298.
struct Estimate {
    mean: Duration,
    deviation: Duration,
    least: Duration,
}

impl<W> Default for Queue<W> {
    fn default() -> Self {
        let (waiting, load) = (BTreeMap::new(), Load::Normal);
        Self { in_flight: 0, waiting, next_ticket: 0, service_time: None, probe: None, load }
    }
}

impl<W> Queue<W> {
    /// Since when the queue wants a permit.
    pub(super) fn ready_since(&self) -> Option<Instant> {
        self.oldest().filter(|_| self.probe.is_none())
    }

    fn oldest(&self) -> Option<Instant> {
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
            Load::Overloaded { last_served, .. } => last_served + self.patience() <= wait.since,
            _ => true,
        };
        if self.waiting.is_empty() && has_recovered {
            self.load = Load::Normal;
        }
        self.waiting.insert(ticket, (wait, waiter));
        (self.next_ticket, self.probe) = (ticket + 1, None);
        self.shed_overtaken(wait.since, shed);
    }

    /// A call in flight has ended. An idle queue forgets how long calls took, unless it is idle by chance during an overload.
    pub(super) fn release(&mut self, ticket: Option<u64>) {
        self.in_flight -= 1;
        self.probe.take_if(|probe| Some(*probe) == ticket);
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
            // Shedding helps only if a later call fits. Otherwise one call tries, because calls differ.
            let fits = self.fits(wait, now);
            if fits || (!self.newest_fits(now) && self.may_fit(wait, now)) {
                self.probe = (!fits).then_some(ticket);
                match &mut self.load {
                    Load::Normal => {}
                    Load::Suspect { served, .. } => *served += 1,
                    Load::Overloaded { last_served, phase, .. } => {
                        *last_served = now;
                        if let Phase::Measuring { served, .. } = phase {
                            *served += 1;
                        }
                    }
                }
                return Some((ticket, waiter));
            }
            shed.push(waiter);
            self.on_miss(Miss::Shed, ticket, now);
        }
    }

    fn newest_fits(&self, now: Instant) -> bool {
        self.waiting.last_key_value().is_some_and(|(_, (wait, _))| self.fits(*wait, now))
    }

    /// Whether a call has much of its time left, or enough for a quick call.
    fn may_fit(&self, Wait { since, deadline }: Wait, now: Instant) -> bool {
        let quick = self.service_time.as_ref().map_or(Duration::ZERO, |time| 2 * time.least);
        deadline.is_none_or(|deadline| {
            deadline - now >= (quick + MAX_MARGIN).min((deadline - since) / 4)
        })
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

    /// `ticket` is `None` if the call has not waited.
    pub(super) fn on_success(&mut self, ticket: Option<u64>, took: Duration, now: Instant) {
        let first = || Estimate { mean: took, deviation: Duration::ZERO, least: took };
        let Estimate { mean, deviation, least } = self.service_time.get_or_insert_with(first);
        if self.probe.is_some() && self.probe == ticket {
            (*mean, *deviation) = (took, Duration::ZERO);
        }
        *deviation = (*deviation * 3 + mean.abs_diff(took)) / 4;
        (*mean, *least) = ((*mean * 7 + took) / 8, took.min(*least));
        if self.probe.is_some() && self.newest_fits(now) {
            self.probe = None;
        }
    }

    /// A call that has waited got no response.
    pub(super) fn on_miss(&mut self, miss: Miss, ticket: u64, now: Instant) {
        let weight = miss as u64;
        self.load = match self.load {
            Load::Overloaded { .. } => return,
            Load::Suspect { first_later, served, missed } if ticket < first_later => {
                Load::Suspect { first_later, served, missed: missed + weight }
            }
            // One miss alone proves nothing.
            Load::Suspect { served, missed, .. } if missed > served.max(Miss::Shed as u64) => {
                Load::Overloaded { last_served: now, phase: Phase::Shedding, since: now }
            }
            _ => Load::Suspect { first_later: self.next_ticket, served: 0, missed: weight },
        };
    }

    /// How long nearly all calls take. Once calls miss their deadline, a permit is better spent on one with time to spare.
    fn needed(&self) -> Duration {
        let most = self
            .service_time
            .as_ref()
            .map_or(Duration::ZERO, |time| time.mean + 2 * time.deviation);
        if matches!(self.load, Load::Normal) { most } else { most + most / 8 }
    }

    /// In this time each permit comes free once. A call that has got none of them will not get one later.
    fn patience(&self) -> Duration {
        self.needed().max(MIN_PATIENCE)
    }

    fn advance_phase(&mut self, now: Instant) {
        let (patience, waiting) = (self.patience(), self.waiting.len());
        let Load::Overloaded { phase, since, .. } = &mut self.load else { return };
        let lasted = now - *since;
        *phase = match *phase {
            Phase::Shedding if lasted >= ROUNDS * patience => Phase::Settling,
            Phase::Settling if lasted >= patience => {
                Phase::Measuring { length: waiting, served: 0 }
            }
            Phase::Measuring { length, served: ROUNDS.. } if lasted >= patience => {
                if waiting <= length + 1 {
                    self.load = Load::Normal;
                    return;
                }
                Phase::Shedding
            }
            _ => return,
        };
        *since = now;
    }

    fn shed_overtaken(&mut self, now: Instant, shed: &mut Vec<W>) {
        self.advance_phase(now);
        while matches!(self.load, Load::Overloaded { phase: Phase::Shedding, .. })
            && self.waiting.len() > MIN_LENGTH
            && self.oldest().is_some_and(|since| since + self.patience() <= now)
        {
            shed.extend(self.waiting.pop_first().map(|(_, (_, waiter))| waiter));
        }
    }
}
