//! [`Incoming`]: passes the tells that a node receives to its exposed actors.

use std::any::{Any, type_name};
use std::sync::Arc;

use atomr_core::actor::{ActorRef, Sender, UntypedActorRef};
use serde::de::DeserializeOwned;

use super::sentry::Watcher;
use super::{Inner, STOP, TERMINATED, UNWATCH, WATCH};
use crate::messaging::sink::RemoteMessageSink;
use crate::wire::address::Address;
use crate::wire::codec;
use crate::wire::frame::RemoteTellRef;

/// The greatest length of a sender's path in bytes. A message holds a copy of it, in parts.
const MAX_PATH: usize = 4096;

/// Takes an actor's messages from the wire, whatever their type.
pub(super) trait Target: Any + Send + Sync {
    fn deliver(&self, tell: &RemoteTellRef<'_>, sender: Sender) -> Result<(), String>;
    fn untyped(&self) -> UntypedActorRef;
    fn has_ended(&self) -> bool;
}

impl<M: DeserializeOwned + Send + 'static> Target for ActorRef<M> {
    fn deliver(&self, tell: &RemoteTellRef<'_>, sender: Sender) -> Result<(), String> {
        if tell.manifest != type_name::<M>() {
            let (path, takes, got) = (tell.target_path, type_name::<M>(), tell.manifest);
            return Err(format!("the actor {path} expects `{takes}`, but received `{got}`"));
        }
        if self.is_terminated() {
            return Err(format!("the actor {} has stopped", tell.target_path));
        }
        self.tell_from(codec::decode(tell.payload).map_err(|error| error.to_string())?, sender);
        Ok(())
    }

    fn untyped(&self) -> UntypedActorRef {
        self.as_untyped()
    }

    fn has_ended(&self) -> bool {
        self.is_terminated()
    }
}

/// The node's sink: it passes tells to the exposed actors, and the rest to the application's own sink.
pub(super) struct Incoming {
    pub(super) actors: Arc<Inner>,
    pub(super) others: Option<Arc<dyn RemoteMessageSink>>,
}

impl RemoteMessageSink for Incoming {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let _ = self.try_deliver(from, tell);
    }

    fn try_deliver(&self, from: &Address, tell: RemoteTellRef<'_>) -> Result<(), String> {
        let (actors, path) = (&self.actors, tell.target_path);
        if tell.sender_path.is_some_and(|sender| sender.len() > MAX_PATH) {
            return Err("the sender's path is too long".into());
        }
        let exposed = actors.exposed(path);
        match (tell.manifest, tell.sender_path, exposed) {
            (STOP, _, exposed) => {
                if let Some(exposed) = exposed {
                    exposed.actor.untyped().stop();
                }
            }
            (TERMINATED, Some(actor), _) => actors.terminated(from, actor, path),
            (WATCH | UNWATCH, Some(watcher), Some(exposed)) => exposed.sentry.tell(Watcher {
                node: from.clone(),
                path: watcher.into(),
                watches: tell.manifest == WATCH,
            }),
            (WATCH, Some(watcher), None) => {
                // Within the budgets, unlike what actors send: the peer chooses how often it asks, and asks again.
                let (target_path, sender_path) = (watcher, Some(path));
                let (manifest, payload) = (TERMINATED, &[][..]);
                let answer = RemoteTellRef { target_path, manifest, payload, sender_path };
                if let Ok(peer) = actors.remote(from, watcher).peer() {
                    let _ = peer.send(&answer);
                }
            }
            (UNWATCH, ..) => {}
            (_, sender, Some(exposed)) => {
                let sender = sender.map_or(Sender::None, |sender| actors.sender(from, sender));
                exposed.actor.deliver(&tell, sender)?;
            }
            (_, _, None) => match &self.others {
                Some(others) => others.try_deliver(from, tell)?,
                None => return Err(format!("no actor is exposed at {path}")),
            },
        }
        Ok(())
    }
}
