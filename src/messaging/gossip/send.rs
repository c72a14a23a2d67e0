//! Queues gossip, and writes its lane.

use std::sync::atomic::Ordering;

use serde::Serialize;

use crate::backend::BackendLink;
use crate::error::{AssociationError, SendError};
use crate::peer::Peer;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::outbound::{Refused, Wake};
use crate::peer::shared::refusal;
use crate::wire::frame::RemoteTellRef;
use crate::wire::lane::Lane;

impl Peer {
    /// Queues a raw gossip message. Never blocks or waits. If the gossip queue is full, its oldest messages are dropped.
    ///
    /// Prefer a [`GossipTopic`](crate::GossipTopic). Raw gossip has atomr's encoding, bincode, which names no field and no variant.
    /// So all nodes need the same type, which can only gain variants at its end: the receiver refuses what it would misread. A value that
    /// flattens a field, or omits one with `skip_serializing_if`, is an error.
    /// And a node has one type for all raw gossip, so you cannot use it alongside a membership adapter.
    ///
    /// While the peer is unreachable, a message stays queued for up to [`retention`](crate::ConfigBuilder::retention), and may
    /// reach the peer after a restart. So put a timestamp into messages that can become stale.
    ///
    /// # Errors
    /// [`Encode`](SendError::Encode), [`TooLarge`](SendError::TooLarge) or [`ShuttingDown`](SendError::ShuttingDown).
    /// [`Membership`](SendError::Membership) if this node's membership adapter exchanges gossip with the peer.
    pub fn send_gossip<G: Serialize + ?Sized>(&self, gossip: &G) -> Result<(), SendError<()>> {
        if self.core.has_adapter.load(Ordering::Relaxed) {
            return Err(SendError::Membership(()));
        }
        self.gossip_pushed(self.core.gossip.push(gossip))
    }

    /// Queues a packet of a membership adapter.
    #[cfg(any(feature = "foca", feature = "chitchat"))]
    pub(crate) fn send_membership(&self, packet: &[u8]) -> Result<(), SendError<()>> {
        self.note_adapter();
        self.gossip_pushed(self.core.gossip.push(serde_bytes::Bytes::new(packet)))
    }

    /// Notes that the peer runs a membership adapter.
    #[cfg(any(feature = "foca", feature = "chitchat"))]
    pub(crate) fn note_adapter(&self) {
        self.core.has_adapter.store(true, Ordering::Relaxed);
    }

    /// Queues a message of a gossip topic.
    pub(crate) fn send_topic(
        &self,
        topic: &'static str,
        message: &RemoteTellRef<'_>,
    ) -> Result<(), SendError<()>> {
        self.gossip_pushed(self.core.gossip.push_topic(topic, message))
    }

    fn gossip_pushed(&self, pushed: Result<Wake, Refused>) -> Result<(), SendError<()>> {
        if pushed.map_err(|refused| refusal(refused, ()))? == Wake::Driver {
            self.core.wake.notify_one();
        }
        Ok(())
    }
}

pub(crate) async fn write<L: BackendLink>(
    negotiated: &NegotiatedLink<L>,
    epoch: u64,
) -> Result<(), AssociationError> {
    let gossip = &negotiated.peer.gossip;
    negotiated.write_lane(Lane::Gossip, 0, &gossip.ready, || gossip.take(epoch)).await
}
