//! [`Triggers`]: the timers and the watches of an instance. Each gives it a message of its own.
//!
//! They have no task and enter no mailbox. The instance looks here between two messages, so they end with it and cannot pile up.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_core::actor::ActorPath;
use tokio::time::Instant;

use super::Slot;
use crate::cluster::actors::ActorsCore;
use crate::cluster::actors::watch::Watcher;
use crate::cluster::entities::naming::EntityError;
use crate::util::sync::Mutex;
use crate::util::text::escape;

/// The most timers and watches that one instance has at a time.
const MAX_TRIGGERS: usize = 100_000;

/// A message of the entity's type.
pub(in crate::cluster::entities) type Message = Box<dyn Any + Send>;

pub(in crate::cluster::entities) enum Source {
    Once(Message),
    /// With this interval.
    Repeated(Arc<dyn Fn() -> Message + Send + Sync>, Duration),
}

#[derive(Default)]
pub(in crate::cluster::entities) struct Triggers {
    /// Spares the lock to the instances that have never had one.
    is_used: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The fencing number of the instance that is running.
    instance: Option<u64>,
    /// Boxed, because a node of the map has room for eleven, and most instances have one.
    entries: BTreeMap<u64, Box<Entry>>,
    /// Each with its number.
    by_time: BTreeSet<(Instant, u64)>,
    /// The number of the repeated timer whose handler is running.
    fired: Option<u64>,
}

struct Entry {
    /// `None` for a watch whose actor still runs, and for a time that never comes.
    due: Option<Instant>,
    source: Source,
    _watch: Option<Box<Watch>>,
}

/// Dropping it ends the watch.
struct Watch {
    actors: Arc<ActorsCore>,
    number: u64,
    target: ActorPath,
}

/// A timer or a watch of an [`Instance`](crate::atomr::Instance). It ends with its instance, but not when this handle is dropped.
#[derive(Clone)]
#[doc(alias("Timer", "Cancellable"))]
pub struct Trigger {
    slot: Weak<Slot>,
    number: u64,
}

impl Trigger {
    /// Ends the timer or the watch. No handler begins for it after a call from the entity's own handler.
    pub fn cancel(&self) {
        if let Some(slot) = self.slot.upgrade() {
            let entry = slot.triggers.state.lock().remove(self.number);
            // Without the lock, because that runs the application's destructors.
            drop(entry);
        }
    }

    fn new(slot: &Arc<Slot>) -> Self {
        // Unique in the process, because it names a watcher.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self { slot: Arc::downgrade(slot), number: NEXT.fetch_add(1, Ordering::Relaxed) }
    }

    /// For the instance with this `fence`. It does nothing if that has ended.
    pub(in crate::cluster::entities) fn after(
        slot: &Arc<Slot>,
        fence: u64,
        delay: Duration,
        source: Source,
    ) -> Result<Self, EntityError> {
        let trigger = Self::new(slot);
        let entry = Entry { due: Instant::now().checked_add(delay), source, _watch: None };
        slot.triggers.add(fence, trigger.number, entry)?;
        slot.on_new_trigger();
        Ok(trigger)
    }

    /// The same for the end of the actor at `target`.
    pub(in crate::cluster::entities) fn watching(
        slot: &Arc<Slot>,
        fence: u64,
        actors: &Arc<ActorsCore>,
        target: &ActorPath,
        message: Message,
    ) -> Result<Self, EntityError> {
        let trigger = Self::new(slot);
        let number = trigger.number;
        let watch = Watch { actors: Arc::clone(actors), number, target: target.clone() };
        let entry =
            Entry { due: None, source: Source::Once(message), _watch: Some(Box::new(watch)) };
        if slot.triggers.add(fence, number, entry)?
            && let Err(error) = actors.watch(trigger.clone(), watcher_path(number), target)
        {
            tracing::warn!(target = %escape(&target.to_string()), %error, "cannot watch this actor, so it is treated as stopped");
            trigger.on_terminated(target.clone());
        }
        Ok(trigger)
    }
}

impl fmt::Debug for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trigger")
    }
}

impl Watcher for Trigger {
    fn has_stopped(&self) -> bool {
        self.slot
            .upgrade()
            .is_none_or(|slot| !slot.triggers.state.lock().entries.contains_key(&self.number))
    }

    fn on_terminated(&self, _: ActorPath) {
        let Some(slot) = self.slot.upgrade() else { return };
        let mut state = slot.triggers.state.lock();
        if let Some(entry) = state.remove(self.number) {
            state.insert(self.number, Entry { due: Some(Instant::now()), ..entry });
        }
        slot.on_new_trigger();
    }
}

fn watcher_path(number: u64) -> String {
    format!("/temp/watch-{number}")
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.actors.unwatch(watcher_path(self.number), &self.target);
    }
}

impl Triggers {
    pub(in crate::cluster::entities) fn open(&self, fence: u64) {
        self.state.lock().instance = Some(fence);
    }

    /// Ends them all. That runs the destructors of their messages.
    pub(in crate::cluster::entities) fn close(&self) {
        let ended = std::mem::take(&mut *self.state.lock());
        self.is_used.store(false, Ordering::Relaxed);
        drop(ended);
    }

    /// Returns whether the instance with this `fence` still runs.
    fn add(&self, fence: u64, number: u64, entry: Entry) -> Result<bool, EntityError> {
        let mut state = self.state.lock();
        if state.instance != Some(fence) {
            return Ok(false);
        }
        if state.entries.len() >= MAX_TRIGGERS {
            return Err(EntityError::TooManyTriggers { max: MAX_TRIGGERS });
        }
        state.insert(number, entry);
        self.is_used.store(true, Ordering::Relaxed);
        Ok(true)
    }

    /// When the first is due.
    pub(in crate::cluster::entities) fn next(&self) -> Option<Instant> {
        if !self.is_used.load(Ordering::Relaxed) {
            return None;
        }
        self.state.lock().by_time.first().map(|(due, _)| *due)
    }

    /// Takes the first, if it is due.
    pub(in crate::cluster::entities) fn fire(&self) -> Option<Source> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let (due, number) = *state.by_time.first().filter(|(due, _)| *due <= now)?;
        let mut entry = state.remove(number)?;
        let Source::Repeated(make, interval) = &entry.source else {
            drop(state);
            return Some(entry.source);
        };
        let fired = Source::Repeated(Arc::clone(make), *interval);
        entry.due = due.checked_add(*interval);
        state.insert(number, entry);
        state.fired = Some(number);
        Some(fired)
    }

    /// The handler for the last [`fire`](Self::fire) has ended. If a repeated timer is due again, it skips that time and waits for a
    /// whole interval. Otherwise a slow one would leave the mailbox only one message in each of its turns.
    pub(in crate::cluster::entities) fn on_handled(&self, now: Instant) {
        let mut state = self.state.lock();
        let Some(number) = state.fired.take() else { return };
        let Some(mut entry) = state.remove(number) else { return };
        if let Source::Repeated(_, interval) = entry.source
            && entry.due.is_some_and(|due| due <= now)
        {
            entry.due = now.checked_add(interval);
        }
        state.insert(number, entry);
    }
}

impl State {
    fn insert(&mut self, number: u64, entry: Entry) {
        self.by_time.extend(entry.due.map(|due| (due, number)));
        self.entries.insert(number, Box::new(entry));
    }

    fn remove(&mut self, number: u64) -> Option<Entry> {
        let entry = self.entries.remove(&number)?;
        if let Some(due) = entry.due {
            self.by_time.remove(&(due, number));
        }
        Some(*entry)
    }
}

impl Source {
    /// Runs the application's code. `M` must be the type of the entity's messages.
    pub(in crate::cluster::entities) fn into_message<M: 'static>(self) -> M {
        let message = match self {
            Self::Once(message) => message,
            Self::Repeated(make, _) => make(),
        };
        *message.downcast().expect("only its instance can add a trigger")
    }
}
