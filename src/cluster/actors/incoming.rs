//! [`Incoming`]: passes the tells that a node receives to its exposed actors.

use std::sync::Arc;

use super::checks::{MAX_PATH, compare_types, no_receiver, undecodable};
use super::exposure::Exposed;
use super::remote::RemoteActor;
use super::token::RealSender;
use super::{ActorsCore, NO_REPLY, REPLY, STOP, TERMINATED, UNWATCH, WATCH, split};
use crate::messaging::mailbox::bytes_in_mailbox;
use crate::messaging::sink::{Arrival, Obstacle, RemoteMessageSink, Undelivered};
use crate::payload::raw;
use crate::transport::ClusterTransport;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::Header;

fn not_exposed(path: &str) -> Undelivered {
    no_receiver(format!("no actor is exposed at {path}"))
}

/// The node's sink: it passes tells to the exposed actors, and the rest to the application's own sink.
pub(super) struct Incoming {
    pub(super) actors: Arc<ActorsCore>,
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
    pub(super) actors: Arc<ActorsCore>,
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
        if has_typed_message(&tell) && self.actors.manifests.read().iter().any(is_same) {
            return Err(not_exposed(tell.target_path));
        }
        self.sink.deliver_or_return(arrival, tell)
    }
}

impl ActorsCore {
    /// Without an `arrival` the tell is from this node, and never has to wait. `others` gets the tells that are for no exposed actor.
    pub(super) fn receive(
        &self,
        arrival: Option<Arrival<'_>>,
        tell: RemoteTellRef<'_>,
        others: Option<&dyn RemoteMessageSink>,
    ) -> Result<(), Undelivered> {
        let from = arrival.map_or(&self.own, Arrival::sender);
        let path = tell.target_path;
        let (header, message) = Header::split(tell.payload);
        // The application's own tells may begin with any bytes.
        if header.is_some_and(|header| header.is_withdrawn) && raw::is_marked(message) {
            return Err(no_receiver("the ask has ended before it was sent".into()));
        }
        if tell.sender_path.is_some_and(|sender| sender.len() > MAX_PATH) {
            return Err(undecodable("the sender's path is too long".into()));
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
                if let Some(arrival) = arrival {
                    arrival.check_memory(bytes_in_mailbox(&tell), &exposed.mailbox)?;
                }
                let sender =
                    sender.map_or(RealSender::None, |sender| self.sender(from, sender, &exposed));
                exposed.actor.deliver(self, &exposed.mailbox, &tell, sender, arrival)?;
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
        if address == self.own
            && let Some(exposed) = self.exposures.get(path)
        {
            return RealSender::Local(exposed.actor.untyped());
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
        _ => !has_sink || (tell.target_path.starts_with("/user/") && has_typed_message(tell)),
    }
}

fn has_typed_message(tell: &RemoteTellRef<'_>) -> bool {
    let (_, message) = Header::split(tell.payload);
    raw::is_marked(message)
}
