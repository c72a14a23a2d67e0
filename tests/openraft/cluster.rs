//! Raft nodes in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft::{RaftTransport, serve, serve_group};
use openraft::network::RaftNetworkFactory;
use openraft::{BasicNode, Config, LogId, Raft, ServerState, SnapshotPolicy};

use crate::store::{Log, State, TypeConfig, Write};

/// What must happen, happens within this time, on a slow and busy machine too.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct RaftNode {
    pub(crate) id: u64,
    pub(crate) transport: ClusterTransport,
    pub(crate) raft: Raft<TypeConfig>,
    pub(crate) state: State,
}

/// Snapshots are made only when a test asks for one.
pub(crate) fn config() -> Config {
    Config {
        heartbeat_interval: 100,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    }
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
        serve_group(&transport, name, &raft).unwrap();
        Self { id, transport, raft, state }
    }

    pub(crate) async fn with(
        id: u64,
        transport: ClusterTransport,
        network: impl RaftNetworkFactory<TypeConfig>,
        config: Config,
        log: Log,
        state: State,
    ) -> Self {
        let config = Arc::new(config.validate().unwrap());
        let raft = Raft::new(id, config, network, log, state.clone()).await.unwrap();
        serve(&transport, &raft).unwrap();
        Self { id, transport, raft, state }
    }

    pub(crate) fn member(&self) -> (u64, BasicNode) {
        Self::member_at(self.id, &self.transport)
    }

    pub(crate) fn member_at(id: u64, transport: &ClusterTransport) -> (u64, BasicNode) {
        (id, BasicNode::new(transport.address()))
    }

    /// Makes a snapshot and drops all entries, so that another node can only get the snapshot.
    pub(crate) async fn snapshot_only(&self) -> LogId<u64> {
        let applied = self.raft.metrics().borrow().last_applied.unwrap();
        let wait = self.raft.wait(Some(LIMIT));
        self.raft.trigger().snapshot().await.unwrap();
        wait.snapshot(applied, "a snapshot").await.unwrap();
        self.raft.trigger().purge_log(applied.index).await.unwrap();
        wait.purged(Some(applied), "no entries").await.unwrap();
        applied
    }

    /// Ends the node at once, and tells nobody.
    pub(crate) async fn kill(self) {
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

/// Makes a cluster of these nodes.
pub(crate) async fn found(nodes: &[RaftNode]) {
    let members: BTreeMap<_, _> = nodes.iter().map(RaftNode::member).collect();
    nodes[0].raft.initialize(members).await.unwrap();
}

/// Waits until one of the nodes is the leader, and returns its place among them.
pub(crate) async fn leader(nodes: &[RaftNode]) -> usize {
    let wait = nodes[0].raft.wait(Some(LIMIT));
    let leads = |node: &RaftNode| node.raft.metrics().borrow().state == ServerState::Leader;
    wait.metrics(|_| nodes.iter().any(leads), "a leader").await.unwrap();
    nodes.iter().position(leads).unwrap()
}
