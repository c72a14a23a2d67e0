//! [`Inbox`]: receives the membership's gossip topic, and queues what it brings for the membership's task.

use std::sync::Arc;

use atomr_cluster::GossipPdu;
use tokio::sync::mpsc;

use super::admission::{Admission, Verdict};
use super::content::Content;
use super::foreign::{self, Foreign};
use crate::messaging::gossip::membership::MembershipReceiver;
use crate::payload::cbor;
use crate::peer::Peer;
use crate::wire::frame::decode_gossip;

/// What any peer may say. It has a queue of its own, so that a flood of it displaces no heartbeat.
pub(super) enum Unadmitted {
    /// The peer has ignored a message of this node, which has to call `JOIN` there first.
    JoinRequired,
    StatusRequest,
    /// `ClusterBuilder::admit` has refused a message.
    Refused,
    Foreign(Foreign),
}

pub(super) struct Inbox {
    pub(super) admission: Arc<Admission>,
    pub(super) unadmitted: mpsc::Sender<(Peer, Unadmitted)>,
}

impl Inbox {
    fn queue(&self, from: &Peer, input: Unadmitted) {
        // Its sender repeats it.
        let _ = self.unadmitted.try_send((from.clone(), input));
    }
}

impl MembershipReceiver for Inbox {
    fn on_message(&self, from: &Peer, payload: &[u8]) -> Result<(), String> {
        match cbor::decode(payload)? {
            Content::Protocol(message) => match self.admission.receive(from, message) {
                Verdict::Counts => {}
                Verdict::Refused => self.queue(from, Unadmitted::Refused),
                Verdict::MustCallJoin => Content::JoinRequired.send(from),
            },
            Content::JoinRequired => self.queue(from, Unadmitted::JoinRequired),
            Content::StatusRequest => self.queue(from, Unadmitted::StatusRequest),
            Content::Status(_) | Content::Unknown => {}
        }
        Ok(())
    }

    fn takes_raw_gossip(&self, from: &Peer, frame: &[u8]) -> bool {
        let Ok(pdu) = decode_gossip::<GossipPdu>(frame) else { return false };
        if foreign::is_probe(&pdu) {
            return true;
        }
        if let Some(foreign) = foreign::classify(from.address(), &pdu) {
            self.queue(from, Unadmitted::Foreign(foreign));
        }
        false
    }
}
