//! [`Incoming`]: passes the tells that a node receives to its exposed actors.

use std::any::{Any, type_name};
use std::sync::Arc;

use atomr_core::actor::{ActorRef, Sender, UntypedActorRef};
use serde::de::DeserializeOwned;

use super::{Inner, NO_REPLY, REPLY, STOP, TERMINATED, UNWATCH, WATCH};
use crate::messaging::sink::{RemoteMessageSink, Undelivered};
use crate::payload::cbor;
use crate::wire::address::Address;
use crate::wire::call::Refusal;
use crate::wire::frame::RemoteTellRef;

/// The greatest length of a sender's path in bytes. A message holds a copy of it, in parts.
pub(super) const MAX_PATH: usize = 4096;

/// Takes an actor's messages from the wire, whatever their type.
pub(super) trait Target: Any + Send + Sync {
    fn deliver(
        &self,
        actors: &Inner,
        tell: &RemoteTellRef<'_>,
        sender: Sender,
    ) -> Result<(), Undelivered>;
    fn untyped(&self) -> UntypedActorRef;
    fn has_ended(&self) -> bool;
}

impl<M: DeserializeOwned + Send + 'static> Target for ActorRef<M> {
    fn deliver(
        &self,
        actors: &Inner,
        tell: &RemoteTellRef<'_>,
        sender: Sender,
    ) -> Result<(), Undelivered> {
        let (path, expected, got) = (tell.target_path, type_name::<M>(), tell.manifest);
        let mismatch = || format!("the actor {path} expects `{expected}`, but received `{got}`");
        let of_sender = compare_types(expected, got).ok_or_else(|| undecodable(mismatch()))?;
        if self.is_terminated() {
            return Err(no_receiver(format!("the actor {} has stopped", tell.target_path)));
        }
        let message = actors.decode(of_sender, tell.payload).map_err(|cause| match of_sender {
            cbor::Sender::SameType => undecodable(format!("`{got}` cannot be decoded: {cause}")),
            cbor::Sender::Namesake => undecodable(format!("{}: {cause}", mismatch())),
        })?;
        self.tell_from(message, sender);
        Ok(())
    }

    fn untyped(&self) -> UntypedActorRef {
        self.as_untyped()
    }

    fn has_ended(&self) -> bool {
        self.is_terminated()
    }
}

/// `None` if the names of two types differ in more than their modules.
fn compare_types(own: &str, manifest: &str) -> Option<cbor::Sender> {
    fn without_modules(name: &str) -> impl Iterator<Item = &str> {
        let paths = name.split_inclusive(['<', '>', '(', ')', '[', ']', ',', ';', '&', ' ']);
        paths.map(|path| path.rsplit_once("::").map_or(path, |(_, last)| last))
    }
    if own == manifest {
        return Some(cbor::Sender::SameType);
    }
    without_modules(own).eq(without_modules(manifest)).then_some(cbor::Sender::Namesake)
}

pub(super) fn no_receiver(text: String) -> Undelivered {
    Undelivered { refusal: Refusal::NoHandler, text }
}

fn not_exposed(path: &str) -> Undelivered {
    no_receiver(format!("no actor is exposed at {path}"))
}

pub(super) fn undecodable(text: String) -> Undelivered {
    Undelivered { refusal: Refusal::Undecodable, text }
}

/// The node's sink: it passes tells to the exposed actors, and the rest to the application's own sink.
pub(super) struct Incoming {
    pub(super) actors: Arc<Inner>,
    pub(super) others: Option<Arc<dyn RemoteMessageSink>>,
}

impl RemoteMessageSink for Incoming {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let _ = self.deliver_or_return(from, tell);
    }

    fn deliver_or_return(
        &self,
        from: &Address,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        self.actors.receive(from, tell, self.others.as_deref())
    }
}

/// The application's sink, without the messages of types that exposed actors take.
pub(super) struct NoActorMessages {
    pub(super) actors: Arc<Inner>,
    pub(super) sink: Arc<dyn RemoteMessageSink>,
}

impl RemoteMessageSink for NoActorMessages {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let _ = self.deliver_or_return(from, tell);
    }

    fn deliver_or_return(
        &self,
        from: &Address,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        if self.actors.manifests.read().contains(tell.manifest) {
            return Err(not_exposed(tell.target_path));
        }
        self.sink.deliver_or_return(from, tell)
    }
}

impl Inner {
    /// `others` gets the tells that are for no exposed actor.
    pub(super) fn receive(
        &self,
        from: &Address,
        tell: RemoteTellRef<'_>,
        others: Option<&dyn RemoteMessageSink>,
    ) -> Result<(), Undelivered> {
        let path = tell.target_path;
        if tell.sender_path.is_some_and(|sender| sender.len() > MAX_PATH) {
            return Err(undecodable("the sender's path is too long".into()));
        }
        match (tell.manifest, tell.sender_path, self.exposed(path)) {
            (REPLY | NO_REPLY, ..) => self.on_reply(&tell)?,
            (STOP, _, exposed) => {
                if let Some(exposed) = exposed {
                    exposed.actor.untyped().stop();
                }
            }
            (TERMINATED, Some(actor), _) => self.terminated(from, actor, path),
            (WATCH, Some(watcher), exposed) => {
                if !exposed.is_some_and(|exposed| self.add_watcher(&exposed, from, watcher)) {
                    self.remote(from, watcher).notify(TERMINATED, path);
                }
            }
            (UNWATCH, Some(watcher), Some(exposed)) => {
                self.remove_watcher(exposed.id, from, watcher)
            }
            (UNWATCH, ..) => {}
            (_, sender, Some(exposed)) => {
                let sender = sender.map_or(Sender::None, |sender| self.sender(from, sender));
                exposed.actor.deliver(self, &tell, sender)?;
            }
            (_, _, None) => match others {
                Some(others) => others.deliver_or_return(from, tell)?,
                None => return Err(not_exposed(path)),
            },
        }
        Ok(())
    }
}
