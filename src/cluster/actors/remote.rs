//! [`RemoteActor`]: a handle to an actor on another node, which sends its messages.

use std::any::type_name;
use std::fmt;
use std::sync::{Arc, LazyLock, OnceLock, Weak};

use atomr_core::actor::{
    ActorPath, ActorRef, Address as AtomrAddress, PathElement, RemoteRef, RemoteSystemMsg,
    SerializedMessage,
};
use bytes::BytesMut;
use serde::Serialize;

use super::{ActorsCore, REPLY, STOP, TERMINATED, UNWATCH, WATCH};
use crate::error::{CallError, PeerError, SendError};
use crate::messaging::mailbox::{Trace, Undeliverable};
use crate::messaging::sink::{Obstacle, Undelivered};
use crate::node_state::NodeState;
use crate::payload::raw::encode_message;
use crate::payload::scratch::Scratch;
use crate::peer::Peer;
use crate::transport::{WeakTransport, no_peer};
use crate::util::text::escape;
use crate::wire::address::Address;
use crate::wire::frame::{FrameError, RemoteTellRef};
use crate::wire::mailbox::Header;
use crate::wire::typed::MAX_PLAIN;

/// An actor that is reached by its path: on another node, or through an [`ActorHandle`](super::ActorHandle) on this one.
pub(crate) struct RemoteActor {
    pub(super) path: ActorPath,
    /// The path without the address.
    pub(super) target: String,
    pub(super) address: Address,
    /// Empty until something is sent. Messages may name any sender, and nodes that nobody sends to must not take up
    /// places among the known peers.
    pub(super) peer: OnceLock<Peer>,
    pub(super) transport: WeakTransport,
    pub(super) node: Arc<NodeState>,
    /// Set if the actor is on this node.
    pub(super) local: Option<Weak<ActorsCore>>,
}

impl fmt::Debug for RemoteActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteActor({})", escape(&self.path.to_string()))
    }
}

/// Marks a message that could not be encoded. Its payload is the error's text.
const NOT_ENCODED: u32 = u32::MAX;

/// Marks a message that is too large. Its payload is its length, in native byte order.
const TOO_LARGE: u32 = u32::MAX - 1;

/// Marks a message in this library's encoding, for which atomr has no serializer.
const ENCODED: u32 = u32::MAX - 2;

/// Gives `actor` the type of its messages.
pub(super) fn typed<M: Serialize + Send + 'static>(actor: Arc<dyn RemoteRef>) -> ActorRef<M> {
    let serialize = |message: M, sender: Option<ActorPath>| {
        let mut payload = BytesMut::new();
        let (serializer_id, payload) = match encode_message(&message, &mut payload) {
            Ok(()) => (ENCODED, payload.into()),
            Err(FrameError::TooLarge { len, .. }) => (TOO_LARGE, len.to_ne_bytes().into()),
            Err(error) => (NOT_ENCODED, error.to_string().into_bytes()),
        };
        SerializedMessage { serializer_id, manifest: type_name::<M>().into(), payload, sender }
    };
    ActorRef::from_remote(actor, Arc::new(serialize))
}

pub(super) fn encode<M: Serialize>(message: &M) -> Result<Scratch, FrameError> {
    let mut payload = Scratch::new();
    encode_message(message, &mut payload.0)?;
    Ok(payload)
}

/// The payload of `message` behind `header`. The error comes with the header alone, for the message's dead letter.
pub(crate) fn encode_behind<M: Serialize>(
    header: &Header<'_>,
    message: &M,
) -> Result<Scratch, (FrameError, Scratch)> {
    let mut payload = Scratch::new();
    header.encode(&mut payload.0);
    let header_len = payload.len();
    match encode_message(message, &mut payload.0) {
        Ok(()) => Ok(payload),
        Err(error) => {
            payload.0.truncate(header_len);
            Err((error, payload))
        }
    }
}

impl RemoteActor {
    pub(super) fn peer(&self) -> Result<&Peer, PeerError> {
        if let Some(peer) = self.peer.get() {
            return Ok(peer);
        }
        let peer = self.transport.peer_or_self(&self.address)?;
        Ok(self.peer.get_or_init(|| peer))
    }

    pub(crate) fn tell<'a>(&'a self, manifest: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
        RemoteTellRef { target_path: &self.target, manifest, payload, sender_path: None }
    }

    /// Sends a message, or reports it as lost and returns why. `trace` follows it, unless the actor is on this node.
    pub(super) fn send(
        &self,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), CallError> {
        // Straight into the mailbox, which keeps the order with what is sent through the actor's own reference.
        if let Some(actors) = self.local.as_ref().and_then(Weak::upgrade) {
            return actors.receive(None, *tell, None).map_err(|Undelivered(obstacle)| {
                let Obstacle::Refused(refusal, text) = obstacle else {
                    unreachable!("a local message never waits")
                };
                self.report(tell, Undeliverable::at_receiver(CallError::refused(refusal, text)))
            });
        }
        self.queue(tell, trace).map_err(|error| self.report(tell, error.into()))
    }

    fn queue(
        &self,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), SendError<()>> {
        let peer = self.peer().map_err(|error| no_peer(error, ()))?;
        match tell.manifest {
            // These enter no mailbox, so they must not wait for one.
            STOP | WATCH | UNWATCH | TERMINATED | REPLY => peer.mailboxes().notify(tell),
            _ => peer.mailboxes().send(tell, trace),
        }
    }

    /// Reports a message as lost, and returns the cause.
    pub(crate) fn report(&self, tell: &RemoteTellRef<'_>, why: Undeliverable) -> CallError {
        let cause = why.cause.clone();
        self.log_not_sent(tell.manifest, &cause);
        match self.peer() {
            Ok(peer) if self.node.is_running() => why.report(peer, tell),
            _ => {
                let dead_letters = self.transport.upgrade().map(|node| node.dead_letters());
                why.report_directly(&self.node, dead_letters, &self.address, tell);
            }
        }
        cause
    }

    /// Sends a message that is no ask. A loss is reported.
    pub(super) fn send_from(&self, manifest: &str, payload: &[u8], sender: Option<&ActorPath>) {
        let sender = sender.filter(|path| !is_no_sender(path)).map(path_for_others);
        let tell = RemoteTellRef { sender_path: sender.as_deref(), ..self.tell(manifest, payload) };
        let _reported = self.send(&tell, None);
    }

    /// Sends a manifest of death watch, about the actor at the path `other`.
    pub(super) fn notify(&self, manifest: &str, other: &str) {
        let tell = RemoteTellRef { sender_path: Some(other), ..self.tell(manifest, &[]) };
        if let Some(actors) = self.local.as_ref().and_then(Weak::upgrade) {
            let _never_refused = actors.receive(None, tell, None);
            return;
        }
        match self.queue(&tell, None) {
            // An ended association needs no death watch.
            Ok(()) | Err(SendError::ShuttingDown(()) | SendError::Quarantined(())) => {}
            Err(error) => self.log_not_sent(manifest, &error),
        }
    }

    fn log_not_sent(&self, message: &str, error: &dyn fmt::Display) {
        if self.node.may_log(std::time::Instant::now()) {
            let path = escape(&self.path.to_string());
            let error = escape(&error.to_string());
            tracing::warn!(target = %path, message, %error, "message to an actor not sent");
        }
    }
}

impl RemoteRef for RemoteActor {
    fn path(&self) -> &ActorPath {
        &self.path
    }

    fn tell_serialized(&self, message: SerializedMessage) {
        let SerializedMessage { serializer_id, manifest, payload, sender } = message;
        let error = match serializer_id {
            NOT_ENCODED => FrameError::Encode(String::from_utf8_lossy(&payload).into()),
            TOO_LARGE => {
                let len = payload.try_into().map_or(usize::MAX, usize::from_ne_bytes);
                FrameError::TooLarge { len, max: MAX_PLAIN }
            }
            _ => return self.send_from(&manifest, &payload, sender.as_ref()),
        };
        self.report(&self.tell(&manifest, &[]), error.into());
    }

    fn tell_system(&self, message: RemoteSystemMsg) {
        let (manifest, other) = match &message {
            RemoteSystemMsg::Stop => {
                let _reported = self.send(&self.tell(STOP, &[]), None);
                return;
            }
            RemoteSystemMsg::Watch { watcher } => (WATCH, watcher),
            RemoteSystemMsg::Unwatch { watcher } => (UNWATCH, watcher),
            RemoteSystemMsg::Terminated { actor } => (TERMINATED, actor),
        };
        self.notify(manifest, &path_for_others(other));
    }
}

/// The path in the sender of a message that has none.
pub(super) static NO_PATH: LazyLock<ActorPath> = LazyLock::new(|| {
    let (protocol, system) = Default::default();
    ActorPath::root(AtomrAddress { protocol, system, host: None, port: None })
});

pub(super) fn is_no_sender(path: &ActorPath) -> bool {
    *path == *NO_PATH
}

/// The path of `actor` for another node: short if the actor is on this node, else with its address.
fn path_for_others(actor: &ActorPath) -> String {
    if !actor.address.has_local_scope() {
        return actor.to_string();
    }
    // atomr's `to_string_without_address` grows its string several times.
    let names = actor.elements.iter().map(PathElement::as_str);
    let mut path = String::with_capacity(names.clone().map(|name| 1 + name.len()).sum());
    names.for_each(|name| path.extend(["/", name]));
    if path.is_empty() { "/".into() } else { path }
}
