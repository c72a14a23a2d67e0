//! An adapter for [`openraft`] 0.10 (feature `openraft-0_10`): the network that sends Raft's messages, and the handlers that
//! receive them.
//!
//! Heartbeats, votes, entries and leader transfers are [calls](crate::Peer::call), and a snapshot is a
//! [byte stream](crate::Peer::open_stream). A heartbeat waits neither for entries nor for a snapshot, so followers do not replace a
//! healthy leader.
//!
//! You provide the log store and the state machine. Pass a [`RaftTransport`] to `Raft::new`, and call [`serve`] to handle the
//! requests of the other nodes:
//!
//! ```
//! # use std::{error::Error, io::Cursor, sync::Arc};
//! # use openraft::storage::{RaftLogStorage, RaftStateMachine};
//! # openraft::declare_raft_types!(pub TypeConfig: D = String, R = ());
//! use cluster_quic::ClusterTransport;
//! use cluster_quic::openraft_0_10::{RaftTransport, serve};
//!
//! async fn start<S: RaftStateMachine<TypeConfig, SnapshotData = Cursor<Vec<u8>>>>(
//!     id: u64,
//!     node: &ClusterTransport,
//!     log: impl RaftLogStorage<TypeConfig>,
//!     state: S,
//! ) -> Result<openraft::Raft<TypeConfig, S>, Box<dyn Error>> {
//!     let config = Arc::new(openraft::Config::default().validate()?);
//!     let raft = openraft::Raft::new(id, config, RaftTransport::new(node), log, state).await?;
//!     serve(node, &raft, || async { Ok(Cursor::default()) })?;
//!     Ok(raft)
//! }
//! ```
//!
//! `examples/raft_kv` is a replicated key-value store, and `docs/openraft.md` has the settings and limits.
//!
//! # Initialising a new cluster
//!
//! 1. Run `start` on every node, each with its own `id`.
//! 2. Make a `BTreeMap` from the id of each member to its `openraft::BasicNode`, such as `BasicNode::new("10.0.0.1:4400")`. Use the
//!    address that the member advertises, as `host:port` or as a full address.
//! 3. On one node, call `raft.initialize(members).await?` with that map. Do this only once in the cluster's life, not at each start.
//!
//! # Addresses
//!
//! A `BasicNode` must hold `host:port` or a full [`Address`](crate::Address). If you use another node type, or store something
//! other than the address in the `BasicNode`, provide the addresses with [`RaftTransport::with_addresses`].
//!
//! # Forwarding to the leader
//!
//! Only the leader can write. The other nodes can forward their writes to it over the same connections:
//!
//! ```
//! # use std::error::Error;
//! # use cluster_quic::{ClusterTransport, Peer};
//! # use openraft::{Raft, storage::RaftStateMachine};
//! # openraft::declare_raft_types!(pub TypeConfig: D = String, R = ());
//! async fn write(
//!     node: &ClusterTransport,
//!     raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>,
//!     order: String,
//! ) -> Result<(), Box<dyn Error + Send + Sync>> {
//!     let Err(error) = raft.client_write(order.clone()).await else { return Ok(()) };
//!     let leader = error.forward_to_leader().and_then(|to| to.leader_node.as_ref());
//!     let leader = node.peer_at(&leader.ok_or("no leader")?.addr)?;
//!     Ok(leader.call("orders/write", &order).await?)
//! }
//!
//! # fn example(node: &ClusterTransport, raft: &Raft<TypeConfig, impl RaftStateMachine<TypeConfig>>) -> Result<(), Box<dyn Error>> {
//! // On each node:
//! let own = raft.clone();
//! node.on_fallible_call("orders/write", move |_from: Peer, order: String| {
//!     let raft = own.clone();
//!     async move { raft.client_write(order).await.map(drop) }
//! })?;
//! # Ok(())
//! # }
//! ```
//!
//! # Time limits
//!
//! * A heartbeat, a vote and a leader transfer time out after the limit that openraft passes with the request
//!   (`RPCOption::hard_ttl`). For a heartbeat, that limit is one `heartbeat_interval`, so make the interval longer than two RTTs.
//! * A call that carries log entries may take up to 60 s. Heartbeats continue meanwhile, and the entries are not sent twice.
//! * A snapshot has no time limit, so `install_snapshot_timeout` has no effect. If the connection ends, openraft restarts the
//!   transfer.
//!
//! # Several Raft groups
//!
//! Several groups can share the same connections. Give each group its own `RaftTransport::new(&node).group("orders")`, and
//! call [`serve_group`] with the same name instead of [`serve`]. Initialise each group separately. If you forward requests to the
//! leader, use different call names for each group. [`stop_serving`] removes a group from a node.
//!
//! # Handlers that compute
//!
//! If your handlers keep all worker threads of a follower busy, its Raft task hears no heartbeat, and deposes a healthy leader. To prevent
//! that, choose `Runtime::Isolated`, and start Raft on the transport's runtime:
//!
//! ```rust,no_run
//! use cluster_quic::ClusterTransport;
//!
//! /// `starting` calls `Raft::new` and `serve`, as the first example does.
//! async fn on_transport<R: Send + 'static>(node: &ClusterTransport, starting: impl Future<Output = R> + Send + 'static) -> R {
//!     node.runtime().spawn(starting).await.expect("the node runs")
//! }
//! ```
//!
//! openraft spawns its tasks there, and the adapter answers votes and heartbeats on the same thread. Your log store and state machine then
//! run on that thread too, so they must move blocking or CPU-heavy work to `spawn_blocking`. Incoming snapshots are still received on your
//! own runtime.
//!
//! # Heartbeats during a snapshot
//!
//! A new voter receives a snapshot of 1 GB in 88 s, over a simulated 100 Mbit/s link with 20 ms RTT and openraft's defaults.
//! Meanwhile no node starts an election, the p99 of heartbeats is 29 ms, and 20 clients make 413 writes per second
//! (`CLUSTER_QUIC_SNAPSHOT_MB=1000 cargo test --all-features --test openraft snapshot -- --nocapture`).

use std::fmt;

mod client;
mod refused;
mod rejection;
mod server;
mod snapshot;

pub use client::{RaftPeer, RaftTransport};
pub use server::{serve, serve_group, stop_serving};

/// The prefix of all names. Versions of openraft with different messages must not share a name.
const PROTOCOL: &str = "raft-0.10";

/// The names of a Raft node's calls, and of its byte stream.
///
/// They contain the node's id: if another node has taken over its address, that one must not vote for it.
struct Names {
    append: String,
    vote: String,
    pre_vote: String,
    transfer: String,
    snapshot: String,
}

impl Names {
    /// `group` is empty if there is only one.
    fn new(group: &str, id: &impl fmt::Display) -> Self {
        let name = |rpc| match group {
            "" => format!("{PROTOCOL}/{id}/{rpc}"),
            group => format!("{PROTOCOL}/{group}/{id}/{rpc}"),
        };
        Self {
            append: name("append"),
            vote: name("vote"),
            pre_vote: name("pre-vote"),
            transfer: name("transfer"),
            snapshot: name("snapshot"),
        }
    }
}
