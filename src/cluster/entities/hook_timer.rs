//! [`HookTimer`]: cancels a hook that hangs, but not one that waits in a queue which is moving.
//!
//! When thousands of entities save at once, the last ones wait for minutes at their store. The hooks that finish show how long that wait
//! is, and a hook gets its timeout on top of it. Kinds often share a store, so a node has one timer for all. So do
//! members, which is why they tell each other that wait while entities move.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;
use crate::util::tasks::{has_passed, until};

/// A hook counts for those that begin within this time after it has finished.
const RECENT: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct HookTimer {
    own: Slowest,
    of_others: Slowest,
}

/// Of the hooks that have finished recently.
#[derive(Default)]
struct Slowest(Mutex<Option<Finished>>);

#[derive(Clone, Copy)]
struct Finished {
    at: Instant,
    took: Duration,
}

impl HookTimer {
    /// `None` if the `hook` has run out of time.
    pub(super) async fn run<F: Future>(
        &self,
        timeout: Duration,
        mut hook: Pin<&mut F>,
    ) -> Option<F::Output> {
        let began = Instant::now();
        let mut deadline = began.checked_add(timeout);
        loop {
            if let Some(output) = until(deadline, hook.as_mut()).await {
                let at = Instant::now();
                self.own.note(Finished { at, took: at - began });
                return Some(output);
            }
            let wait = self.own.seen_from(began).max(self.of_others.seen_from(began));
            deadline = began.checked_add(timeout.saturating_add(wait));
            if has_passed(deadline) {
                return None;
            }
        }
    }

    /// What this member tells the others. In whole seconds, so that it rarely changes.
    pub(super) fn slowest_secs(&self) -> u64 {
        self.own.seen_from(Instant::now()).as_secs()
    }

    pub(super) fn on_slowest_of_other(&self, secs: u64) {
        self.of_others.note(Finished { at: Instant::now(), took: Duration::from_secs(secs) });
    }
}

impl Slowest {
    fn note(&self, hook: Finished) {
        let mut slowest = self.0.lock();
        if slowest.is_none_or(|it| hook.took >= it.took || hook.at - it.at > RECENT) {
            *slowest = Some(hook);
        }
    }

    /// For a hook that has begun at this time.
    fn seen_from(&self, began: Instant) -> Duration {
        let slowest = self.0.lock().filter(|it| began - it.at <= RECENT);
        slowest.map_or(Duration::ZERO, |it| it.took)
    }
}
