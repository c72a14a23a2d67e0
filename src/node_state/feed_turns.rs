//! Lets only a few of a node's subscriptions encode items in one round of the scheduler.
//!
//! The runtime has no priorities, so gossip waits behind every task that is ready. A thousand busy subscriptions would delay it for
//! hundreds of milliseconds. They wait for a semaphore instead, where they delay no other task.
//!
//! A task holds its permits while it yields, and never while it polls the application's stream, because that may block.

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;

use crate::util::yielding::after_ready_tasks;

/// So many small batches run in one round, and can share packets.
const PERMITS_PER_WORKER: usize = 16;
/// A batch takes one permit for each such length.
pub(crate) const SMALL_BATCH_BYTES: usize = 1024;
/// A longer batch takes no more permits, because it ends after a [`TURN`](crate::util::yielding::TURN).
const MAX_PERMITS_PER_BATCH: usize = 4;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Load {
    /// The stream had another item right after its last batch.
    Busy,
    /// The subscription is new, or has waited for its item. A broadcast can wake many of those at once.
    Quiet,
    /// The last batch was small and cheap, and the stream had no more.
    Light,
}

/// A queue for each [`Load`], so that a subscription does not wait for all that cost more.
pub(crate) struct FeedTurns {
    busy: Semaphore,
    quiet: Semaphore,
    light: Semaphore,
}

impl FeedTurns {
    /// For subscriptions that run on `runtime`.
    pub(crate) fn new(runtime: &Handle) -> Self {
        let permits = PERMITS_PER_WORKER * runtime.metrics().num_workers();
        let [busy, quiet, light] = [permits; 3].map(Semaphore::new);
        Self { busy, quiet, light }
    }

    /// The same if gossip has another runtime. A broadcast then takes no turns, each of which would wait for the application's tasks.
    pub(crate) fn isolated(runtime: &Handle) -> Self {
        Self { quiet: Semaphore::new(Semaphore::MAX_PERMITS), ..Self::new(runtime) }
    }

    /// Before a batch of about `len` bytes: waits for a later round if this one is full. Returns whether it was.
    pub(crate) async fn wait(&self, load: Load, len: usize) -> bool {
        let queue = self.queue(load);
        let is_full = queue.available_permits() == 0;
        if is_full {
            let _permits = queue.acquire_many(permits_for(len) as u32).await;
            // The longer yield lets the connection send what the last round has encoded.
            if len > SMALL_BATCH_BYTES { yield_now().await } else { after_ready_tasks().await }
        }
        is_full
    }

    /// After a batch of `len` bytes: counts it for this round. Keep the result until the task has yielded.
    pub(crate) fn count(&self, load: Load, len: usize) -> Option<SemaphorePermit<'_>> {
        let queue = self.queue(load);
        queue.try_acquire_many(permits_for(len).min(queue.available_permits()) as u32).ok()
    }

    fn queue(&self, load: Load) -> &Semaphore {
        match load {
            Load::Busy => &self.busy,
            Load::Quiet => &self.quiet,
            Load::Light => &self.light,
        }
    }
}

fn permits_for(len: usize) -> usize {
    (len / SMALL_BATCH_BYTES).clamp(1, MAX_PERMITS_PER_BATCH)
}
