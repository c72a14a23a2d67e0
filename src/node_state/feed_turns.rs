//! Lets only a few of a node's subscriptions encode items in one round of the scheduler.
//!
//! The runtime has no priorities, so gossip waits behind every task that is ready. A thousand busy subscriptions would delay it for
//! hundreds of milliseconds. They wait for a semaphore instead, where they delay no other task.
//!
//! A task holds its permit while it yields, and never while it polls the application's stream, because that may block.

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;

/// How many busy subscriptions run in one round. Each may take a whole [`TURN`](crate::util::tasks::TURN).
const BUSY_PER_WORKER: usize = 4;
/// The same for the others, whose few items should share packets.
const QUIET_PER_WORKER: usize = 16;

/// How the last batch of a subscription has ended.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// It was full, or its time was over.
    Busy,
    /// The stream had no further item.
    Quiet,
}

/// A queue for each [`Load`], so that a quiet subscription does not wait for all busy ones.
pub(crate) struct FeedTurns {
    busy: Semaphore,
    quiet: Semaphore,
}

impl FeedTurns {
    /// For subscriptions that run on `runtime`.
    pub(crate) fn new(runtime: &Handle) -> Self {
        let workers = runtime.metrics().num_workers();
        Self {
            busy: Semaphore::new(BUSY_PER_WORKER * workers),
            quiet: Semaphore::new(QUIET_PER_WORKER * workers),
        }
    }

    /// Before a batch: waits for a later round if this one is full. Returns whether it was.
    pub(crate) async fn wait(&self, load: Load) -> bool {
        let is_full = self.queue(load).available_permits() == 0;
        if is_full {
            let _permit = self.queue(load).acquire().await;
            yield_now().await;
        }
        is_full
    }

    /// After a batch: counts it for this round, with the same `load`. Keep the result until the task has yielded.
    pub(crate) fn count(&self, load: Load) -> Option<SemaphorePermit<'_>> {
        self.queue(load).try_acquire().ok()
    }

    fn queue(&self, load: Load) -> &Semaphore {
        match load {
            Load::Busy => &self.busy,
            Load::Quiet => &self.quiet,
        }
    }
}
