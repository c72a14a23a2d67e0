//! Raft nodes in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft_0_10::{RaftTransport, serve, serve_group};
use kit::until;
use openraft::async_runtime::WatchReceiver;
use openraft::network::NetSnapshot;
use openraft::{BasicNode, Config, RaftMetrics, RaftNetworkFactory, ServerState, SnapshotPolicy};

use crate::store::{Log, LogId, Raft, SnapshotData, State, TypeConfig, Write};
use crate::uplinks::{Uplinks, uplink};

/// What must happen, happens within this time, on a slow and busy machine too.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct RaftNode {
    pub(crate) id: u64,
    pub(crate) transport: ClusterTransport,
    pub(crate) raft: Raft,
    pub(crate) state: State,
}

/// Snapshots are made only when a test asks for one. Pre-votes are off, because they would hide missed heartbeats.
pub(crate) fn config() -> Config {
    Config {
        heartbeat_interval: 100,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        enable_pre_vote: Some(false),
        ..Config::default()
    }
}

pub(crate) async fn new_snapshot() -> std::io::Result<SnapshotData> {
    Ok(SnapshotData::default())
}

impl RaftNode {
    /// Starts a new node.
    pub(crate) async fn start(id: u64, transport: ClusterTransport) -> Self {
        let network = RaftTransport::new(&transport);
        Self::with(id, transport, network, config(), Log::default(), State::default()).await
    }

    /// Starts a node of one of several groups.
    pub(crate) async fn of_group(id: u64, transport: ClusterTransport, name: &str) -> Self {
        let (network, state) = (RaftTransport::new(&transport).group(name), State::default());
        let config = Arc::new(config().validate().unwrap());
        let raft = Raft::new(id, config, network, Log::default(), state.clone()).await.unwrap();
        serve_group(&transport, name, &raft, new_snapshot).unwrap();
        Self { id, transport, raft, state }
    }

    pub(crate) async fn with(
        id: u64,
        transport: ClusterTransport,
        network: impl RaftNetworkFactory<
            TypeConfig,
            Network: NetSnapshot<TypeConfig, SnapshotData = SnapshotData>,
        >,
        config: Config,
        log: Log,
        state: State,
    ) -> Self {
        let config = Arc::new(config.validate().unwrap());
        let raft = Raft::new(id, config, network, log, state.clone()).await.unwrap();
        serve(&transport, &raft, new_snapshot).unwrap();
        Self { id, transport, raft, state }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(crate) fn member(&self) -> (u64, BasicNode) {
        Self::member_at(self.id, &self.transport)
    }

    pub(crate) fn member_at(id: u64, transport: &ClusterTransport) -> (u64, BasicNode) {
        (id, BasicNode::new(transport.address()))
    }

    /// Makes a snapshot and drops all entries, so that another node can only get the snapshot.
    pub(crate) async fn snapshot_only(&self) -> LogId {
        let applied = self.metrics().last_applied.unwrap();
        let wait = self.raft.wait(Some(LIMIT));
        self.raft.trigger().snapshot().await.unwrap();
        wait.snapshot(applied, "a snapshot").await.unwrap();
        self.raft.trigger().purge_log(applied.index).await.unwrap();
        wait.purged(Some(applied), "no entries").await.unwrap();
        applied
    }

    /// Ends the node at once, and tells nobody.
    pub(crate) async fn kill(&self) {
        self.transport.shutdown(Duration::ZERO).await;
        self.raft.shutdown().await.unwrap();
    }

    pub(crate) async fn write(&self, key: &str, value: &str) {
        let write = Write { key: key.into(), value: value.into() };
        self.raft.client_write(write).await.unwrap();
    }

    /// Waits until the node knows a value.
    pub(crate) async fn knows(&self, key: &str, value: &str) {
        let what = format!("{key} at node {}", self.id);
        let known = |_: &_| self.state.read(key).first().is_some_and(|(_, known)| known == value);
        self.raft.wait(Some(LIMIT)).metrics(known, what).await.unwrap();
    }
}

/// A cluster of three on 100 Mbit/s, with openraft's own time limits. The first node is the leader.
pub(crate) async fn three(world: &Uplinks) -> Vec<RaftNode> {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let transport = world.node(id, uplink());
        let (network, config) = (RaftTransport::new(&transport), Config::default());
        nodes.push(
            RaftNode::with(id, transport, network, config, Log::default(), State::default()).await,
        );
    }
    found(&nodes).await;
    assert_eq!(leader(&nodes).await, 0);
    nodes[0].write("color", "red").await;
    for node in &nodes {
        node.knows("color", "red").await;
    }
    nodes
}

/// Makes a cluster of these nodes.
pub(crate) async fn found(nodes: &[RaftNode]) {
    let members: BTreeMap<_, _> = nodes.iter().map(RaftNode::member).collect();
    nodes[0].raft.initialize(members).await.unwrap();
}

/// Waits until one of the nodes is the leader and can write, and returns its place among them.
pub(crate) async fn leader(nodes: &[RaftNode]) -> usize {
    let leads = |node: &RaftNode| {
        let now = node.metrics();
        now.state == ServerState::Leader && now.last_quorum_acked.is_some()
    };
    until("a leader", || nodes.iter().any(leads)).await;
    nodes.iter().position(leads).unwrap()
}
