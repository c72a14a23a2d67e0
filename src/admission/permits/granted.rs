//! A permit while it is in use. It tells its queue how the call has ended.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use super::estimates::Miss;
use super::queue::Wait;
use super::{Key, Pool, SPARE};

/// The permit of one call or stream. It is free again when that has ended and the transport has sent all of it.
pub(crate) type Permit = Arc<Granted>;

pub(crate) struct Granted {
    pool: Pool,
    key: Key,
    part: usize,
    /// Whether more calls were in flight at its grant than a brake allows.
    pub(crate) is_excess: bool,
    /// If it has waited.
    waited: Option<(u64, Wait)>,
    /// When it started, and its deadline.
    started: OnceLock<(Instant, Instant)>,
    /// Set when the call has ended by itself: how long it took, if it succeeded.
    took: OnceLock<Option<Duration>>,
}

/// A large request that has its permit, and waits for its turn on the link until this is dropped.
pub(crate) struct LinkWait<'a> {
    permit: &'a Granted,
    wait: Wait,
}

impl Granted {
    pub(super) fn new(
        pool: Pool,
        key: Key,
        part: usize,
        is_excess: bool,
        waited: Option<(u64, Wait)>,
    ) -> Permit {
        let (started, took) = Default::default();
        Arc::new(Self { pool, key, part, is_excess, waited, started, took })
    }

    /// Whether it is borrowed from the spare permits.
    pub(crate) fn is_spare(&self) -> bool {
        self.part == SPARE
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.waited.is_some()
    }

    /// The peer has no memory for so many calls of this name.
    pub(crate) fn apply_brake(&self) {
        let mut state = self.pool.0.lock();
        if let Some(limit) = state.brake_limit {
            state.update(self.key, |queue| queue.brake.apply(limit, Instant::now()));
        }
    }

    /// A large request that was made at `since` begins to wait for the link.
    pub(crate) fn queue_for_link(&self, since: Instant, deadline: Instant) -> LinkWait<'_> {
        let wait = Wait { since, deadline: Some(deadline), priority: None };
        self.pool.0.lock().update(self.key, |queue| queue.newest_large = Some(wait));
        LinkWait { permit: self, wait }
    }

    /// The call is sent, or its handler starts. Without [`finish`](Self::finish) it then counts as cancelled.
    pub(crate) fn start(&self, now: Instant, deadline: Instant) {
        let _ = self.started.set((now, deadline));
    }

    /// Only a success shows how long such calls take.
    pub(crate) fn finish(&self, succeeded: bool) {
        let started = self.started.get().filter(|_| succeeded);
        let _ = self.took.set(started.map(|(at, _)| at.elapsed()));
    }
}

impl Drop for Granted {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.pool.0.lock();
        state.used.0[self.part] -= 1;
        let brake_limit = state.brake_limit;
        state.update(self.key, |queue| {
            let ticket = self.waited.map(|(ticket, _)| ticket);
            match (self.took.get(), self.started.get(), self.waited) {
                (Some(Some(took)), Some(&(at, deadline)), waited) => {
                    let budget = waited.map_or(deadline - at, |(_, wait)| wait.budget());
                    queue.on_success(ticket, budget, *took, now);
                }
                (None, Some(&(at, deadline)), waited) => {
                    if let Some(limit) = brake_limit {
                        queue.on_abandoned(deadline - at, at, limit, now);
                    }
                    if let Some((ticket, wait)) = waited {
                        queue.on_miss(Miss::Cancelled, ticket, wait, now);
                    }
                }
                _ => {}
            }
            queue.release(self.waited, now);
        });
        self.pool.dispatch(state, self.key);
    }
}

impl LinkWait<'_> {
    /// The request's turn has come. Returns `false` if the call is shed.
    pub(crate) fn may_send(self) -> bool {
        let Granted { pool, key, .. } = self.permit;
        pool.0.lock().update(*key, |queue| queue.admits_large(self.wait, Instant::now()))
    }
}

impl Drop for LinkWait<'_> {
    fn drop(&mut self) {
        let Granted { pool, key, .. } = self.permit;
        pool.0.lock().update(*key, |queue| queue.newest_large.take_if(|wait| *wait == self.wait));
    }
}
