//! [`Incoming`]: passes the tells that a node receives to its exposed actors.

use std::any::type_name;
use std::sync::Arc;

use atomr_core::actor::{ActorRef, Context, UntypedActorRef};
use serde::de::DeserializeOwned;

use super::checks::{MAX_PATH, compare_types, no_receiver, undecodable};
use super::entities::Tag;
use super::exposure::{Exposed, Sentry, Target};
use super::mailbox::RealSender;
use super::remote::RemoteActor;
use super::{
    ASK_PATH, Inner, NO_REPLY, REPLY, STOP, TERMINATED, UNWATCH, WATCH, WITHDRAWN_PATH, split,
};
use crate::messaging::sink::{Arrival, Obstacle, RemoteMessageSink, Undelivered};
use crate::payload::{cbor, raw};
use crate::transport::ClusterTransport;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;

impl<M: DeserializeOwned + Send + 'static> Target for ActorRef<M> {
    fn deliver(
        &self,
        actors: &Inner,
        exposed: &Arc<Exposed>,
        tell: &RemoteTellRef<'_>,
        sender: RealSender,
        arrival: Option<Arrival<'_>>,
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
        exposed.enqueue(actors, self, message, sender, tell, arrival);
        Ok(())
    }

    fn untyped(&self) -> UntypedActorRef {
        self.as_untyped()
    }

    fn has_ended(&self) -> bool {
        self.is_terminated()
    }

    fn watch_from(&self, sentry: &mut Context<Sentry>) {
        if self.is_terminated() { sentry.unwatch(self) } else { sentry.watch(self) }
    }
}

fn not_exposed(path: &str) -> Undelivered {
    no_receiver(format!("no actor is exposed at {path}"))
}

/// The node's sink: it passes tells to the exposed actors, and the rest to the application's own sink.
pub(super) struct Incoming {
    pub(super) actors: Arc<Inner>,
    pub(super) others: Option<Arc<dyn RemoteMessageSink>>,
}

impl RemoteMessageSink for Incoming {
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {
        unreachable!("only the node has this sink, and it calls `deliver_or_return`")
    }

    fn deliver_or_return(
        &self,
        arrival: Arrival<'_>,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        self.actors.receive(Some(arrival), tell, self.others.as_deref())
    }
}

/// The application's sink, without the messages of types that exposed actors take.
pub(super) struct NoActorMessages {
    pub(super) actors: Arc<Inner>,
    pub(super) sink: Arc<dyn RemoteMessageSink>,
}

impl RemoteMessageSink for NoActorMessages {
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {
        unreachable!("only the node has this sink, and it calls `deliver_or_return`")
    }

    fn deliver_or_return(
        &self,
        arrival: Arrival<'_>,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        let is_same = |own: &&str| compare_types(own, tell.manifest).is_some();
        if raw::is_marked(tell.payload) && self.actors.manifests.read().iter().any(is_same) {
            return Err(not_exposed(tell.target_path));
        }
        self.sink.deliver_or_return(arrival, tell)
    }
}

impl Inner {
    /// Without an `arrival` the tell is from this node, and never has to wait. `others` gets the tells that are for no exposed actor.
    pub(super) fn receive(
        &self,
        arrival: Option<Arrival<'_>>,
        tell: RemoteTellRef<'_>,
        others: Option<&dyn RemoteMessageSink>,
    ) -> Result<(), Undelivered> {
        if let (Some(arrival), Some(tag)) = (arrival, Tag::of(&tell)) {
            return self.receive_for_entity(arrival, &tell, tag);
        }
        let from = arrival.map_or(&self.own, |arrival| arrival.peer.public_address());
        let path = tell.target_path;
        match tell.sender_path {
            Some(WITHDRAWN_PATH) => {
                return Err(no_receiver("the ask has ended before it was sent".into()));
            }
            Some(sender) if sender.len() > MAX_PATH => {
                return Err(undecodable("the sender's path is too long".into()));
            }
            _ => {}
        }
        let exposed = self.exposures.get(path);
        if exposed.is_none()
            && arrival.is_some()
            && is_for_actor(&tell, others.is_some())
            && let Some(wait) = self.wait_for_actor(path)
        {
            return Err(Undelivered(Obstacle::NotYet(wait)));
        }
        match (tell.manifest, tell.sender_path, exposed) {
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
            (UNWATCH, Some(watcher), _) => {
                for exposed in self.exposures.all_at(path) {
                    self.remove_watcher(exposed.id, from, watcher);
                }
            }
            (UNWATCH, ..) => {}
            (_, sender, Some(exposed)) => {
                if let Some(arrival) = arrival
                    && let Some(wait) =
                        exposed.wait_for_memory(&tell, &arrival.peer.memory.mailboxes)
                {
                    return Err(Undelivered(Obstacle::NotYet(wait)));
                }
                let sender =
                    sender.map_or(RealSender::None, |sender| self.sender(from, sender, &exposed));
                exposed.actor.deliver(self, &exposed, &tell, sender, arrival)?;
            }
            (_, _, None) => match others.zip(arrival) {
                Some((others, arrival)) => others.deliver_or_return(arrival, tell)?,
                None => return Err(not_exposed(path)),
            },
        }
        Ok(())
    }

    /// The sender of a message from the node at `from`. It may be on any node.
    fn sender(&self, from: &Address, path: &str, to: &Exposed) -> RealSender {
        if path == ASK_PATH {
            return RealSender::None;
        }
        let latest = to.latest_sender.lock().upgrade();
        let is_same = |actor: &Arc<RemoteActor>| actor.target == path && actor.address == *from;
        if let Some(actor) = latest.filter(is_same) {
            return RealSender::Remote(actor);
        }
        let (address, path) = match path.starts_with('/') {
            true => (from.clone(), path),
            false => match split(path) {
                Ok(split) => split,
                Err(_) => return RealSender::None,
            },
        };
        if address == self.own {
            let exposed = self.exposures.get(path);
            return exposed.map_or(RealSender::None, |it| RealSender::Local(it.actor.untyped()));
        }
        // An answer makes the node a known peer, and a member could name any number of nodes.
        let has_room = |transport: ClusterTransport| transport.has_room_for(&address);
        if address != *from && !self.transport.upgrade().is_some_and(has_room) {
            return RealSender::None;
        }
        let actor = Arc::new(self.remote(&address, path));
        *to.latest_sender.lock() = Arc::downgrade(&actor);
        RealSender::Remote(actor)
    }
}

/// Whether `tell` needs an exposed actor. If the application `has_sink`, any tell may be for that, unless it looks like an actor's.
fn is_for_actor(tell: &RemoteTellRef<'_>, has_sink: bool) -> bool {
    match tell.manifest {
        REPLY | NO_REPLY | TERMINATED | UNWATCH => false,
        STOP | WATCH => true,
        _ => !has_sink || (tell.target_path.starts_with("/user/") && raw::is_marked(tell.payload)),
    }
}
