//! [`Content`]: a message of the membership's gossip topic. docs/wire.md specifies it.

use serde::{Deserialize, Serialize};

use super::protocol::Message;
use super::report::Report;
use crate::messaging::gossip::membership::{MembershipGossip, Queue};
use crate::peer::Peer;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Content {
    Protocol(Message),
    /// The receiver's messages count only after it has called `JOIN` at the sender.
    JoinRequired,
    /// Any peer may send this, because it is the readiness probe.
    StatusRequest,
    Status(Report),
    /// Whatever a later release adds.
    #[serde(other)]
    Unknown,
}

impl Content {
    /// `None`, and a line in the log, if it is too large.
    pub(super) fn encode(&self) -> Option<MembershipGossip> {
        let queue = match self {
            Self::Protocol(message) if message.is_handover() => Queue::Handovers,
            _ => Queue::Heartbeats,
        };
        let encoded = MembershipGossip::encode(self, queue);
        encoded
            .inspect_err(|error| tracing::error!(%error, "cannot encode a membership message"))
            .ok()
    }

    pub(super) fn send(&self, to: &Peer) {
        if let Some(gossip) = self.encode() {
            // It fails only while the node shuts down.
            let _ = gossip.send(to);
        }
    }
}
