//! Which tasks are exposed actors or entities. A wait in one of them holds up its mailbox, and so can be part of a deadlock.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::task;

use crate::util::sync::Mutex;

/// A tree, because a hash set would hold the lock while it rehashes a million entities.
#[derive(Debug, Default)]
pub(crate) struct ActorTasks(Mutex<BTreeSet<task::Id>>);

/// A task counts as an actor until this is dropped.
pub(crate) struct ActorTask {
    tasks: Arc<ActorTasks>,
    id: task::Id,
}

impl ActorTasks {
    /// Panics outside a task.
    pub(crate) fn add_caller(self: &Arc<Self>) -> ActorTask {
        let id = task::id();
        self.0.lock().insert(id);
        ActorTask { tasks: Arc::clone(self), id }
    }

    pub(crate) fn has_caller(&self) -> bool {
        task::try_id().is_some_and(|id| self.contains(id))
    }

    pub(crate) fn contains(&self, id: task::Id) -> bool {
        self.0.lock().contains(&id)
    }
}

impl ActorTask {
    pub(crate) fn is_caller(&self) -> bool {
        task::try_id() == Some(self.id)
    }
}

impl Drop for ActorTask {
    fn drop(&mut self) {
        self.tasks.0.lock().remove(&self.id);
    }
}
