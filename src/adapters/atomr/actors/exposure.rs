//! The actors that other nodes can reach, by their path.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use atomr_core::actor::{Actor, ActorPath, ActorRef, ActorSystem, Context, Props, UntypedActorRef};
use atomr_core::prelude::async_trait;
use serde::de::DeserializeOwned;

use super::Inner;
use super::mailbox::{Mailbox, RealSender};
use super::remote::RemoteActor;
use crate::messaging::sink::{Arrival, Undelivered};
use crate::node_state::NodeState;
use crate::util::sync::{Mutex, RwLock};
use crate::wire::frame::RemoteTellRef;

/// Tells apart the actors that are exposed at one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ExposureId(u64);

/// An actor that other nodes can reach.
pub(super) struct Exposed {
    pub(super) actor: Box<dyn Target>,
    pub(super) id: ExposureId,
    /// As in `/user/greeter`.
    pub(super) path: String,
    pub(super) mailbox: Mailbox,
    /// The remote actor that has sent the latest message. Its next one can share this reference, which is slow to make.
    pub(super) latest_sender: Mutex<Weak<RemoteActor>>,
    pub(super) node: Arc<NodeState>,
    pub(super) exposed_by: Weak<Inner>,
    /// Set before its watchers are told.
    is_retired: AtomicBool,
}

/// Takes an actor's messages from the wire, whatever their type.
pub(super) trait Target: Any + Send + Sync {
    fn deliver(
        &self,
        actors: &Inner,
        exposed: &Arc<Exposed>,
        tell: &RemoteTellRef<'_>,
        sender: RealSender,
        arrival: Option<Arrival<'_>>,
    ) -> Result<(), Undelivered>;
    fn untyped(&self) -> UntypedActorRef;
    fn has_ended(&self) -> bool;
    fn watch_from(&self, sentry: &mut Context<Sentry>);
}

/// A path can have several actors, because a parent does not wait for its children when it stops, and its successor starts new ones.
/// The one that was exposed last and still lives gets the messages.
#[derive(Default)]
pub(super) struct Exposures(RwLock<foldhash::HashMap<String, Vec<Arc<Exposed>>>>);

impl Exposed {
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(super) fn typed<M: Send + 'static>(&self) -> Option<&ActorRef<M>> {
        let actor: &dyn Any = &*self.actor;
        actor.downcast_ref()
    }

    /// Withdraws an actor that has stopped, and tells its watchers. Returns `false` if that was done before.
    pub(super) fn retire(&self) -> bool {
        if self.is_retired.swap(true, Ordering::AcqRel) {
            return false;
        }
        self.close_mailbox();
        if let Some(actors) = self.exposed_by.upgrade() {
            actors.startup.on_stopped(&self.path);
            actors.exposures.remove(self);
            actors.tell_watchers(self.id, &self.path);
        }
        true
    }
}

impl Exposures {
    /// Returns the new exposure. `None` if the actor has one already, or has stopped.
    pub(super) fn add<M: DeserializeOwned + Send + 'static>(
        &self,
        exposed_by: &Inner,
        actor: &ActorRef<M>,
    ) -> Option<Arc<Exposed>> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let path = actor.path().to_string_without_address();
        // Only the clones of one reference share the memory of their path.
        let is_same = |other: &Arc<Exposed>| {
            other.typed::<M>().is_some_and(|other| std::ptr::eq(other.path(), actor.path()))
        };
        let mut all = self.0.write();
        if actor.is_terminated() || all.get(&path).is_some_and(|known| known.iter().any(is_same)) {
            return None;
        }
        let exposed = Arc::new(Exposed {
            actor: Box::new(actor.clone()),
            id: ExposureId(NEXT_ID.fetch_add(1, Ordering::Relaxed)),
            path: path.clone(),
            mailbox: Mailbox::default(),
            latest_sender: Mutex::default(),
            node: Arc::clone(&exposed_by.node),
            exposed_by: exposed_by.this.clone(),
            is_retired: AtomicBool::new(false),
        });
        all.entry(path).or_default().push(Arc::clone(&exposed));
        Some(exposed)
    }

    /// The actor that gets the messages to `path`, or else one there that has stopped just now.
    pub(super) fn get(&self, path: &str) -> Option<Arc<Exposed>> {
        let all = self.0.read();
        let (first, later) = all.get(path)?.split_first()?;
        Some(Arc::clone(later.iter().rfind(|it| !it.actor.has_ended()).unwrap_or(first)))
    }

    pub(super) fn all_at(&self, path: &str) -> Vec<Arc<Exposed>> {
        self.0.read().get(path).cloned().unwrap_or_default()
    }

    fn remove(&self, exposed: &Exposed) {
        let mut all = self.0.write();
        let Some(at_path) = all.get_mut(&exposed.path) else { return };
        at_path.retain(|other| other.id != exposed.id);
        if at_path.is_empty() {
            all.remove(&exposed.path);
        }
    }
}

/// An actor, because atomr tells only actors when an actor stops. It watches those that it is sent, and forgets those that have stopped.
pub(super) struct Sentry {
    /// A closure, because [`Inner`] in a field would make each of the actor's methods slow to compile.
    sweep_path: Arc<dyn Fn(&str) + Send + Sync>,
}

impl Sentry {
    pub(super) fn start(
        system: &ActorSystem,
        exposed_by: Weak<Inner>,
    ) -> Option<ActorRef<Arc<Exposed>>> {
        // An actor system may have several nodes.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = format!("cluster-quic-sentry-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let sweep_path = Arc::new(move |path: &str| {
            let Some(actors) = exposed_by.upgrade() else { return };
            let at_path = actors.exposures.all_at(path);
            at_path.iter().filter(|it| it.actor.has_ended()).for_each(|it| _ = it.retire());
        });
        let new = move || Self { sweep_path: sweep_path.clone() };
        system.actor_of(Props::create(new), &name).ok()
    }
}

#[async_trait]
impl Actor for Sentry {
    type Msg = Arc<Exposed>;

    async fn handle(&mut self, ctx: &mut Context<Self>, exposed: Arc<Exposed>) {
        exposed.actor.watch_from(ctx);
    }

    async fn on_terminated(&mut self, _: &mut Context<Self>, path: &ActorPath) {
        (self.sweep_path)(&path.to_string_without_address());
    }
}
