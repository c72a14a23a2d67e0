//! [`DaemonLink`]: connects atomr's daemon to a node, as today or as on 0.1.5.

use std::sync::Arc;

use atomr_cluster::{ClusterDaemonHandle, GossipPdu, GossipTransport};
use atomr_core::actor::Address;
use cluster_quic::{ClusterTransport, RecordingSink};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

#[derive(Clone)]
pub(super) struct DaemonLink {
    pub(super) node: ClusterTransport,
    /// Whether gossip bypasses the node's corrections.
    pub(super) is_old: bool,
}

impl DaemonLink {
    pub(super) fn start(
        &self,
        daemon: &ClusterDaemonHandle,
        sink: &Arc<RecordingSink>,
        tasks: &mut JoinSet<()>,
    ) {
        let inbox = daemon.gossip_inbox();
        if !self.is_old {
            return self.node.start(inbox, Arc::clone(sink)).unwrap();
        }
        // A tuple of one has the same bytes, but the node does not recognise it.
        let (sender, mut received) = mpsc::unbounded_channel::<(GossipPdu,)>();
        self.node.start(sender, Arc::clone(sink)).unwrap();
        tasks.spawn(async move {
            while let Some((pdu,)) = received.recv().await {
                let _ = inbox.send(pdu);
            }
        });
    }
}

impl GossipTransport for DaemonLink {
    fn send(&self, target: &Address, pdu: GossipPdu) {
        self.node.send(target, pdu);
    }
}
