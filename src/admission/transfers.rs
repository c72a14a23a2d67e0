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

mod judge;
#[cfg(test)]
mod tests;

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

pub(crate) use self::judge::Flow;
use self::judge::{Judge, LINGER, PERIOD, Progress, TRANSFER_PART};
use super::permits::{Permit, Pool, Sizes};
use crate::node_state::decisions::log_decision;
use crate::util::sync::Mutex;
use crate::util::tasks::{after, until};

/// A message reports its progress so often.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// The large requests from all peers, or the large responses to them.
pub(crate) struct Transfers {
    judge: Mutex<Judge>,
    turns: Pool,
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
