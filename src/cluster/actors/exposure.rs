//! The actors that other nodes can reach, by their path.

use std::any::{Any, type_name};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use atomr_core::actor::{ActorRef, UntypedActorRef};
use serde::de::DeserializeOwned;

use super::ActorsCore;
use super::checks::{compare_types, no_receiver, undecodable};
use super::mailbox::Mailbox;
use super::remote::RemoteActor;
use super::token::RealSender;
use crate::messaging::sink::{Arrival, Undelivered};
use crate::payload::cbor;
use crate::util::sync::{Mutex, RwLock};
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::{AskHeader, Header};

/// Tells apart the actors that are exposed at one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ExposureId(u64);

/// An actor that other nodes can reach.
pub(super) struct Exposed {
    pub(super) actor: Box<dyn Target>,
    pub(super) id: ExposureId,
    /// As in `/user/greeter`.
    path: String,
    pub(super) mailbox: Arc<Mailbox>,
    /// The remote actor that has sent the latest message. Its next one can share this reference, which is slow to make.
    pub(super) latest_sender: Mutex<Weak<RemoteActor>>,
    exposed_by: Weak<ActorsCore>,
    /// Set before its watchers are told.
    is_retired: AtomicBool,
}

/// Takes an actor's messages from the wire, whatever their type.
pub(super) trait Target: Any + Send + Sync {
    /// `message` is the payload of `tell` without its header.
    fn deliver(
        &self,
        actors: &ActorsCore,
        mailbox: &Arc<Mailbox>,
        tell: &RemoteTellRef<'_>,
        sender: RealSender,
        arrival: Option<Arrival<'_>>,
    ) -> Result<(), Undelivered>;
    fn untyped(&self) -> UntypedActorRef;
    fn has_ended(&self) -> bool;
}

impl<M: DeserializeOwned + Send + 'static> Target for ActorRef<M> {
    fn deliver(
        &self,
        actors: &ActorsCore,
        mailbox: &Arc<Mailbox>,
        tell: &RemoteTellRef<'_>,
        sender: RealSender,
        arrival: Option<Arrival<'_>>,
    ) -> Result<(), Undelivered> {
        let path = tell.target_path;
        let expected = type_name::<M>();
        let got = tell.manifest;
        let mismatch = || format!("the actor {path} expects `{expected}`, but received `{got}`");
        let of_sender = compare_types(expected, got).ok_or_else(|| undecodable(mismatch()))?;
        if self.is_terminated() {
            return Err(no_receiver(format!("the actor {} has stopped", tell.target_path)));
        }
        let (header, message) = Header::split(tell.payload);
        let age = header.and_then(|header| header.ask).map(AskHeader::age).unwrap_or_default();
        let message = actors.decode(of_sender, message, age).map_err(|cause| match of_sender {
            cbor::Sender::SameType => undecodable(format!("`{got}` cannot be decoded: {cause}")),
            cbor::Sender::Namesake => undecodable(format!("{}: {cause}", mismatch())),
        })?;
        mailbox.enqueue(actors, self, message, sender, tell, arrival);
        Ok(())
    }

    fn untyped(&self) -> UntypedActorRef {
        self.as_untyped()
    }

    fn has_ended(&self) -> bool {
        self.is_terminated()
    }
}

impl ActorsCore {
    pub(super) fn expose<M: DeserializeOwned + Send + 'static>(
        &self,
        actor: &ActorRef<M>,
    ) -> Arc<Exposed> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let path = actor.path().to_string_without_address();
        let exposed = Arc::new(Exposed {
            actor: Box::new(actor.clone()),
            id: ExposureId(NEXT_ID.fetch_add(1, Ordering::Relaxed)),
            path: path.clone(),
            mailbox: Arc::new(Mailbox::new(self, actor)),
            latest_sender: Mutex::default(),
            exposed_by: self.this.clone(),
            is_retired: AtomicBool::new(false),
        });
        self.manifests.write().insert(type_name::<M>());
        self.exposures.0.write().entry(path).or_default().push(Arc::clone(&exposed));
        self.startup.changed.notify_waiters();
        exposed
    }
}

impl Exposed {
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(super) fn typed<M: Send + 'static>(&self) -> Option<&ActorRef<M>> {
        let actor: &dyn Any = &*self.actor;
        actor.downcast_ref()
    }

    /// Withdraws an actor that has stopped, and tells its watchers.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
        if let Some(actors) = self.exposed_by.upgrade() {
            actors.startup.on_stopped(&self.path);
            actors.exposures.remove(self);
            actors.tell_watchers(self.id, &self.path);
        }
    }
}

/// A path can have several actors, because a parent does not wait for its children when it stops, and its successor starts new ones.
/// The one that was exposed last and still lives gets the messages.
#[derive(Default)]
pub(super) struct Exposures(RwLock<foldhash::HashMap<String, Vec<Arc<Exposed>>>>);

impl Exposures {
    /// Whether `actor`, which has this `path`, is exposed.
    pub(super) fn contains<M: Send + 'static>(&self, path: &str, actor: &ActorRef<M>) -> bool {
        // Only the clones of one reference share the memory of their path.
        let is_same = |exposed: &Arc<Exposed>| {
            exposed.typed::<M>().is_some_and(|other| std::ptr::eq(other.path(), actor.path()))
        };
        self.0.read().get(path).is_some_and(|at_path| at_path.iter().any(is_same))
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
