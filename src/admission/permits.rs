//! Limits how many calls or byte streams are in flight, and queues the others fairly.
//!
//! Each name has a [`Queue`]. A free permit goes to the name with the fewest calls in flight. If other names hold all shared
//! permits, a name borrows a spare one.
//!
//! Work that holds a permit must never wait for a permit of the same pool. So every [`Tier`] but the first has a reserve
//! that no other can take: the innermost calls can always finish, and then those that wait for them.
//!
//! A name may borrow spare permits up to 1/32 of `max_calls`. If its calls overload the peer, a [brake] holds them to fewer permits.

mod brake;
mod estimates;
mod granted;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::iter::successors;
use std::num::NonZeroU64;
use std::sync::Arc;

#[cfg(feature = "tower")]
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

pub(crate) use self::estimates::range_of;
use self::granted::Granted;
pub(crate) use self::granted::Permit;
use self::queue::{Queue, Wait};
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::bidi::{MAX_DEPTH, Tier};
use crate::wire::call::Priority;

/// How many of Raft's calls may be in flight. The application's calls may wait for Raft, so Raft must not wait for
/// them. A Raft group has up to three.
pub(crate) const RESERVED: u32 = 32;

/// One name may hold this fraction of `max_calls` in spare permits. So a smaller limit has none, and is exact.
const SPARE_SHARE: u32 = 32;

/// The parts of a pool: the shared permits, and the reserve of each other tier.
const SHARED: usize = 0;
const SPARE: usize = MAX_DEPTH as usize + 1;
const RESERVED_PART: usize = SPARE + 1;

fn part_of(tier: Tier) -> usize {
    match tier {
        Tier::Depth(depth) => depth.into(),
        Tier::Spare => SPARE,
        Tier::Reserved => RESERVED_PART,
    }
}

/// How many permits each part of a pool has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sizes([u32; RESERVED_PART + 1]);

impl Sizes {
    /// Without reserves.
    pub(crate) fn exactly(limit: u32) -> Self {
        Self(std::array::from_fn(|part| if part == SHARED { limit } else { 0 }))
    }

    pub(crate) fn of_streams(limit: u32) -> Self {
        Self(std::array::from_fn(|part| match part {
            SHARED => limit,
            SPARE | RESERVED_PART => 0,
            // An eighth for the first level, and half as many for each further one.
            depth => (limit >> (2 + depth)).max(1),
        }))
    }

    pub(crate) fn of_calls(limit: u32, spare: u32) -> Self {
        let mut sizes = Self::of_streams(limit);
        sizes.0[SPARE] = spare;
        sizes.with_reserved(RESERVED)
    }

    /// With so many permits for [`Tier::Reserved`].
    pub(crate) fn with_reserved(mut self, permits: u32) -> Self {
        self.0[RESERVED_PART] = permits;
        self
    }

    pub(crate) fn total(self) -> u32 {
        self.0.iter().sum()
    }
}

/// Stands for the name of a call.
pub(crate) type NameId = NonZeroU64;

/// Names a queue: the part of its tier, and its name if it has one.
type Key = (usize, Option<NameId>);

type Waiter = oneshot::Sender<Permit>;

/// The brake of a name was applied or lifted.
pub(crate) struct BrakeChange<'a> {
    pub(crate) name: NameId,
    pub(crate) is_applied: bool,
    /// The numbers of its queue, for the log.
    pub(crate) queue: &'a dyn fmt::Display,
}

type OnBrakeChange = Box<dyn Fn(BrakeChange<'_>) + Send>;

#[derive(Clone)]
pub(crate) struct Pool(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sizes: Sizes,
    used: Sizes,
    /// To how many calls a name's brake holds it.
    brake_limit: Option<u32>,
    on_brake_change: Option<OnBrakeChange>,
    granted: u64,
    tickets: u64,
    queues: foldhash::HashMap<Key, Queue<Waiter>>,
    /// The queues that have waiters.
    turns: BTreeSet<Turn>,
    /// Notified when a permit stays free, or the name that has released one could get another.
    vacancy: Option<Arc<Notify>>,
}

/// Orders the queues of each tier: the fewest in flight first, and then the longest wait.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    tier: usize,
    rank: Option<(u32, Instant)>,
    name: Option<NameId>,
}

/// A place in a queue, which is left when this is dropped.
struct Place<'a>(&'a Pool, Key, u64);

impl Pool {
    pub(crate) fn new(sizes: Sizes) -> Self {
        Self(Arc::new(Mutex::new(State { sizes, ..State::default() })))
    }

    /// A name whose calls overload the peer gets only `limit` of its permits. `on_change` runs under the pool's lock.
    pub(crate) fn with_brake(
        sizes: Sizes,
        limit: u32,
        on_change: impl Fn(BrakeChange<'_>) + Send + 'static,
    ) -> Self {
        Self(Arc::new(Mutex::new(State {
            sizes,
            brake_limit: Some(limit),
            on_brake_change: Some(Box::new(on_change)),
            ..State::default()
        })))
    }

    /// Permits that are in use stay valid.
    pub(crate) fn resize(&self, sizes: Sizes) {
        let mut state = self.0.lock();
        state.sizes = sizes;
        self.dispatch(state, (SHARED, None));
    }

    /// Returns a permit if one is free.
    pub(crate) fn try_acquire(&self, tier: Tier) -> Option<Permit> {
        self.try_grant(&mut self.0.lock(), (part_of(tier), None))
    }

    /// Waits in order, for as long as it takes. Cancel-safe.
    pub(crate) async fn acquire(&self, tier: Tier) -> Permit {
        self.acquire_or_report(tier, || {}).await
    }

    /// Like [`acquire`](Self::acquire), and calls `on_wait` if no permit is free. Cancel-safe.
    pub(crate) async fn acquire_or_report(&self, tier: Tier, on_wait: impl FnOnce()) -> Permit {
        self.wait_for_ever((part_of(tier), None), on_wait).await
    }

    /// Like [`acquire`](Self::acquire), in the queue of `name`. Cancel-safe.
    pub(crate) async fn acquire_as(&self, name: NameId) -> Permit {
        self.wait_for_ever((SHARED, Some(name)), || {}).await
    }

    async fn wait_for_ever(&self, key: Key, on_wait: impl FnOnce()) -> Permit {
        self.wait(key, None, None, on_wait).await.expect("a request without a deadline is not shed")
    }

    /// Grants no [excess](Granted::is_excess) permit.
    pub(crate) fn try_admit(&self, tier: Tier, name: NameId) -> Option<Permit> {
        let mut state = Some(self.0.lock()).filter(|state| !state.is_in_excess())?;
        self.try_grant(&mut state, (part_of(tier), Some(name)))
    }

    /// Waits in the queue of `name`. Calls `on_wait` if no permit is free. `None` if the call is shed. Cancel-safe.
    pub(crate) async fn admit(
        &self,
        tier: Tier,
        name: NameId,
        by: Instant,
        priority: Option<Priority>,
        on_wait: impl FnOnce(),
    ) -> Option<Permit> {
        self.wait((part_of(tier), Some(name)), Some(by), priority, on_wait).await
    }

    async fn wait(
        &self,
        key: Key,
        deadline: Option<Instant>,
        priority: Option<Priority>,
        on_wait: impl FnOnce(),
    ) -> Option<Permit> {
        let (_place, granted) = {
            // Before the lock, so that it is dropped after it.
            let mut shed = Vec::new();
            let mut state = self.0.lock();
            if let Some(permit) = self.try_grant(&mut state, key) {
                return Some(permit);
            }
            state.tickets += 1;
            let (ticket, wait) =
                (state.tickets, Wait { since: Instant::now(), deadline, priority });
            let (waiter, granted) = oneshot::channel();
            state.update(key, |queue| queue.push(ticket, wait, waiter, &mut shed));
            (Place(self, key, ticket), granted)
        };
        on_wait();
        granted.await.ok()
    }

    /// If a call of `name` would have to wait now, returns a future that ends when that may have changed.
    #[cfg(feature = "tower")]
    pub(crate) fn vacancy(&self, tier: Tier, name: NameId) -> Option<OwnedNotified> {
        let (mut state, key) = (self.0.lock(), (part_of(tier), Some(name)));
        let is_full = state.free_part(key).is_none();
        is_full.then(|| Arc::clone(state.vacancy.get_or_insert_default()).notified_owned())
    }

    /// Whether as many wait as there are shared permits.
    pub(crate) fn has_backlog(&self) -> bool {
        let state = self.0.lock();
        state.queues.values().map(Queue::len).sum::<usize>() >= state.sizes.0[SHARED] as usize
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.0.lock().turns.is_empty()
    }

    pub(crate) fn in_use(&self) -> u64 {
        self.0.lock().used.total().into()
    }

    /// Waits until no permit is in use.
    pub(crate) async fn idle(&self) {
        loop {
            let vacancy = match &mut *self.0.lock() {
                state if state.used.total() == 0 => return,
                state => Arc::clone(state.vacancy.get_or_insert_default()).notified_owned(),
            };
            vacancy.await;
        }
    }

    /// Waits until a permit is released, unless few are in use.
    pub(crate) async fn release_of_excess(&self) {
        let vacancy = match &mut *self.0.lock() {
            state if !state.is_in_excess() => return,
            state => Arc::clone(state.vacancy.get_or_insert_default()).notified_owned(),
        };
        vacancy.await;
    }

    /// A call that `began` then has missed its deadline at the peer.
    pub(crate) fn on_deadline_passed(&self, tier: Tier, name: NameId, began: Instant) {
        let (mut state, key) = (self.0.lock(), (part_of(tier), Some(name)));
        let Some(limit) = state.brake_limit else { return };
        let has_changed = state.update(key, |queue| {
            let before = queue.brake.limit();
            queue.on_deadline_passed(began, limit, Instant::now());
            queue.brake.limit() != before
        });
        if has_changed {
            self.dispatch(state, key);
        }
    }

    /// The numbers that decide on the calls of `name`, for the log.
    pub(crate) fn describe(&self, tier: Tier, name: Option<NameId>) -> String {
        let (state, part) = (self.0.lock(), part_of(tier));
        let permits = format!("{} of {} permits in use", state.used.0[part], state.sizes.0[part]);
        match state.queues.get(&(part, name)) {
            Some(queue) => format!("{permits}; {queue}"),
            None => permits,
        }
    }

    /// How many permits were granted so far.
    pub(crate) fn granted(&self) -> u64 {
        self.0.lock().granted
    }

    fn try_grant(&self, state: &mut State, key: Key) -> Option<Permit> {
        let part = state.free_part(key)?;
        Some(self.grant(state, key, part, None))
    }

    fn grant(
        &self,
        state: &mut State,
        key: Key,
        part: usize,
        waited: Option<(u64, Wait)>,
    ) -> Permit {
        let is_excess = state.is_in_excess();
        debug_assert!(state.used.0[part] < state.sizes.0[part], "part {part} has no free permit");
        state.used.0[part] += 1;
        state.granted += 1;
        state.update(key, |queue| queue.in_flight += 1);
        Granted::new(self.clone(), key, part, is_excess, waited)
    }

    /// Gives free permits to waiters. It wakes them without the lock, because that may drop a permit.
    fn dispatch(&self, mut state: MutexGuard<'_, State>, released: Key) {
        let (mut granted, mut shed) = (Vec::new(), Vec::new());
        while let Some((key, part)) = state.next_turn() {
            let next = state.update(key, |queue| queue.pop(Instant::now(), &mut shed));
            if let Some((ticket, wait, waiter)) = next {
                granted.push((waiter, self.grant(&mut state, key, part, Some((ticket, wait)))));
            }
        }
        let is_vacant =
            state.vacancy.is_some() && (granted.is_empty() || state.free_part(released).is_some());
        let vacancy = state.vacancy.take_if(|_| is_vacant);
        drop(state);
        vacancy.inspect(|vacancy| vacancy.notify_waiters());
        granted.into_iter().for_each(|(waiter, permit)| drop(waiter.send(permit)));
    }
}

impl State {
    fn is_in_excess(&self) -> bool {
        self.brake_limit
            .is_some_and(|limit| limit < self.sizes.0[SHARED] && self.used.total() >= limit)
    }

    /// The part from which the queue may take a permit now.
    fn free_part(&self, (tier, name): Key) -> Option<usize> {
        let (sizes, used) = (&self.sizes.0, &self.used.0);
        let queue = self.queues.get(&(tier, name));
        // Half of the spare permits are kept for names that have no call in flight.
        let may_borrow = || {
            let held = queue.map_or(0, |queue| queue.in_flight);
            held < sizes[SHARED] / SPARE_SHARE && (held == 0 || used[SPARE] < sizes[SPARE] / 2)
        };
        let is_free = |part: usize| used[part] < sizes[part];
        match tier {
            _ if queue.is_some_and(Queue::is_braked) => None,
            _ if is_free(tier) => Some(tier),
            SHARED => (name.is_some() && is_free(SPARE) && may_borrow()).then_some(SPARE),
            RESERVED_PART => None,
            _ => is_free(SHARED).then_some(SHARED),
        }
    }

    /// The queue that gets a permit now, and from which part.
    fn next_turn(&self) -> Option<(Key, usize)> {
        let next_tier = |turn: &&Turn| {
            self.turns.range(Turn { tier: turn.tier + 1, ..Turn::default() }..).next()
        };
        let candidates = successors(self.turns.first(), next_tier).filter_map(|turn| {
            let key = (turn.tier, turn.name);
            Some((turn.rank, key, self.free_part(key)?))
        });
        candidates.min().map(|(_, key, part)| (key, part))
    }

    /// Changes a queue, and its turn with it.
    fn update<T>(&mut self, key: Key, change: impl FnOnce(&mut Queue<Waiter>) -> T) -> T {
        if self.queues.len() == self.queues.capacity() && !self.queues.contains_key(&key) {
            self.queues.retain(|_, queue| !queue.is_idle());
            self.queues.reserve(self.queues.len() + 1);
        }
        let (queue, (tier, name)) = (self.queues.entry(key).or_default(), key);
        let turn = |queue: &Queue<_>| {
            queue.ready_since().map(|since| Turn {
                tier,
                rank: Some((queue.in_flight, since)),
                name,
            })
        };
        if let Some(turn) = turn(queue) {
            self.turns.remove(&turn);
        }
        let was_applied = queue.brake.limit().is_some();
        let result = change(queue);
        self.turns.extend(turn(queue));
        let is_applied = queue.brake.limit().is_some();
        if is_applied != was_applied
            && let (Some(on_change), Some(name)) = (&self.on_brake_change, name)
        {
            on_change(BrakeChange { name, is_applied, queue });
        }
        result
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let Self(pool, key, ticket) = *self;
        let _waiter = pool.0.lock().update(key, |queue| queue.leave(ticket, Instant::now()));
    }
}
