//! [`HookTimer`]: cancels a hook that hangs, but not one that waits in a queue which is moving.
//!
//! When thousands of entities save at once, the last ones wait for minutes at their store. The hooks that finish show how long that wait
//! is, and a hook gets its timeout on top of it. Kinds often share a store, so a node has one timer for all.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;
use crate::util::tasks::{has_passed, until};

#[derive(Default)]
pub(super) struct HookTimer {
    /// Of the hooks that have finished lately.
    slowest: Mutex<Option<Finished>>,
}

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
                self.note(began, timeout);
                return Some(output);
            }
            deadline = began.checked_add(timeout.saturating_add(self.usual_wait(began, timeout)));
            if has_passed(deadline) {
                return None;
            }
        }
    }

    fn note(&self, began: Instant, timeout: Duration) {
        let at = Instant::now();
        let took = at - began;
        let mut slowest = self.slowest.lock();
        if slowest.is_none_or(|it| took >= it.took || at - it.at > timeout) {
            *slowest = Some(Finished { at, took });
        }
    }

    fn usual_wait(&self, began: Instant, timeout: Duration) -> Duration {
        let slowest = self.slowest.lock().filter(|it| began - it.at <= timeout);
        slowest.map_or(Duration::ZERO, |it| it.took)
    }
}
