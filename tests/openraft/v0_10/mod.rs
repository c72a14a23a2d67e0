//! The adapter for openraft 0.10.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft_0_10::{RaftPeer, RaftTransport, serve};
use cluster_quic::simulation::unstable::Pipe;
use openraft_0_10::async_runtime::WatchReceiver;
use openraft_0_10::network::RPCOption;
use openraft_0_10::{BasicNode, Config, Raft, RaftMetrics, RaftNetworkFactory, SnapshotPolicy};

use self::store::{Data, Store, Types};

mod cluster;
mod linear;
mod rpcs;
mod store;

const RTT: Duration = Duration::from_millis(20);

/// 100 Mbit/s for all that a node sends.
fn uplink() -> Pipe {
    Pipe { rate: Some(12_500_000.0), delay: RTT / 2, queue: 1_000_000, ..Pipe::default() }
}

fn option() -> RPCOption {
    RPCOption::new(Duration::from_secs(1))
}

async fn client(from: &ClusterTransport, id: u64, to: &ClusterTransport) -> RaftPeer<Types, Data> {
    RaftTransport::<Types, Data>::new(from).new_client(id, &BasicNode::new(to.address())).await
}

struct Raft010Node {
    transport: ClusterTransport,
    raft: Raft<Types, Store>,
    store: Store,
}

impl Raft010Node {
    /// Uses openraft's default timeouts. Pre-votes are off, because they would hide missed heartbeats.
    async fn start(id: u64, transport: ClusterTransport) -> Self {
        let store = Store::default();
        Self::with(id, transport, store.clone(), store).await
    }

    async fn with(id: u64, transport: ClusterTransport, log: Store, store: Store) -> Self {
        let config = Config {
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            enable_pre_vote: Some(false),
            ..Config::default()
        };
        let network = RaftTransport::new(&transport);
        let raft = Raft::new(id, Arc::new(config), network, log, store.clone()).await.unwrap();
        serve(&transport, &raft, || async { Ok(Data::default()) }).unwrap();
        Self { transport, raft, store }
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    async fn until(&self, what: &str, holds: impl Fn(&RaftMetrics<Types>) -> bool + Send) {
        self.raft.wait(Some(Duration::from_secs(10))).metrics(holds, what).await.unwrap();
    }
}
