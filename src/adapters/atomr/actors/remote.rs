//! [`RemoteActor`]: a handle to an actor on another node, which sends its messages.

use std::any::type_name;
use std::fmt;
use std::sync::{Arc, OnceLock};

use atomr_core::actor::{
    ActorPath, ActorRef, RemoteRef, RemoteSystemMsg, Sender, SerializedMessage,
};
use bytes::BytesMut;
use serde::Serialize;

use super::{STOP, TERMINATED, UNWATCH, WATCH};
use crate::error::{PeerError, SendError};
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::transport::{WeakTransport, no_peer};
use crate::util::text::escape;
use crate::wire::address::Address;
use crate::wire::codec;
use crate::wire::frame::RemoteTellRef;

/// Returns a handle for answering the actor that sent the present message, if it is on another node. `M` is the type
/// of its messages. Pass `ctx.sender()`.
///
/// The sender must have sent with `tell_from`, and must be [exposed](super::RemoteActors::expose_actor) on its node.
pub fn remote_sender<M: Serialize + Send + 'static>(sender: &Sender) -> Option<ActorRef<M>> {
    match sender {
        Sender::Remote { handle, .. } => Some(typed(Arc::clone(handle))),
        _ => None,
    }
}

/// An actor on another node.
pub(super) struct RemoteActor {
    pub(super) path: ActorPath,
    /// The path without the address.
    pub(super) target: String,
    pub(super) address: Address,
    /// Empty until something is sent. Messages may name any sender, and nodes that nobody sends to must not take up
    /// places among the known peers.
    pub(super) peer: OnceLock<Peer>,
    pub(super) transport: WeakTransport,
    pub(super) node: Arc<NodeState>,
}

impl fmt::Debug for RemoteActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteActor({})", escape(&self.path.to_string()))
    }
}

/// Marks a message that could not be encoded. Its payload is the error's text.
const NOT_ENCODED: u32 = u32::MAX;

/// atomr's number for bincode.
const BINCODE: u32 = 1;

/// Gives `actor` the type of its messages.
pub(super) fn typed<M: Serialize + Send + 'static>(actor: Arc<dyn RemoteRef>) -> ActorRef<M> {
    let serialize = |message: M, sender: Option<ActorPath>| {
        let mut payload = BytesMut::new();
        let encoded = codec::encode(&message, &mut payload);
        let (serializer_id, payload) = match encoded {
            Ok(()) => (BINCODE, payload.into()),
            Err(error) => (NOT_ENCODED, error.to_string().into_bytes()),
        };
        SerializedMessage { serializer_id, manifest: type_name::<M>().into(), payload, sender }
    };
    ActorRef::from_remote(actor, Arc::new(serialize))
}

impl RemoteActor {
    pub(super) fn peer(&self) -> Result<&Peer, PeerError> {
        if let Some(peer) = self.peer.get() {
            return Ok(peer);
        }
        let transport = self.transport.upgrade().ok_or(PeerError::ShuttingDown)?;
        let peer = transport.peer(&self.address)?;
        Ok(self.peer.get_or_init(|| peer))
    }

    fn send(
        &self,
        manifest: &str,
        payload: &[u8],
        sender_path: Option<&str>,
    ) -> Result<(), SendError<()>> {
        let tell = RemoteTellRef { target_path: &self.target, manifest, payload, sender_path };
        self.peer().map_err(|error| no_peer(error, ()))?.send_over_budget(&tell)
    }

    /// Sends one of the manifests that are no message, about the actor at the path `other`.
    pub(super) fn notify(&self, manifest: &str, other: Option<&str>) {
        match self.send(manifest, &[], other) {
            // A node that ends needs no death watch.
            Ok(()) | Err(SendError::ShuttingDown(())) => {}
            Err(error) => self.not_sent(manifest, &error),
        }
    }

    /// Logs that a message is lost, because `ActorRef::tell` returns no error.
    fn not_sent(&self, message: &str, error: &dyn fmt::Display) {
        if self.node.may_log(std::time::Instant::now()) {
            let (path, error) = (escape(&self.path.to_string()), escape(&error.to_string()));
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
        if serializer_id == NOT_ENCODED {
            return self.not_sent(&manifest, &String::from_utf8_lossy(&payload));
        }
        let sender = sender.as_ref().map(path_for_others);
        if let Err(error) = self.send(&manifest, &payload, sender.as_deref()) {
            self.not_sent(&manifest, &error);
        }
    }

    fn tell_system(&self, message: RemoteSystemMsg) {
        let (manifest, other) = match &message {
            RemoteSystemMsg::Stop => (STOP, None),
            RemoteSystemMsg::Watch { watcher } => (WATCH, Some(watcher)),
            RemoteSystemMsg::Unwatch { watcher } => (UNWATCH, Some(watcher)),
            RemoteSystemMsg::Terminated { actor } => (TERMINATED, Some(actor)),
        };
        self.notify(manifest, other.map(path_for_others).as_deref());
    }
}

/// The path of `actor` for another node: short if the actor is on this node, else with its address.
fn path_for_others(actor: &ActorPath) -> String {
    match actor.address.has_local_scope() {
        true => actor.to_string_without_address(),
        false => actor.to_string(),
    }
}
