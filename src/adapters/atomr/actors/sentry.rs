//! [`Sentry`]: runs beside each exposed actor, and tells its watchers on other nodes when it stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use atomr_core::actor::{
    Actor, ActorPath, ActorRef, ActorSystem, ActorSystemError, Context, Props,
};
use atomr_core::prelude::async_trait;

use super::Inner;

/// Tells apart the actors that are exposed at one path, one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ExposureId(u64);

impl ExposureId {
    /// Unique in the process, because it also names the sentry, and an actor system may have several nodes.
    pub(super) fn next() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// An actor, because atomr tells only actors when an actor stops.
pub(super) struct Sentry<M: Send + 'static> {
    actor: ActorRef<M>,
    /// A closure, because [`Inner`] in a field would make each of the actor's methods slow to compile.
    on_stop: Arc<dyn Fn() + Send + Sync>,
}

impl<M: Send + 'static> Sentry<M> {
    pub(super) fn start(
        system: &ActorSystem,
        exposed_by: &Arc<Inner>,
        actor: &ActorRef<M>,
        id: ExposureId,
        has_stopped: Arc<AtomicBool>,
    ) -> Result<ActorRef<()>, ActorSystemError> {
        let (actor, exposed_by) = (actor.clone(), Arc::downgrade(exposed_by));
        let path = actor.path().to_string_without_address();
        let on_stop = Arc::new(move || {
            let Some(exposed_by) = exposed_by.upgrade() else { return };
            has_stopped.store(true, Ordering::Release);
            exposed_by.withdraw(&path, id);
            exposed_by.tell_watchers(id, &path);
        });
        let new = move || Self { actor: actor.clone(), on_stop: on_stop.clone() };
        system.actor_of(Props::create(new), &format!("cluster-quic-sentry-{}", id.0))
    }
}

#[async_trait]
impl<M: Send + 'static> Actor for Sentry<M> {
    type Msg = ();

    async fn pre_start(&mut self, ctx: &mut Context<Self>) {
        ctx.watch(&self.actor);
        if self.actor.is_terminated() {
            ctx.stop_self();
        }
    }

    async fn handle(&mut self, _: &mut Context<Self>, (): ()) {}

    async fn on_terminated(&mut self, ctx: &mut Context<Self>, _: &ActorPath) {
        ctx.stop_self();
    }

    /// The actor has stopped, or the whole actor system stops.
    async fn post_stop(&mut self, _: &mut Context<Self>) {
        (self.on_stop)();
    }
}
