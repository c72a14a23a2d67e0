//! Which tasks are actors. A wait in an actor holds up its mailbox, and so can be part of a deadlock.
//!
//! atomr does not say in which task an actor runs. That shows only when the actor finishes its first message from a mailbox that
//! the node observes.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::task;

use crate::util::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct ActorTasks {
    known: Mutex<foldhash::HashSet<task::Id>>,
    /// How many actors have a message, and have not finished one yet.
    unknown: AtomicUsize,
}

impl ActorTasks {
    pub(crate) fn has_caller(&self) -> bool {
        task::try_id().is_some_and(|id| self.known.lock().contains(&id))
    }

    pub(crate) fn may_have(&self, id: task::Id) -> bool {
        self.unknown.load(Ordering::Relaxed) > 0 || self.known.lock().contains(&id)
    }
}

#[cfg(feature = "atomr")]
impl ActorTasks {
    /// Counts an actor as `after` instead of `before`.
    pub(crate) fn replace(&self, before: ActorTask, after: ActorTask) {
        match after {
            ActorTask::Uncounted => {}
            ActorTask::Unknown => _ = self.unknown.fetch_add(1, Ordering::Relaxed),
            ActorTask::Known(id) => _ = self.known.lock().insert(id),
        }
        match before {
            ActorTask::Uncounted => {}
            ActorTask::Unknown => _ = self.unknown.fetch_sub(1, Ordering::Relaxed),
            ActorTask::Known(id) => _ = self.known.lock().remove(&id),
        }
    }
}

#[cfg(feature = "atomr")]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ActorTask {
    /// It has had no message yet, or it has stopped.
    #[default]
    Uncounted,
    Unknown,
    Known(task::Id),
}
