//! A node of the cluster: a process of its own, with a part of the replicated store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_quic::openraft_0_10::{RaftTransport, serve};
use cluster_quic::{ClusterTransport, Identity};
use openraft::async_runtime::WatchReceiver;
use openraft::{BasicNode, Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};

use crate::Result;
use crate::store::{Log, Raft, SnapshotData, State, Write};

/// The leader, as a node sees it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Leader {
    /// The leader's number; 0 if the node knows none.
    pub(crate) node: u64,
    /// Grows with each election.
    pub(crate) term: u64,
}

/// Starts a node. The lines up to `serve` are all that an application needs to run Raft over this library.
async fn start(id: u64, identity: &Identity) -> Result<(ClusterTransport, Raft)> {
    let config = Config {
        heartbeat_interval: 100,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        snapshot_policy: SnapshotPolicy::Never, // `add` makes one.
        max_in_snapshot_log_to_keep: 0,
        ..Config::default()
    };
    let node = ClusterTransport::bind(crate::transport()?, identity)?;
    let (log, state) = (Log::default(), State::default());
    let network = RaftTransport::new(&node);
    let raft = Raft::new(id, Arc::new(config.validate()?), network, log, state.clone()).await?;
    serve(&node, &raft, || async { Ok(SnapshotData::default()) })?;

    node.on_call("kv/read", move |_from, prefix: String| {
        let found = state.read(&prefix);
        async move { found }
    })?;
    Ok((node, raft))
}

/// Runs a node until the first process closes its standard input.
pub(crate) async fn run(id: u64, certificates: &str) -> Result<()> {
    let (node, raft) = start(id, &crate::identity(certificates)?).await?;
    let own = raft.clone();
    // The error is the number of the leader, if another node is the leader.
    node.on_call("kv/write", move |_from, write: Write| {
        let raft = own.clone();
        async move {
            let written = raft.client_write(write).await;
            written.map(drop).map_err(|error| error.forward_to_leader().and_then(|to| to.leader_id))
        }
    })?;
    let own = raft.clone();
    node.on_call("leader", move |_from, ()| {
        let now = own.metrics().borrow_watched().clone();
        let leader = Leader { node: now.current_leader.unwrap_or(0), term: now.current_term };
        async move { leader }
    })?;
    let own = raft.clone();
    node.on_fallible_call("found", move |_from, members: BTreeMap<u64, String>| {
        let raft = own.clone();
        let members = members.into_iter().map(|(id, address)| (id, BasicNode::new(address)));
        async move { raft.initialize(members.collect::<BTreeMap<_, _>>()).await }
    })?;
    node.on_fallible_call("add", move |_from, (new, address, members)| {
        add(raft.clone(), new, address, members)
    })?;
    println!("{}", node.address());
    tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await?;
    Ok(())
}

/// Adds a node to the cluster. The leader drops all log entries before, so the new node has to get a snapshot.
async fn add(raft: Raft, new: u64, address: String, members: BTreeSet<u64>) -> Result<()> {
    let applied = raft.metrics().borrow_watched().last_applied.ok_or("nothing was written")?;
    raft.trigger().snapshot().await?;
    raft.wait(None).metrics(|now| now.snapshot >= Some(applied), "a snapshot").await?;
    raft.trigger().purge_log(applied.index).await?;
    raft.wait(None).metrics(|now| now.purged >= Some(applied), "no entries").await?;
    raft.add_learner(new, BasicNode::new(address), true).await?;
    raft.change_membership(members, false).await?;
    Ok(())
}
