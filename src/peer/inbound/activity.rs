//! Which tell a lane's handler is busy with, and for which tell the running code works.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::sync::Mutex;

tokio::task_local! {
    /// The lane whose handler runs in this task, or on this thread.
    pub(crate) static HANDLING: Arc<Activity>;
}

/// The progress of one inbound lane's handler, over all connections of one instance of the peer.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    finished: AtomicU64,
    /// The last value of `finished` that `stalled_for` saw, and when it first did.
    observed: Mutex<Option<(u64, Instant)>>,
}

impl Activity {
    /// Notes that the handler has finished a tell. A lane has one handler at a time, so this needs no atomic addition.
    pub(super) fn advance(&self) {
        self.finished.store(self.finished() + 1, Ordering::Release);
    }

    /// For how long calls of this method have found the handler at the same tell. This way handlers read no clock.
    pub(crate) fn stalled_for(&self) -> Duration {
        let mut observed = self.observed.lock();
        let finished = self.finished();
        observed.take_if(|(seen, _)| *seen != finished);
        observed.get_or_insert_with(|| (finished, Instant::now())).1.elapsed()
    }

    fn finished(&self) -> u64 {
        self.finished.load(Ordering::Acquire)
    }
}

/// Identifies a tell that was passed to a handler.
#[derive(Clone)]
pub(crate) struct TellId {
    lane: Arc<Activity>,
    number: u64,
}

impl TellId {
    /// The tell whose handler is the caller.
    #[inline]
    pub(crate) fn current() -> Option<Self> {
        HANDLING.try_with(|lane| Self { lane: Arc::clone(lane), number: lane.finished() }).ok()
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.lane.finished() == self.number
    }

    /// Whether the handler of `lane` is busy with this tell.
    pub(crate) fn occupies(&self, lane: &Arc<Activity>) -> bool {
        Arc::ptr_eq(&self.lane, lane) && self.is_unfinished()
    }
}

/// The tell in whose handler a handle was made or cloned. A spawned task inherits no task-local value, so only its
/// handles link it to the handler.
#[derive(Default)]
pub(crate) struct MadeIn(pub(crate) Option<TellId>);

impl Clone for MadeIn {
    #[inline]
    fn clone(&self) -> Self {
        Self(TellId::current().or_else(|| self.0.clone()))
    }
}
