//! [`Judge`]: decides whether the link is saturated, and how many turns there are.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::admission::permits::{NameId, range_of};

/// The reports of so long are judged together.
pub(super) const PERIOD: Duration = Duration::from_secs(1);
/// A flow stays late, and the turns last, until nothing has been late or has waited for so long.
pub(super) const LINGER: Duration = Duration::from_secs(10);

/// A message with a turn should take this part of its time.
pub(super) const TRANSFER_PART: f64 = 0.25;
const MIN_TURNS: f64 = 2.0;
/// A link or a time limit is nearly used up at this part.
pub(super) const FULL_PART: f64 = 0.9;
/// In each period, the turns grow by this factor if the link has carried that much more before, and otherwise shrink by it.
const STEP_FACTOR: f64 = 1.25;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(super) name: NameId,
    range: u32,
}

impl Flow {
    pub(crate) fn new(name: NameId, time_limit: Duration) -> Self {
        Self { name, range: range_of(time_limit) }
    }
}

/// What a message has done since its last report, or the sum for many.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) secs: f64,
    pub(super) moved_bytes: f64,
    /// What it would have moved at the pace that just meets its deadline.
    pub(super) due_bytes: f64,
}

/// Decides on the number of turns. Time is an argument.
#[derive(Default)]
pub(super) struct Judge {
    /// Until when each late flow counts as such.
    pub(super) late: BTreeMap<Flow, Instant>,
    /// When the period began, and the progress of the slow messages in it.
    pub(super) period: Option<(Instant, Progress)>,
    /// Their bytes per second in the last period.
    last_rate: f64,
    /// When one of them last moved without finishing.
    pub(super) busy_at: Option<Instant>,
    /// When the newest message began that has needed a turn.
    newest: Option<Instant>,
    pub(super) limit: Option<Limit>,
}

pub(super) struct Limit {
    pub(super) turns: f64,
    /// How many times as many these are as the link can finish in [`TRANSFER_PART`].
    pub(super) stretch: f64,
    /// The most bytes per second that have moved in two periods in a row.
    pub(super) link_rate: f64,
    /// Whether more messages want the link than it can carry in time.
    pub(super) has_excess: bool,
    expires: Instant,
}

impl Judge {
    /// How much of its `budget` a waiting message must have left when its turn comes.
    ///
    /// In a lasting overload, turns go only to messages with time to spare. But shedding helps only if a later message gains by it. So a
    /// burst is served to its end, where the last messages are quick because they have the link to themselves.
    pub(super) fn time_to_start(&mut self, began: Instant, budget: Duration) -> Duration {
        self.newest = self.newest.max(Some(began));
        let transfer = budget.mul_f64(TRANSFER_PART);
        match &self.limit {
            Some(limit) if limit.has_excess && self.newest > Some(began + transfer) => {
                budget.mul_f64((TRANSFER_PART * (1.0 + limit.stretch)).min(FULL_PART))
            }
            _ => transfer / 2,
        }
    }

    /// Returns the number of turns at the end of a period, if there is a limit.
    pub(super) fn add(
        &mut self,
        now: Instant,
        progress: Progress,
        has_waiters: bool,
    ) -> Option<u32> {
        let (began, sum) = self.period.get_or_insert((now, Progress::default()));
        sum.secs += progress.secs;
        sum.moved_bytes += progress.moved_bytes;
        sum.due_bytes += progress.due_bytes;
        if now - *began < PERIOD || sum.due_bytes == 0.0 {
            return None;
        }
        let lasted = now - std::mem::replace(began, now);
        let Progress { secs, moved_bytes, due_bytes } = std::mem::take(sum);
        let rate = moved_bytes / lasted.as_secs_f64();
        let last_rate = std::mem::replace(&mut self.last_rate, rate);
        let turns_at = |rate: f64| (TRANSFER_PART * rate / (due_bytes / secs)).max(MIN_TURNS);
        self.late.retain(|_, until| now < *until);
        self.limit.take_if(|limit| now >= limit.expires && !has_waiters);
        // By Little's law, `demand / rate` is the part of their time that the messages take, in whatever order they move.
        let demand = due_bytes / lasted.as_secs_f64();
        if let Some(limit) = self.limit.as_mut().filter(|_| has_waiters) {
            limit.link_rate = limit.link_rate.max(rate.min(last_rate));
            let is_full = STEP_FACTOR * rate >= limit.link_rate;
            if !is_full && rate <= last_rate && STEP_FACTOR * last_rate < limit.link_rate {
                // More turns have not helped, so the link carries less than it seemed to.
                limit.link_rate *= FULL_PART;
            }
            let factor = if is_full { STEP_FACTOR.recip() } else { STEP_FACTOR };
            limit.turns = (factor * limit.turns).max(turns_at(limit.link_rate));
            limit.stretch = limit.turns / turns_at(limit.link_rate);
            // Shedding leaves each message time to spare, which does not show that the excess has ended.
            let fitting_part = if limit.has_excess { 1.0 - TRANSFER_PART } else { 1.0 };
            limit.has_excess = demand > fitting_part * limit.link_rate;
            limit.expires = now + LINGER;
        } else if demand > FULL_PART * rate && rate > 0.0 && lasted < 2 * PERIOD {
            self.limit = Some(Limit {
                turns: turns_at(rate),
                stretch: 1.0,
                link_rate: rate,
                has_excess: demand * FULL_PART > rate,
                expires: now + LINGER,
            });
        }
        // Each flow may have a slow link of its own. So none is stopped altogether while all messages fit.
        let limit = self.limit.as_ref()?;
        let least = if limit.has_excess { 0 } else { self.late.len() as u32 };
        Some(least.max(limit.turns.ceil() as u32))
    }
}
