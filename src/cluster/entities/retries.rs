//! [`Retries`]: limits how many failed starts of one kind are repeated at a time.
//!
//! A load that has timed out still costs its store the query. So a thousand keys that each retry can keep a store overloaded for ever.
//! The limit works like a congestion window: each slow failure lowers it by one, and each other outcome raises it.
//!
//! A first attempt never waits, and neither does one after a quick failure. So a healthy store is used at full speed, whatever some keys do.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::util::sync::Mutex;
use crate::util::tasks::until;

/// A failure is *slow* if it has taken longer than this, or than two of the kind's fastest starts. A quicker one has waited in no queue.
const MAX_QUICK_FAILURE: Duration = Duration::from_millis(100);

/// A retry counts for as long as the last slow failure has taken, but at most for this. So one that hangs holds up no other.
const MAX_TURN: Duration = Duration::from_secs(5);

/// What a success adds to the limit, unless it has queued at the store. The limit then grows fourfold in each round.
const GROWTH: f64 = 3.0;

/// What it adds if it has. That lets the queue grow only a little further before the first failure shows its limit.
const CAUTIOUS_GROWTH: f64 = 0.125;

pub(super) struct Retries(Mutex<State>);

struct State {
    /// How many keys have begun to start, and have not succeeded or given up.
    starting: usize,
    limit: f64,
    /// The keys that wait for a turn. The first is notified when it may get one.
    waiting: BTreeMap<Place, Arc<Notify>>,
    turns: BTreeSet<TurnId>,
    /// Counts the keys that have waited.
    serial: u64,
    turn_length: Duration,
    fastest_success: Duration,
    successes: u64,
}

/// The key with the fewest slow failures goes first, and of those the latest. So keys that never start hold up none that has failed by chance.
type Place = (u32, Reverse<u64>);

/// When a turn ends at the latest, and its serial number.
type TurnId = (Instant, u64);

/// One key's attempts to start.
pub(super) struct Attempts<'a> {
    retries: &'a Retries,
    slow_failures: u32,
    needs_turn: bool,
    turn: Option<TurnId>,
}

impl Retries {
    pub(super) fn new() -> Self {
        Self(Mutex::new(State {
            starting: 0,
            limit: f64::INFINITY,
            waiting: BTreeMap::new(),
            turns: BTreeSet::new(),
            serial: 0,
            turn_length: Duration::ZERO,
            fastest_success: Duration::MAX,
            successes: 0,
        }))
    }

    pub(super) fn begin(&self) -> Attempts<'_> {
        self.0.lock().starting += 1;
        Attempts { retries: self, slow_failures: 0, needs_turn: false, turn: None }
    }

    /// How many starts have succeeded so far.
    pub(super) fn successes(&self) -> u64 {
        self.0.lock().successes
    }
}

impl State {
    /// Fails with the time at which the next turn ends, if `place` is the first.
    fn take_turn(&mut self, place: Place) -> Result<TurnId, Option<Instant>> {
        if self.waiting.keys().next() != Some(&place) {
            return Err(None);
        }
        let now = Instant::now();
        self.turns.extract_if(..=(now, u64::MAX), |_| true).for_each(drop);
        if (self.turns.len() + 1) as f64 > self.limit {
            return Err(self.turns.first().map(|(end, _)| *end));
        }
        let (_, Reverse(serial)) = place;
        let turn = (now + self.turn_length, serial);
        self.turns.insert(turn);
        Ok(turn)
    }

    fn wake_first(&self) {
        self.waiting.values().take(1).for_each(|first| first.notify_one());
    }

    fn is_slower_than_usual(&self, took: Duration) -> bool {
        took > self.fastest_success.saturating_mul(2)
    }
}

impl Attempts<'_> {
    /// Waits until the key may try again. Cancel-safe.
    pub(super) async fn wait_for_turn(&mut self) {
        if !self.needs_turn {
            return;
        }
        let state = &self.retries.0;
        let wake = Arc::new(Notify::new());
        let place = {
            let mut state = state.lock();
            state.serial += 1;
            let place = (self.slow_failures, Reverse(state.serial));
            state.waiting.insert(place, Arc::clone(&wake));
            place
        };
        let _leaves_queue = DropGuard::new(place, |place| {
            let mut state = state.lock();
            state.waiting.remove(&place);
            state.wake_first();
        });
        while self.turn.is_none() {
            let turn = state.lock().take_turn(place);
            match turn {
                Ok(turn) => self.turn = Some(turn),
                Err(next_end) => _ = until(next_end, pin!(wake.notified())).await,
            }
        }
    }

    pub(super) fn on_success(self, took: Duration) {
        let mut state = self.retries.0.lock();
        state.successes += 1;
        state.fastest_success = state.fastest_success.min(took);
        let has_queued = state.is_slower_than_usual(took) && took > state.turn_length / 8;
        state.limit += if has_queued { CAUTIOUS_GROWTH } else { GROWTH };
    }

    pub(super) fn on_failure(&mut self, took: Duration) {
        let mut state = self.retries.0.lock();
        self.needs_turn = took > MAX_QUICK_FAILURE || state.is_slower_than_usual(took);
        if self.needs_turn {
            self.slow_failures = self.slow_failures.saturating_add(1);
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
        state.wake_first();
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let mut state = self.retries.0.lock();
        state.starting -= 1;
        self.end_turn(&mut state);
    }
}
