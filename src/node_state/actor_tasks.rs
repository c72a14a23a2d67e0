//! Which tasks are actors. A wait in an actor holds up its mailbox, and so can be part of a deadlock.
//!
//! atomr does not say in which task an actor runs. That shows only when the actor finishes messages from a mailbox that the node observes.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::task;

use crate::util::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct ActorTasks {
    /// With the number of mailboxes that name the task.
    known: Mutex<foldhash::HashMap<task::Id, usize>>,
    /// How many actors have a message, and may run in another task than those.
    unknown: AtomicUsize,
}

impl ActorTasks {
    pub(crate) fn has_caller(&self) -> bool {
        task::try_id().is_some_and(|id| self.known.lock().contains_key(&id))
    }

    pub(crate) fn may_have(&self, id: task::Id) -> bool {
        self.unknown.load(Ordering::Relaxed) > 0 || self.known.lock().contains_key(&id)
    }
}

/// What one mailbox has shown of its actor's task. Another task can finish a message too, if that was passed on with its sender.
#[cfg(feature = "atomr")]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ActorTask {
    /// The first task that has finished two messages in a row.
    confirmed: Option<task::Id>,
    latest: Option<task::Id>,
    is_unknown: bool,
}

#[cfg(feature = "atomr")]
impl ActorTask {
    /// The caller is the actor's task.
    pub(crate) fn of_caller() -> Self {
        Self { confirmed: task::try_id(), ..Self::default() }
    }

    /// The caller has finished a message.
    #[inline]
    pub(crate) fn with_caller(self) -> Self {
        let latest = task::try_id();
        let confirmed = self.confirmed.or(latest.filter(|_| latest == self.latest));
        Self { confirmed, latest, ..self }
    }

    #[inline]
    pub(crate) fn with_messages(self, has_messages: bool) -> Self {
        Self { is_unknown: has_messages && self.confirmed.is_none(), ..self }
    }

    /// Whether the caller is known to be another task.
    pub(crate) fn excludes_caller(self) -> bool {
        self.confirmed.or(self.latest).is_some_and(|id| task::try_id() != Some(id))
    }

    fn ids(self) -> impl Iterator<Item = task::Id> {
        self.confirmed.into_iter().chain(self.latest)
    }
}

#[cfg(feature = "atomr")]
impl ActorTasks {
    #[inline]
    pub(crate) fn update(&self, task: &mut ActorTask, after: ActorTask) {
        if *task != after {
            self.replace(std::mem::replace(task, after), after);
        }
    }

    #[cold]
    fn replace(&self, before: ActorTask, after: ActorTask) {
        let mut known = self.known.lock();
        after.ids().for_each(|id| *known.entry(id).or_default() += 1);
        for id in before.ids() {
            let count = known.entry(id).and_modify(|count| *count -= 1).or_default();
            if *count == 0 {
                known.remove(&id);
            }
        }
        self.unknown.fetch_add(after.is_unknown.into(), Ordering::Relaxed);
        self.unknown.fetch_sub(before.is_unknown.into(), Ordering::Relaxed);
    }
}
