//! An adapter for [`openraft`] (feature `openraft`): the network that sends Raft's messages, and the handlers that receive them.
//!
//! Heartbeats, votes and log entries are [calls](crate::Peer::call), and a snapshot is a
//! [stream](crate::Peer::open_stream). All share the one connection that two nodes have, but a heartbeat never
//! waits for entries or for a snapshot. So followers do not replace a healthy leader.
//!
//! You provide the log store and the state machine. Pass a [`RaftTransport`] to [`Raft::new`], and call [`serve`] to handle the
//! requests of the other nodes:
//!
//! ```
//! # use std::error::Error;
//! # use std::sync::Arc;
//! # use openraft::storage::{RaftLogStorage, RaftStateMachine};
//! # use openraft::{BasicNode, Raft};
//! # openraft::declare_raft_types!(pub TypeConfig: D = String, R = (), SnapshotData = std::io::Cursor<Vec<u8>>);
//! use cluster_quic::ClusterTransport;
//! use cluster_quic::openraft::{RaftTransport, serve};
//!
//! async fn start(
//!     id: u64,
//!     node: &ClusterTransport,
//!     log: impl RaftLogStorage<TypeConfig>,
//!     state: impl RaftStateMachine<TypeConfig>,
//! ) -> Result<Raft<TypeConfig>, Box<dyn Error>> {
//!     let config = Arc::new(openraft::Config::default().validate()?);
//!     let raft = Raft::new(id, config, RaftTransport::new(node), log, state).await?;
//!     serve(node, &raft)?;
//!     Ok(raft)
//! }
//!
//! # async fn members(raft: Raft<TypeConfig>) -> Result<(), Box<dyn Error>> {
//! // On one node, once in the cluster's life:
//! let member = |id, address| (id, BasicNode::new(address));
//! let members = [member(1, "10.0.0.1:4400"), member(2, "10.0.0.2:4400"), member(3, "10.0.0.3:4400")];
//! raft.initialize(std::collections::BTreeMap::from(members)).await?;
//! # Ok(())
//! # }
//! ```
//!
//! `examples/raft_kv` is a replicated key-value store.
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
//! # use openraft::Raft;
//! # openraft::declare_raft_types!(pub TypeConfig: D = String, R = (), SnapshotData = std::io::Cursor<Vec<u8>>);
//! async fn write(
//!     node: &ClusterTransport,
//!     raft: &Raft<TypeConfig>,
//!     order: String,
//! ) -> Result<(), Box<dyn Error + Send + Sync>> {
//!     let Err(error) = raft.client_write(order.clone()).await else { return Ok(()) };
//!     let leader = error.forward_to_leader().and_then(|to| to.leader_node.as_ref());
//!     let leader = node.peer_at(&leader.ok_or("no leader")?.addr)?;
//!     Ok(leader.call("orders/write", &order).await?)
//! }
//!
//! # fn example(node: &ClusterTransport, raft: &Raft<TypeConfig>) -> Result<(), Box<dyn Error>> {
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
//! * openraft cancels a heartbeat after one `heartbeat_interval`. While entries are in flight, the adapter sends the heartbeat only
//!   after half of that time. So make the interval longer than two RTTs.
//! * With openraft's defaults, a node starts an election after about half a second without a heartbeat. So the leader must
//!   reconnect to a returning node faster than that: give the transport a `dial_timeout` of 500 ms and a `backoff_max` of
//!   100 ms.
//! * A call that carries log entries may take up to 60 s. Heartbeats continue meanwhile, and the entries are not sent twice.
//! * A snapshot has no time limit. If the connection ends, openraft restarts the transfer. `install_snapshot_timeout` and
//!   `snapshot_max_chunk_size` have no effect.
//!
//! # Encoding
//!
//! Your types are encoded with bincode, as for [`Peer::call`](crate::Peer::call). That encoding is compact and has no field
//! names, so `serde` attributes that need names, such as `flatten` and `untagged`, do not work. One entry may have up to
//! 16 MiB.

use std::fmt;
use std::sync::Arc;

use openraft::error::Unreachable;
use openraft::network::RaftNetworkFactory;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::{BasicNode, Raft, RaftTypeConfig};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

use crate::adapters::raft::{self, Ended};
use crate::error::HandlerExists;
use crate::messaging::rpc::call::handler::CallHandler;
use crate::transport::{ClusterTransport, WeakTransport};

mod ask;
mod client;
mod entries;
mod snapshot;

pub use client::RaftPeer;

/// The names of a Raft node's calls, and of its stream.
#[derive(Debug)]
struct Names {
    append: String,
    vote: String,
    snapshot: String,
}

impl Names {
    /// `group`: empty if there is only one.
    fn new(group: &str, id: &impl fmt::Display) -> Self {
        let name = |what| raft::name(raft::PROTOCOL_0_9, group, id, what);
        Self { append: name("append"), vote: name("vote"), snapshot: name("snapshot") }
    }
}

/// Says where a node is.
type Addresses<C> =
    dyn Fn(&<C as RaftTypeConfig>::NodeId, &<C as RaftTypeConfig>::Node) -> String + Send + Sync;

/// openraft's network over a [`ClusterTransport`]: pass it to [`Raft::new`].
///
/// It does not keep the transport alive. When the transport has ended, all other nodes are unreachable.
pub struct RaftTransport<C: RaftTypeConfig> {
    transport: WeakTransport,
    addresses: Arc<Addresses<C>>,
    interval: client::Interval,
    group: String,
}

impl<C: RaftTypeConfig> fmt::Debug for RaftTransport<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RaftTransport({:?})", self.group)
    }
}

impl<C: RaftTypeConfig<Node = BasicNode>> RaftTransport<C> {
    /// Reaches the other nodes at the addresses in their [`BasicNode`]s.
    pub fn new(transport: &ClusterTransport) -> Self {
        Self::with_addresses(transport, |_, node| node.addr.clone())
    }
}

impl<C: RaftTypeConfig> RaftTransport<C> {
    /// Reaches each other node at the address that `addresses` returns for it: `host:port`, or a full
    /// [`Address`](crate::Address) as text. `addresses` is called before each message, so a node's address may change. It must
    /// not block.
    pub fn with_addresses(
        transport: &ClusterTransport,
        addresses: impl Fn(&C::NodeId, &C::Node) -> String + Send + Sync + 'static,
    ) -> Self {
        Self {
            transport: transport.downgrade(),
            addresses: Arc::new(addresses),
            interval: client::Interval::default(),
            group: String::new(),
        }
    }

    /// Names the Raft group, if several groups run on the same nodes. Serve that group with [`serve_group`].
    ///
    /// ```
    /// # use cluster_quic::ClusterTransport;
    /// # use cluster_quic::openraft::RaftTransport;
    /// # openraft::declare_raft_types!(pub TypeConfig: D = String, R = (), SnapshotData = std::io::Cursor<Vec<u8>>);
    /// # fn example(node: &ClusterTransport) -> RaftTransport<TypeConfig> {
    /// RaftTransport::new(node).group("orders")
    /// # }
    /// ```
    pub fn group(self, name: &str) -> Self {
        Self { group: name.to_owned(), ..self }
    }

    fn find(&self, target: &C::NodeId, node: &C::Node) -> client::Find {
        let (transport, addresses) = (self.transport.clone(), Arc::clone(&self.addresses));
        let (target, node) = (target.clone(), node.clone());
        Box::new(move || {
            let transport = transport.upgrade().ok_or_else(|| Unreachable::new(&Ended))?;
            let peer = transport.peer_at(&addresses(&target, &node));
            peer.map_err(|error| Unreachable::new(&error))
        })
    }
}

impl<C: RaftTypeConfig> RaftNetworkFactory<C> for RaftTransport<C>
where
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    type Network = RaftPeer<C>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> RaftPeer<C> {
        let find = self.find(&target, node);
        let names = Names::new(&self.group, &target);
        RaftPeer::new(target, find, self.interval.clone(), names)
    }
}

/// Lets `raft` handle the requests of the other nodes. Call it once, right after [`Raft::new`]. The other nodes cannot reach this
/// Raft node until you have called `serve`.
///
/// The transport keeps `raft` alive until you call [`stop_serving`]. When your program stops, shut down `raft` first and then
/// the transport.
///
/// # Errors
/// [`HandlerExists`]: the transport serves a `Raft` with this id already. If a node has several groups, use
/// [`serve_group`].
pub fn serve<C: RaftTypeConfig>(
    transport: &ClusterTransport,
    raft: &Raft<C>,
) -> Result<(), HandlerExists>
where
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    serve_group(transport, "", raft)
}

/// Like [`serve`], for one of several Raft groups on the same nodes. Pass the same name to [`RaftTransport::group`] when you create
/// the network for `raft`.
///
/// # Errors
/// [`HandlerExists`]: the transport serves a `Raft` of this group with this id already.
pub fn serve_group<C: RaftTypeConfig>(
    transport: &ClusterTransport,
    group: &str,
    raft: &Raft<C>,
) -> Result<(), HandlerExists>
where
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    let names = Names::new(group, &raft.metrics().borrow().id);
    let own = raft.clone();
    let append = CallHandler::from_async(move |_from, request: AppendEntriesRequest<C>| {
        let raft = own.clone();
        async move { raft.append_entries(request).await }
    });
    super::raft::serve(transport, &names.append, append)?;
    let own = raft.clone();
    let vote = CallHandler::from_async(move |_from, request: VoteRequest<C::NodeId>| {
        let raft = own.clone();
        async move { raft.vote(request).await }
    });
    super::raft::serve(transport, &names.vote, vote)?;
    let receiver = Arc::new(snapshot::Receiver::new(raft.clone()));
    transport.on_stream(&names.snapshot, move |stream| {
        let receiver = Arc::clone(&receiver);
        async move { receiver.receive(stream).await }
    })
}

/// Removes the handlers that [`serve`] or [`serve_group`] has set. Call it before another `Raft` replaces this one, for example
/// after a storage error, or when this node leaves the group. To undo [`serve`], pass an empty `group`.
pub fn stop_serving<C: RaftTypeConfig>(transport: &ClusterTransport, group: &str, raft: &Raft<C>) {
    let names = Names::new(group, &raft.metrics().borrow().id);
    [names.append, names.vote, names.snapshot]
        .iter()
        .for_each(|name| transport.remove_call_and_stream_handlers(name));
}
