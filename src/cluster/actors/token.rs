//! [`Token`]: the sender of a message in an exposed actor's mailbox. It stands for the real sender, and says when atomr drops it.

use std::fmt;
use std::sync::Arc;

use atomr_core::actor::{
    ActorPath, RemoteRef, RemoteSystemMsg, Sender, SerializedMessage, UntypedActorRef,
};

use super::remote::{NO_PATH, RemoteActor};

/// The actor that has sent a message.
pub(super) enum RealSender {
    None,
    Local(UntypedActorRef),
    Remote(Arc<RemoteActor>),
}

/// The mailbox that has made a token.
pub(super) trait Issuer: Send + Sync {
    /// The last clone of the token of message `number` is gone.
    fn on_token_dropped(&self, number: u64);
}

pub(super) struct Token {
    pub(super) issuer: Arc<dyn Issuer>,
    pub(super) number: u64,
    pub(super) sender: RealSender,
}

impl Token {
    /// Also for a real sender of this node. `Sender::Local` has a reference count of its own, which would hide the token's clones.
    pub(super) fn into_sender(self: Arc<Self>) -> Sender {
        Sender::Remote { path: self.path().clone(), handle: self }
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        self.issuer.on_token_dropped(self.number);
    }
}

impl RemoteRef for Token {
    fn path(&self) -> &ActorPath {
        match &self.sender {
            RealSender::None => &NO_PATH,
            RealSender::Local(actor) => actor.path(),
            RealSender::Remote(actor) => &actor.path,
        }
    }

    fn tell_serialized(&self, message: SerializedMessage) {
        if let RealSender::Remote(actor) = &self.sender {
            actor.tell_serialized(message);
        }
    }

    fn tell_system(&self, message: RemoteSystemMsg) {
        match (&self.sender, message) {
            (RealSender::Remote(actor), message) => actor.tell_system(message),
            (RealSender::Local(actor), RemoteSystemMsg::Stop) => actor.stop(),
            (RealSender::Local(actor), RemoteSystemMsg::Terminated { actor: stopped }) => {
                actor.notify_watchers(stopped);
            }
            _ => {}
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.path().to_string()).finish()
    }
}
