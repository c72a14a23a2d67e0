//! While a node starts, a message waits for an actor that may still be exposed, as a topic's does for its handler.

use std::collections::HashSet;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::ActorsCore;
use crate::messaging::tell::routes::STARTING;
use crate::util::standby::time::wait_until;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, has_passed};

#[derive(Default)]
pub(super) struct Startup {
    state: Mutex<State>,
    /// Notified when an actor is exposed, and when the end is set.
    pub(super) changed: Notify,
}

#[derive(Default)]
struct State {
    /// `None` while the node takes no tells yet, or waits to join its cluster.
    end: Option<Instant>,
    /// The paths whose actors have stopped already.
    stopped: HashSet<String>,
}

impl Startup {
    /// The node has begun to take tells, or has joined.
    pub(super) fn end_soon(&self) {
        self.state.lock().end.get_or_insert_with(|| Instant::now() + STARTING);
        self.changed.notify_waiters();
    }

    /// Undoes [`end_soon`](Self::end_soon).
    pub(super) fn prolong(&self) {
        self.state.lock().end = None;
    }

    pub(super) fn on_stopped(&self, path: &str) {
        let mut state = self.state.lock();
        // A node that never takes tells would collect them for ever.
        if state.end.is_some_and(|end| Instant::now() < end) {
            state.stopped.insert(path.into());
        } else {
            state.stopped = HashSet::new();
        }
    }
}

impl ActorsCore {
    /// `None` if a message to `path`, which has no actor, has to fail now.
    pub(super) fn wait_for_actor(&self, path: &str) -> Option<BoxFuture<'static, ()>> {
        if !self.may_yet_expose(path) {
            return None;
        }
        let actors = self.this.upgrade()?;
        let path = path.to_owned();
        Some(Box::pin(async move {
            loop {
                let changed = actors.startup.changed.notified();
                if actors.exposures.get(&path).is_some() || !actors.may_yet_expose(&path) {
                    return;
                }
                let end = actors.startup.state.lock().end;
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = wait_until(end) => {}
                    () = actors.node.shutting_down() => return,
                }
            }
        }))
    }

    fn may_yet_expose(&self, path: &str) -> bool {
        let state = self.startup.state.lock();
        !has_passed(state.end) && !state.stopped.contains(path) && self.node.is_running()
    }
}
