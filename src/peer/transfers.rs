//! Keeps large messages from sharing a saturated link so evenly that all of them arrive too late.
//!
//! A *flow* is the requests, or the responses, of one peer and method that have similar time limits. As a rule, all flows move at once.
//! A flow is *late* once one of its messages has fallen behind the pace that meets its deadline. If all slow messages together hardly
//! keep that pace, the node hands out *turns* to the late flows, as a receiver of Homa (SIGCOMM 2018) grants to a few senders. Other
//! flows never wait for a turn, and none does once the slow messages have stopped moving.
//!
//! There are as many turns as the link can finish in a quarter of their time, and each flow gets its first turn before another gets
//! its second. The peers may be slow by themselves, or stall. Then the rate falls when fewer of them have a turn, and the turns grow
//! until it is back.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::node_state::decisions::log_decision;
use crate::peer::permits::{NameId, Permit, Pool, Sizes, range_of};
use crate::util::sync::Mutex;
use crate::util::tasks::{after, until};

/// A message reports its progress so often.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The reports of so long are judged together.
const PERIOD: Duration = Duration::from_secs(1);
/// A flow stays late, and the turns last, until nothing has been late or has waited for so long.
const LINGER: Duration = Duration::from_secs(10);

/// A message with a turn should take this part of its time.
const TRANSFER_PART: f64 = 0.25;
const MIN_TURNS: f64 = 2.0;
/// A link or a time limit is nearly used up at this part.
const FULL_PART: f64 = 0.9;
/// In each period, the turns grow by this factor if the link has carried that much more before, and otherwise shrink by it.
const STEP_FACTOR: f64 = 1.25;

/// The large requests from all peers, or the large responses to them.
pub(crate) struct Transfers {
    judge: Mutex<Judge>,
    turns: Pool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    name: NameId,
    range: u32,
}

impl Flow {
    pub(crate) fn new(name: NameId, time_limit: Duration) -> Self {
        Self { name, range: range_of(time_limit) }
    }
}

/// One large message.
pub(crate) struct Transfer {
    all: Arc<Transfers>,
    flow: Flow,
    pub(crate) len: usize,
    began: Instant,
    deadline: Instant,
    turn: OnceLock<Permit>,
}

/// What a message has done since its last report, or the sum for many.
#[derive(Default)]
struct Progress {
    secs: f64,
    moved_bytes: f64,
    /// What it would have moved at the pace that just meets its deadline.
    due_bytes: f64,
}

/// Decides on the number of turns. Time is an argument.
#[derive(Default)]
struct Judge {
    /// Until when each late flow counts as such.
    late: BTreeMap<Flow, Instant>,
    /// When the period began, and the progress of the slow messages in it.
    period: Option<(Instant, Progress)>,
    /// Their bytes per second in the last period.
    last_rate: f64,
    /// When one of them last moved without finishing.
    busy_at: Option<Instant>,
    /// When the newest message began that has needed a turn.
    newest: Option<Instant>,
    limit: Option<Limit>,
}

struct Limit {
    turns: f64,
    /// How many times as many these are as the link can finish in [`TRANSFER_PART`].
    stretch: f64,
    /// The most bytes per second that have moved in two periods in a row.
    link_rate: f64,
    /// Whether more messages want the link than it can carry in time.
    has_excess: bool,
    expires: Instant,
}

impl Default for Transfers {
    fn default() -> Self {
        let turns = Pool::new(Sizes::exactly(0));
        Self { judge: Mutex::default(), turns }
    }
}

impl Transfers {
    /// Whether late flows need turns.
    pub(crate) fn is_saturated(&self) -> bool {
        let judge = self.judge.lock();
        judge.limit.is_some() && judge.busy_at.is_some_and(|at| at.elapsed() < 2 * PERIOD)
    }

    /// The numbers that decide on the turns, for the log.
    pub(crate) fn describe(&self) -> String {
        let judge = self.judge.lock();
        let Some(limit) = &judge.limit else { return "the link is not saturated".into() };
        format!(
            "{} late flows share {:.0} turns; the link carries {:.0} bytes/s, which is {} for all messages",
            judge.late.len(),
            limit.turns.ceil(),
            limit.link_rate,
            if limit.has_excess { "too little" } else { "enough" },
        )
    }

    pub(crate) fn begin(self: &Arc<Self>, flow: Flow, len: usize, deadline: Instant) -> Transfer {
        let all = Arc::clone(self);
        Transfer { all, flow, len, began: Instant::now(), deadline, turn: OnceLock::new() }
    }
}

impl Transfer {
    pub(crate) fn needs_turn(&self) -> bool {
        self.turn.get().is_none()
            && self.all.is_saturated()
            && self.all.judge.lock().late.contains_key(&self.flow)
    }

    pub(crate) fn describe(&self) -> String {
        format!("a message of {} bytes; {}", self.len, self.all.describe())
    }

    /// Waits for a turn to move the `missing` bytes. `None` if the message is shed.
    pub(crate) async fn turn(&self, missing: usize) -> Option<()> {
        let to_come = missing as f64 / self.len.max(1) as f64;
        let budget = self.deadline - self.began;
        let mut acquiring = pin!(self.all.turns.acquire_as(self.flow.name));
        while self.needs_turn() {
            let needed = self.all.judge.lock().time_to_start(self.began, budget);
            let by = self.deadline - needed.mul_f64(to_come);
            if Instant::now() >= by {
                return None;
            }
            if let Some(turn) =
                until(Some(by.min(after(REPORT_INTERVAL))), acquiring.as_mut()).await
            {
                return self.turn.set(turn).ok();
            }
        }
        Some(())
    }

    /// Runs `work`, and meanwhile reports how the `missing` bytes decrease.
    pub(crate) async fn watch<T, E>(
        &self,
        missing: impl Fn() -> usize,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut work = pin!(work);
        loop {
            let since = Instant::now();
            let before = missing();
            // A failure reports nothing, because the bytes that it discards have not moved.
            let done = until(Some(after(REPORT_INTERVAL)), work.as_mut()).await.transpose()?;
            self.report(since, before, missing());
            if let Some(done) = done {
                return Ok(done);
            }
        }
    }

    fn report(&self, since: Instant, missing_before: usize, missing: usize) {
        let now = Instant::now();
        let budget = (self.deadline - self.began).max(REPORT_INTERVAL);
        let progress = Progress {
            secs: (now - since).as_secs_f64(),
            moved_bytes: missing_before.saturating_sub(missing) as f64,
            due_bytes: self.len as f64 * (now - since).div_duration_f64(budget),
        };
        let used = (now - self.began).div_duration_f64(budget);
        // A younger message may be in slow start, or on a quicker link than the others.
        let is_slow = used > TRANSFER_PART / 2.0;
        // Turns do not help a message whose peer has stalled.
        let is_late =
            is_slow && missing < missing_before && missing as f64 > self.len as f64 * (1.0 - used);
        let has_waiters = self.all.turns.has_waiters();
        let waits = has_waiters && self.needs_turn();
        let mut judge = self.all.judge.lock();
        if is_late || waits {
            judge.late.insert(self.flow, now + LINGER);
        }
        if !is_slow && !judge.late.contains_key(&self.flow) {
            return;
        }
        if (1..missing_before).contains(&missing) {
            judge.busy_at = Some(now);
        }
        if let Some(turns) = judge.add(now, progress, has_waiters) {
            drop(judge);
            log_decision!(
                state = self.all.describe(),
                "changing how many large messages may be in transit"
            );
            self.all.turns.resize(Sizes::exactly(turns));
        }
    }
}

impl Judge {
    /// How much of its `budget` a waiting message must have left when its turn comes.
    ///
    /// In a lasting overload, turns go only to messages with time to spare. But shedding helps only if a later message gains by it. So a
    /// burst is served to its end, where the last messages are quick because they have the link to themselves.
    fn time_to_start(&mut self, began: Instant, budget: Duration) -> Duration {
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
    fn add(&mut self, now: Instant, progress: Progress, has_waiters: bool) -> Option<u32> {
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
