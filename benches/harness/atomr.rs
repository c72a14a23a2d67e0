//! The baseline on loopback: atomr-cluster's TCP transport.

use std::io;
use std::sync::Arc;

use atomr_cluster::{GossipPdu, GossipTransport, RemoteMessageSink, TcpClusterTransport};
use atomr_core::actor::Address;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// It spawns on the runtime of whoever calls it, and its queues have no bounds.
#[derive(Clone)]
pub struct TcpNode(Arc<TcpClusterTransport>);

impl TcpNode {
    /// A node that does not listen yet.
    pub fn new() -> Self {
        let address = Address::remote("akka.tcp", "bench", "127.0.0.1", 0);
        Self(Arc::new(TcpClusterTransport::new(address, ([127, 0, 0, 1], 0).into())))
    }

    /// Delivers tells to `sink`. Returns the node's address, and the gossip that it receives.
    pub async fn listen(
        &self,
        sink: Arc<dyn RemoteMessageSink>,
    ) -> io::Result<(Address, UnboundedReceiver<GossipPdu>)> {
        let address = self.0.listen().await?;
        let (inbox, gossip) = unbounded_channel();
        self.0.start(inbox, sink);
        Ok((address, gossip))
    }

    #[inline]
    pub fn tell(&self, to: &Address, path: String, payload: Vec<u8>) {
        self.0.send_remote(to, path, "bench".into(), payload, None);
    }

    pub fn gossip(&self, to: &Address, gossip: GossipPdu) {
        self.0.send(to, gossip);
    }
}
