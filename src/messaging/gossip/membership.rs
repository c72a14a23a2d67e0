//! The gossip topic of an actor cluster's membership. It bypasses the interceptor, and carries no context: a heartbeat cannot wait
//! for either, and a member answers anybody. So its receiver decides whose messages count.

use std::sync::{Arc, Weak};

use serde::Serialize;

use super::GossipHandlers;
use crate::error::{HandlerExists, HandlerId, SendError};
use crate::payload::cbor;
use crate::payload::scratch::Scratch;
use crate::peer::Peer;
use crate::wire::frame::{FrameError, RemoteTellRef};
use crate::wire::typed::{MANIFEST, MEMBERSHIP_TOPIC};

/// Its methods run on the task that reads the peer's gossip, so they must not block.
pub(crate) trait MembershipReceiver: Send + Sync + 'static {
    /// Fails with the reason why `payload` cannot be decoded.
    fn on_message(&self, from: &Peer, payload: &[u8]) -> Result<(), String>;

    /// Sees each frame of raw gossip. Unless it returns `true`, that also goes to the node's inbox.
    fn takes_raw_gossip(&self, _from: &Peer, _frame: &[u8]) -> bool {
        false
    }
}

impl GossipHandlers {
    /// The node keeps no strong reference, because the receiver may hold the node.
    pub(crate) fn set_membership(
        &self,
        receiver: &Arc<impl MembershipReceiver>,
    ) -> Result<(), HandlerExists> {
        let receiver: Weak<dyn MembershipReceiver> = Arc::downgrade(receiver) as _;
        let exists = |_| HandlerExists::new(HandlerId::GossipTopic(MEMBERSHIP_TOPIC));
        self.membership.set(receiver).map_err(exists)?;
        let _ = self.has_topics.set(());
        Ok(())
    }

    pub(super) fn membership(&self) -> Option<Arc<dyn MembershipReceiver>> {
        self.membership.get()?.upgrade()
    }
}

/// The topic has two queues for each peer, and a full one displaces only its own messages.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Queue {
    Heartbeats,
    Handovers,
}

/// A message of the topic, which is encoded once for all its receivers.
pub(crate) struct MembershipGossip {
    payload: Scratch,
    queue: Queue,
}

impl MembershipGossip {
    pub(crate) fn encode(message: &impl Serialize, queue: Queue) -> Result<Self, FrameError> {
        let mut payload = Scratch::new();
        cbor::encode_counting(message, &mut payload.0)?;
        Ok(Self { payload, queue })
    }

    pub(crate) fn send(&self, to: &Peer) -> Result<(), SendError<()>> {
        let queue = match self.queue {
            Queue::Heartbeats => MEMBERSHIP_TOPIC,
            Queue::Handovers => "cluster-quic/membership (handovers)",
        };
        let frame = RemoteTellRef {
            target_path: MEMBERSHIP_TOPIC,
            manifest: MANIFEST,
            payload: &self.payload,
            sender_path: None,
        };
        to.send_topic(queue, &frame)
    }
}

impl Peer {
    /// Whether an interceptor of this node sees the peer's requests.
    pub(crate) fn is_intercepted(&self) -> bool {
        self.core.pipeline.upgrade().is_some_and(|pipeline| pipeline.incoming.is_set())
    }

    /// Sends the peer this node's context, which otherwise only a request does.
    pub(crate) fn show_context(&self) {
        self.core.send_context();
    }
}
