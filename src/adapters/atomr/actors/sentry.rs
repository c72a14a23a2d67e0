//! [`Sentry`]: runs beside each exposed actor, and tells its watchers on other nodes when it stops.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use atomr_core::actor::{
    Actor, ActorPath, ActorRef, ActorSystem, ActorSystemError, Context, Props,
};
use atomr_core::prelude::async_trait;

use super::{Inner, TERMINATED};
use crate::wire::address::Address;

/// How many watchers on other nodes an actor has at most.
const MOST: usize = 10_000;

/// If there are so many, those that have not repeated their request for so long lose their places. Watchers repeat
/// it four times in each `idle_timeout`.
const SILENT: Duration = Duration::from_secs(600);

/// An actor, because atomr tells only actors when an actor stops.
pub(super) struct Sentry<M: Send + 'static> {
    actor: ActorRef<M>,
    exposed_by: Weak<Inner>,
    /// Set before it withdraws the actor.
    has_stopped: Arc<AtomicBool>,
    /// Each watcher's node and its path there, and when it last said that it watches.
    watchers: HashMap<(Address, String), Instant>,
}

/// Says that an actor on another node begins or ends to watch.
pub(super) struct Watcher {
    pub(super) node: Address,
    pub(super) path: String,
    pub(super) watches: bool,
}

impl<M: Send + 'static> Sentry<M> {
    pub(super) fn start(
        system: &ActorSystem,
        exposed_by: &Arc<Inner>,
        actor: &ActorRef<M>,
        has_stopped: Arc<AtomicBool>,
    ) -> Result<ActorRef<Watcher>, ActorSystemError> {
        // Names must be unique within an actor system, which may have several nodes.
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let name = format!("cluster-quic-sentry-{}", STARTED.fetch_add(1, Ordering::Relaxed));
        let (actor, exposed_by) = (actor.clone(), Arc::downgrade(exposed_by));
        let new = move || Self {
            actor: actor.clone(),
            exposed_by: exposed_by.clone(),
            has_stopped: Arc::clone(&has_stopped),
            watchers: HashMap::new(),
        };
        system.actor_of(Props::create(new), &name)
    }
}

#[async_trait]
impl<M: Send + 'static> Actor for Sentry<M> {
    type Msg = Watcher;

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        ctx.watch(&self.actor);
        if self.actor.is_terminated() {
            ctx.stop_self();
        }
    }

    async fn handle(&mut self, ctx: &mut Context<Self>, watcher: Watcher) {
        let Watcher { node, path, watches } = watcher;
        self.watchers.remove(&(node.clone(), path.clone()));
        if watches {
            if self.watchers.len() >= MOST {
                self.watchers.retain(|_, heard| heard.elapsed() < SILENT);
            }
            if self.watchers.len() < MOST {
                self.watchers.insert((node, path), Instant::now());
            }
        }
        // The actor may have stopped just before it was to be watched. Watchers repeat their request, so this is
        // noticed then.
        if self.actor.is_terminated() {
            ctx.stop_self();
        }
    }

    async fn on_terminated(&mut self, ctx: &mut Context<Self>, _: &ActorPath) {
        ctx.stop_self();
    }

    /// The actor has stopped, or the whole actor system stops.
    async fn post_stop(&mut self, ctx: &mut Context<Self>) {
        let Some(exposed_by) = self.exposed_by.upgrade() else { return };
        let path = self.actor.path().to_string_without_address();
        self.has_stopped.store(true, Ordering::Release);
        exposed_by.withdraw(&path, ctx.path());
        for ((node, watcher), _) in self.watchers.drain() {
            exposed_by.remote(&node, &watcher).notify(TERMINATED, Some(&path));
        }
    }
}
