//! [`Retries`]: limits how many failed starts of one kind are repeated at a time.
//!
//! A load that has timed out still costs its store the query. So a thousand keys that each retry can keep a store overloaded for ever.
//! The limit works like a congestion window: each slow failure lowers it by one, and each other outcome raises it.
//!
//! A first attempt never waits. So a healthy store is used at full speed, whatever some keys do.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::util::sync::Mutex;

/// A failure is *slow* if it has taken longer than this, or than two of the kind's fastest starts. A quicker one has waited in no queue.
const MAX_QUICK_FAILURE: Duration = Duration::from_millis(100);

/// A retry counts for as long as the last slow failure has taken, but at most for this. So one that hangs holds up no other.
const MAX_TURN: Duration = Duration::from_secs(5);

/// What a success adds to the limit if it has taken a third as long as the failures. With 1, the queue would double before any start fails.
const CAUTIOUS_GROWTH: f64 = 0.125;

pub(super) struct Retries {
    state: Mutex<State>,
    /// Its holder gets the next turn.
    queue: tokio::sync::Mutex<()>,
    changed: Notify,
}

struct State {
    /// How many keys have begun to start, and have not succeeded or given up.
    starting: usize,
    limit: f64,
    turns: BTreeSet<TurnId>,
    turns_so_far: u64,
    turn_length: Duration,
    quick_failure: Duration,
}

/// When a turn ends at the latest, and its number.
type TurnId = (Instant, u64);

/// One key's attempts to start.
pub(super) struct Attempts<'a> {
    retries: &'a Retries,
    turn: Option<TurnId>,
}

impl Retries {
    pub(super) fn new() -> Self {
        let state = State {
            starting: 0,
            limit: f64::INFINITY,
            turns: BTreeSet::new(),
            turns_so_far: 0,
            turn_length: Duration::ZERO,
            quick_failure: MAX_QUICK_FAILURE,
        };
        Self { state: Mutex::new(state), queue: Default::default(), changed: Notify::new() }
    }

    pub(super) fn begin(&self) -> Attempts<'_> {
        self.state.lock().starting += 1;
        Attempts { retries: self, turn: None }
    }
}

impl State {
    /// Fails with the time at which the next turn ends.
    fn take_turn(&mut self) -> Result<TurnId, Instant> {
        let now = Instant::now();
        self.turns.extract_if(..=(now, u64::MAX), |_| true).for_each(drop);
        if let Some((end, _)) = self.turns.first()
            && (self.turns.len() + 1) as f64 > self.limit
        {
            return Err(*end);
        }
        self.turns_so_far += 1;
        let turn = (now + self.turn_length, self.turns_so_far);
        self.turns.insert(turn);
        Ok(turn)
    }
}

impl Attempts<'_> {
    /// Waits until the key may try again. Cancel-safe.
    pub(super) async fn wait_for_turn(&mut self) {
        let Retries { state, queue, changed } = self.retries;
        let _first = queue.lock().await;
        loop {
            let changed = changed.notified();
            let Err(end) = state.lock().take_turn().map(|turn| self.turn = Some(turn)) else {
                return;
            };
            let _ = timeout_at(end, changed).await;
        }
    }

    pub(super) fn on_success(self, took: Duration) {
        let mut state = self.retries.state.lock();
        state.quick_failure = state.quick_failure.min(2 * took);
        let has_queued = took > state.quick_failure && took > state.turn_length / 3;
        state.limit += if has_queued { CAUTIOUS_GROWTH } else { 1.0 };
    }

    pub(super) fn on_failure(&mut self, took: Duration) {
        let mut state = self.retries.state.lock();
        if took > state.quick_failure {
            // What earlier successes have earned beyond that says nothing about the present.
            state.limit = (state.limit.min(state.starting as f64) - 1.0).max(1.0);
            state.turn_length = took.min(MAX_TURN);
        } else {
            state.limit += 1.0;
        }
        self.end_turn(&mut state);
    }

    fn end_turn(&mut self, state: &mut State) {
        if let Some(turn) = self.turn.take() {
            state.turns.remove(&turn);
        }
        self.retries.changed.notify_waiters();
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let mut state = self.retries.state.lock();
        state.starting -= 1;
        self.end_turn(&mut state);
    }
}
