//! Notices calls whose owners have stopped polling them.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::util::lists::push_pruning;
use crate::util::sync::Mutex;
use crate::util::yielding::after_ready_tasks;

/// How long an owner may take to poll a call that was sent, and is woken.
const POLL_GRACE: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The call waits for a permit, capacity, a connection or a stream.
    Queued,
    Sent,
}

/// Finds the calls to one peer whose owners ignore a wake-up.
pub(crate) struct Watchdog {
    pub(crate) runtime: Handle,
    /// The calls that were woken, by [`Phase`]. Each list has a task, except while it is `None`.
    woken: [Mutex<Option<Vec<Woken>>>; 2],
}

/// A call that was woken, and how often it had been polled by then.
type Woken = (Weak<dyn Watched>, u64);

pub(crate) trait Watched: Send + Sync {
    /// Starts a helper task if the call has still been polled so many times.
    fn help_unless_polled(self: Arc<Self>, polls: u64);
}

impl Watchdog {
    pub(crate) fn new(runtime: &Handle) -> Arc<Self> {
        Arc::new(Self { runtime: runtime.clone(), woken: Default::default() })
    }

    pub(crate) fn watch(self: &Arc<Self>, phase: Phase, call: Woken) {
        let mut woken = self.woken[phase as usize].lock();
        let idle = woken.is_none();
        // Most calls end right after their wake-up. Pruning frees them while they are still in this thread's cache.
        push_pruning(woken.get_or_insert_default(), call, |(call, _)| call.strong_count() > 0);
        drop(woken);
        if idle {
            self.runtime.spawn(Arc::clone(self).run(phase));
        }
    }

    async fn run(self: Arc<Self>, phase: Phase) {
        while let Some(woken) = self.take(phase) {
            match phase {
                // Queued calls wake each other in turn, so delays would add up.
                Phase::Queued => after_ready_tasks().await,
                Phase::Sent => sleep(POLL_GRACE).await,
            }
            for (call, polls) in woken {
                if let Some(call) = call.upgrade() {
                    call.help_unless_polled(polls);
                }
            }
        }
    }

    fn take(&self, phase: Phase) -> Option<Vec<Woken>> {
        let mut woken = self.woken[phase as usize].lock();
        woken.take_if(|woken| woken.is_empty());
        woken.as_mut().map(mem::take)
    }
}
