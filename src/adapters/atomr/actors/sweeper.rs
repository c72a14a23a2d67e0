//! [`Sweeper`]: notices that exposed actors have stopped.
//!
//! Only polling finds them all. atomr drops a watch request that arrives after an actor was told to stop, notifies no watcher if
//! `pre_start` or `post_stop` panics, and stops the watchers too when the system terminates. So atomr's own notice only makes the
//! sweeper look sooner, for the actors that somebody watches.

use std::sync::Arc;
use std::time::Duration;

use atomr_core::actor::{ActorRef, ActorSystem};
use tokio::time::sleep;

use super::exposure::{Exposed, Sentry};
use crate::util::sync::Mutex;

const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Lengthens the interval with the number of actors, which bounds the share of CPU time.
const INTERVAL_PER_ACTOR: Duration = Duration::from_micros(20);

/// One task and one [`Sentry`] run while any actor is exposed.
#[derive(Clone, Default)]
pub(super) struct Sweeper(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    actors: Vec<Arc<Exposed>>,
    sentry: Option<ActorRef<Arc<Exposed>>>,
}

impl Sweeper {
    pub(super) fn add(&self, system: &ActorSystem, exposed: Arc<Exposed>) {
        let exposed_by = exposed.exposed_by.clone();
        let mut state = self.0.lock();
        state.actors.push(exposed);
        if state.actors.len() > 1 {
            return;
        }
        drop(state);
        // Without the lock, because atomr calls the application's observer. The list cannot become empty before the task runs.
        let sentry = Sentry::start(system, exposed_by);
        self.0.lock().sentry = sentry;
        tokio::spawn(self.clone().run());
    }

    /// Has atomr report the end of this actor. If it has ended, the sentry stops waiting for a report that may never come.
    pub(super) fn watch(&self, exposed: &Arc<Exposed>) {
        let sentry = self.0.lock().sentry.clone();
        if let Some(sentry) = sentry.filter(|sentry| !sentry.is_terminated()) {
            sentry.tell(Arc::clone(exposed));
        }
    }

    async fn run(self) {
        while let left @ 1.. = self.sweep() {
            sleep(MIN_INTERVAL.max(INTERVAL_PER_ACTOR * left)).await;
        }
    }

    /// Returns how many actors are left.
    fn sweep(&self) -> u32 {
        let mut state = self.0.lock();
        let ended = Vec::from_iter(state.actors.extract_if(.., |it| it.actor.has_ended()));
        let left = state.actors.len();
        state.actors.iter().for_each(|exposed| exposed.sweep_mailbox());
        if let Some(sentry) = state.sentry.take_if(|_| left == 0) {
            sentry.stop();
        }
        drop(state);
        for exposed in ended {
            if exposed.retire() {
                self.watch(&exposed);
            }
        }
        left.try_into().unwrap_or(u32::MAX)
    }
}
