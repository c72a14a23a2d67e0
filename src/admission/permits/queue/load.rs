//! Decides whether a queue is overloaded, or only has a burst.
//!
//! A missed deadline makes the queue suspect. It is overloaded if calls that joined later miss theirs too, or wait long while the queue
//! does not shrink.
//!
//! Callers that wait for each response, such as a pool of workers, come back at once when they are shed, and look like an overload.
//! So the shedding pauses now and then. If the queue does not grow meanwhile, the overload has ended. It also ends when the queue has
//! been empty for its *patience*, which is as long as recent calls took.

use std::time::Duration;

use tokio::time::Instant;

use super::Wait;
use crate::admission::permits::estimates::Miss;

/// The shedding pauses after so many times the patience. The pause lasts until so many calls were served, too.
pub(super) const ROUNDS: u32 = 16;

/// Among calls with a priority it pauses at most so often, because their callees disagree around a pause.
const RANKED_SHEDDING: Duration = Duration::from_secs(5);

pub(super) enum Load {
    Normal,
    /// A call has missed its deadline by waiting. Those from `first_later` on have joined afterwards. `missed`
    /// adds up each [`Miss`]. `length` is that of the queue at the first miss.
    Suspect {
        first_later: u64,
        length: usize,
        served: u64,
        missed: u64,
    },
    Overloaded {
        last_served: Instant,
        phase: Phase,
        since: Instant,
        /// The longest budget of a call that has missed its deadline.
        missed_budget: Duration,
    },
}

#[derive(Clone, Copy)]
pub(super) enum Phase {
    Shedding,
    /// The calls that were shed last may still come back.
    Settling,
    Measuring {
        arrived: u32,
        served: u32,
    },
}

impl Load {
    /// `late` is the call that has shown it.
    pub(super) fn overloaded(late: Wait, now: Instant) -> Self {
        let (phase, missed_budget) = (Phase::Shedding, late.budget());
        Self::Overloaded { last_served: now, phase, since: now, missed_budget }
    }

    /// Whether no call has missed its deadline by waiting.
    pub(super) fn is_normal(&self) -> bool {
        matches!(self, Self::Normal)
    }

    pub(super) fn is_overloaded(&self) -> bool {
        matches!(self, Self::Overloaded { .. })
    }

    /// Whether `wait` is shed early once newer calls have overtaken it. It is not because far less patient ones are late.
    pub(super) fn sheds_early(&self, wait: Wait) -> bool {
        let Self::Overloaded { phase: Phase::Shedding, missed_budget, .. } = self else {
            return false;
        };
        wait.budget() / 2 <= *missed_budget
    }

    /// A call joins a queue in which `waiting` others are.
    pub(super) fn on_arrival(&mut self, waiting: usize, patience: Duration, now: Instant) {
        let has_recovered = match *self {
            Self::Overloaded { last_served, .. } => last_served + patience <= now,
            _ => true,
        };
        if waiting == 0 && has_recovered {
            *self = Self::Normal;
        }
        if let Self::Overloaded { phase: Phase::Measuring { arrived, .. }, .. } = self {
            *arrived += 1;
        }
    }

    /// A call gets its permit, and leaves `waiting` others behind.
    pub(super) fn on_served(&mut self, ticket: u64, wait: Wait, waiting: usize, now: Instant) {
        if self.stands(ticket, wait, waiting, now) {
            *self = Self::overloaded(wait, now);
        }
        match self {
            Self::Normal => {}
            Self::Suspect { served, .. } => *served += 1,
            Self::Overloaded { last_served, phase, .. } => {
                *last_served = now;
                if let Phase::Measuring { served, .. } = phase {
                    *served += 1;
                }
            }
        }
    }

    /// Whether a call that is served in time shows an overload nonetheless. Its caller may be holding back the excess, and
    /// sending only fresh calls.
    fn stands(&self, ticket: u64, wait: Wait, waiting: usize, now: Instant) -> bool {
        let Self::Suspect { first_later, length, served, missed } = *self else { return false };
        ticket >= first_later
            && are_many(missed, served)
            && waiting >= length - length / 8
            && now - wait.since > wait.budget() / 2
    }

    /// A call that has waited got no response. `waiting` others are in the queue, and the next will get `next_ticket`.
    pub(super) fn on_miss(
        &mut self,
        miss: Miss,
        (ticket, wait): (u64, Wait),
        waiting: usize,
        next_ticket: u64,
        now: Instant,
    ) {
        match self {
            Self::Overloaded { missed_budget, .. } => {
                *missed_budget = wait.budget().max(*missed_budget)
            }
            Self::Suspect { first_later, missed, .. } if ticket < *first_later => {
                *missed += miss as u64
            }
            Self::Suspect { served, missed, .. } if are_many(*missed, *served) => {
                *self = Self::overloaded(wait, now);
            }
            _ => {
                *self = Self::Suspect {
                    first_later: next_ticket,
                    length: waiting,
                    served: 0,
                    missed: miss as u64,
                }
            }
        }
    }

    /// Pauses the shedding of an overloaded queue or resumes it, if that is due. `oldest` is the call that has waited longest.
    pub(super) fn advance_phase(&mut self, oldest: Wait, patience: Duration, now: Instant) {
        let shedding =
            (ROUNDS * patience).max(oldest.priority.map_or(Duration::ZERO, |_| RANKED_SHEDDING));
        let Self::Overloaded { phase, since, .. } = self else { return };
        let lasted = now - *since;
        *phase = match *phase {
            Phase::Shedding if lasted >= shedding => Phase::Settling,
            Phase::Settling if lasted >= patience => Phase::Measuring { arrived: 0, served: 0 },
            Phase::Measuring { arrived, served: served @ ROUNDS.. }
                if lasted >= patience.max(oldest.horizon()) =>
            {
                if arrived <= served + 1 {
                    *self = Self::Normal;
                    return;
                }
                Phase::Shedding
            }
            _ => return,
        };
        *since = now;
    }
}

/// One miss alone proves nothing.
fn are_many(missed: u64, served: u64) -> bool {
    missed > served.max(Miss::Shed as u64)
}
