//! Finds the nodes that run atomr's own daemon, or release 0.2. Their membership is raw gossip, so they ignore the topic.
//!
//! Neither side may found a cluster beside the other. So this node sends them *probes*, each of which is an atomr `Status` whose clock
//! has one key that no daemon knows.

use std::collections::BTreeSet;

use atomr_cluster::{GossipPdu, VectorClock};

use crate::cluster::daemon::is_introduction;
use crate::transport::ClusterTransport;
use crate::wire::address::Address;

/// For a peer that answers no ping. A daemon responds to any key, and release 0.2 takes this one for a request for its status.
const QUESTION_KEY: &str = "cluster-quic/2:AQA";

/// For a peer that has sent a `Status`. Release 0.2 founds no cluster while it gets gossip that it cannot read.
const NOTICE_KEY: &str = "cluster-quic/probe";

/// What such a node has sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Foreign {
    Status,
    /// A daemon's request to join.
    Introduction,
    Other,
}

pub(super) fn is_probe(pdu: &GossipPdu) -> bool {
    let GossipPdu::Status { version, .. } = pdu else { return false };
    [QUESTION_KEY, NOTICE_KEY].iter().any(|key| version.versions.contains_key(*key))
}

/// `None` for gossip of the application that only happens to decode as a `pdu`.
pub(super) fn classify(sender: &Address, pdu: &GossipPdu) -> Option<Foreign> {
    let (from, foreign) = match pdu {
        GossipPdu::Status { from, .. } => (from, Foreign::Status),
        GossipPdu::Envelope { from, state, .. } if is_introduction(state) => {
            (from, Foreign::Introduction)
        }
        GossipPdu::Envelope { from, .. } | GossipPdu::Merge { from, .. } => (from, Foreign::Other),
        _ => return None,
    };
    // atomr prints a numeric IPv6 host without brackets, so the address is not compared whole.
    let is_own_address =
        from.contains(sender.system()) && from.ends_with(&format!(":{}", sender.port()));
    is_own_address.then_some(foreign)
}

/// The peers that get a probe at the next heartbeat.
#[derive(Default)]
pub(super) struct Prober {
    unanswered: BTreeSet<Address>,
    foreign: BTreeSet<Address>,
}

impl Prober {
    pub(super) fn on_ping_sent(&mut self, peer: &Address) {
        self.unanswered.insert(peer.clone());
    }

    /// `peer` has sent a message of the topic.
    pub(super) fn on_heard(&mut self, peer: &Address) {
        self.unanswered.remove(peer);
    }

    pub(super) fn on_foreign_status(&mut self, peer: &Address) {
        self.foreign.insert(peer.clone());
    }

    pub(super) fn send_probes(&mut self, node: &ClusterTransport) {
        for address in std::mem::take(&mut self.unanswered) {
            send_probe(node, &address, QUESTION_KEY);
        }
        for address in std::mem::take(&mut self.foreign) {
            send_probe(node, &address, NOTICE_KEY);
        }
    }
}

fn send_probe(node: &ClusterTransport, to: &Address, key: &str) {
    if let Some(peer) = node.known_peer(to).filter(|peer| peer.is_connected()) {
        let version = VectorClock { versions: [(key.to_owned(), 1)].into() };
        let _ = peer.send_gossip(&GossipPdu::Status { from: node.address().to_string(), version });
    }
}
