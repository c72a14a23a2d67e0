//! Shared state and membership by [`chitchat`] (feature `chitchat`). chitchat reconciles state with Scuttlebutt
//! and finds dead nodes with a phi accrual failure detector. Here it uses the gossip lane.
//!
//! Pass a [`ChitchatTransport`] to `spawn_chitchat` in place of chitchat's `UdpTransport`. It takes over the node's raw gossip,
//! so do not call [`ClusterTransport::on_gossip`] too. Tells, calls and byte streams work as usual.
//!
//! ```
//! use std::time::Duration;
//! use chitchat::{ChitchatConfig, spawn_chitchat};
//! use cluster_quic::chitchat::ChitchatTransport;
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = InProcessNetwork::new();
//! let node = ClusterTransport::in_process(Config::builder("demo").build()?, &network, "10.0.0.1")?;
//! let transport = ChitchatTransport::new(&node)?;
//! let config = ChitchatConfig {
//!     chitchat_id: transport.chitchat_id("node-1"),
//!     listen_addr: transport.address(),
//!     cluster_id: "demo".into(),
//!     gossip_interval: Duration::from_millis(500),
//!     seed_nodes: vec!["10.0.0.2:1".into()],
//!     failure_detector_config: Default::default(),
//!     marked_for_deletion_grace_period: Duration::from_hours(1),
//!     catchup_callback: None,
//!     extra_liveness_predicate: None,
//! };
//! let handle = spawn_chitchat(config, vec![("color".into(), "red".into())], &transport).await?;
//! handle.shutdown().await?; // and then shut the transport down
//! # Ok(())
//! # }
//! ```
//!
//! # Addresses
//!
//! chitchat identifies nodes by socket address. So each node must advertise a numeric IP address, and its certificate must
//! contain that address. All nodes of a cluster must have the same system name.
//!
//! Pass the seeds to [`stay_joined`] instead of chitchat's `seed_nodes`. That function learns the seeds' advertised addresses,
//! and merges the cluster as soon as a partition ends.
//!
//! # Scuttlebutt over the gossip lane
//!
//! Messages to one peer wait in a queue of [`gossip_budget`](crate::ConfigBuilder::gossip_budget) bytes. When it
//! is full, a new message displaces the oldest ones. The default of 256 KiB holds at least three of chitchat's
//! largest messages (64 KiB). That is enough, because a node has one exchange of three messages with a peer at a
//! time.
//!
//! If a message is lost, the next exchange makes up for it, as over UDP. chitchat also sends messages to dead nodes, but the
//! adapter queues at most one message for a disconnected peer, and drops it when a dial fails. Of the peers that have been away for
//! over three minutes, it dials only one every 30 s.
//!
//! # The version of chitchat
//!
//! This module needs chitchat 0.11. In 0.12 and 0.13 the encoding of messages is private, so only chitchat's own
//! transports can carry them.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable, NodeState, Serializable,
};
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;
use tokio::task::coop;
use tokio::time::Instant;

use crate::error::{HandlerExists, SendError};
use crate::messaging::sink::{Gossip, gossip_inbox};
use crate::transport::seeds::Seeds;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::typed::group::Group;
use crate::util::sync::Mutex;
use crate::util::text::escape;
use crate::wire::address::Address;

/// How many received messages can wait for chitchat. Further ones wait at their senders.
const INBOX: usize = 64;

/// For how long [`stay_joined`] looks for a dead node: as long as chitchat remembers one by default.
const LOOK_FOR: Duration = Duration::from_hours(24);

/// A peer that has been away for so long has most likely departed. chitchat keeps sending to it for a day, and a dial without a
/// response takes some 40 kB. So all those peers together get one message per interval.
const DEPARTED_AFTER: Duration = Duration::from_secs(180);
const DEPARTED_INTERVAL: Duration = Duration::from_secs(30);

/// Lets chitchat send over a [`ClusterTransport`]. You can pass each value to `spawn_chitchat` only once.
///
/// It does not keep the node alive. When the node ends, chitchat ends too.
pub struct ChitchatTransport {
    transport: WeakTransport,
    own: SocketAddr,
    system: String,
    incarnation: u64,
    packets: Mutex<Option<mpsc::Receiver<Gossip<ByteBuf>>>>,
}

impl fmt::Debug for ChitchatTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChitchatTransport({})", self.own)
    }
}

impl ChitchatTransport {
    /// Takes over the raw gossip of `transport`.
    ///
    /// # Errors
    /// [`ChitchatError`]: the node advertises a host name, or its raw gossip already has an inbox.
    pub fn new(transport: &ClusterTransport) -> Result<Self, ChitchatError> {
        let address = transport.address();
        let own =
            socket_address(address).ok_or_else(|| ChitchatError::Name { own: address.clone() })?;
        let (inbox, packets) = gossip_inbox(INBOX);
        transport.on_gossip::<ByteBuf>(inbox)?;
        Ok(Self {
            transport: transport.downgrade(),
            own,
            system: address.system().to_owned(),
            incarnation: transport.incarnation().0,
            packets: Mutex::new(Some(packets)),
        })
    }

    /// This node's address. Use it as chitchat's `listen_addr` and `gossip_advertise_addr`.
    pub fn address(&self) -> SocketAddr {
        self.own
    }

    /// Returns chitchat's identity for this node. Its generation is the node's incarnation, so chitchat can distinguish a
    /// restarted process from its predecessor.
    pub fn chitchat_id(&self, node_id: &str) -> ChitchatId {
        ChitchatId::new(node_id.to_owned(), self.incarnation, self.own)
    }
}

/// Makes chitchat gossip with each of `seeds` that it does not consider alive. Runs until chitchat or the node ends. To see
/// when the node has joined, watch chitchat's `live_nodes_watcher`, which lists the live members including this node.
///
/// The last four nodes that died serve as seeds for a day, so a partition also heals when the seeds are gone.
///
/// ```no_run
/// # fn example(node: cluster_quic::ClusterTransport, handle: chitchat::ChitchatHandle) -> anyhow::Result<()> {
/// let (handle, seeds) = (std::sync::Arc::new(handle), node.seeds(["demo.internal:4400"])?);
/// let chitchat = handle.clone();
/// tokio::spawn(async move { cluster_quic::chitchat::stay_joined(&chitchat, seeds).await });
/// # Ok(())
/// # }
/// ```
pub async fn stay_joined(chitchat: &ChitchatHandle, mut seeds: Seeds) {
    let live = chitchat.with_chitchat(|state| state.live_nodes_watcher()).await;
    let is_member = |seed: &Address| {
        live.borrow().keys().any(|id| Some(id.gossip_advertise_addr) == socket_address(seed))
    };
    let join = async {
        let (mut changes, mut members) = (live.clone(), BTreeSet::new());
        loop {
            let addresses =
                changes.borrow_and_update().keys().map(|id| id.gossip_advertise_addr).collect();
            let before: BTreeSet<_> = std::mem::replace(&mut members, addresses);
            for lost in before.difference(&members) {
                if let Ok(lost) = Address::new(seeds.system(), lost.ip().to_string(), lost.port()) {
                    seeds.look_for(lost, Some(LOOK_FOR));
                }
            }
            let seed = tokio::select! {
                biased;
                seed = seeds.absent(is_member) => seed,
                Ok(()) = changes.changed() => continue,
            };
            let Some(seed) = seed else { return };
            match socket_address(&seed) {
                // This fails only when chitchat has ended.
                Some(seed) => drop(chitchat.gossip(seed)),
                None => tracing::debug!(%seed, "seed ignored: it has no numeric IP address"),
            }
        }
    };
    tokio::select! {
        () = join => {}
        _ = chitchat.termination_watcher() => {}
    }
}

/// A [`Group`] of those live chitchat nodes for whose state `keep` returns `true`, which may include this node. The group keeps
/// its last members when chitchat ends.
///
/// ```no_run
/// # async fn example(node: cluster_quic::ClusterTransport, handle: chitchat::ChitchatHandle) {
/// let searchers = cluster_quic::chitchat::group(&node, &handle, |state| state.get("role") == Some("searcher")).await;
/// # }
/// ```
pub async fn group(
    node: &ClusterTransport,
    chitchat: &ChitchatHandle,
    keep: impl Fn(&NodeState) -> bool + Send + Sync + 'static,
) -> Group {
    let live = chitchat.with_chitchat(|state| state.live_nodes_watcher()).await;
    let system = node.address().system().to_owned();
    Group::watch(node, live, move |nodes| {
        let kept = nodes.iter().filter(|(_, state)| keep(state));
        let sockets = kept.map(|(id, _)| id.gossip_advertise_addr);
        Vec::from_iter(
            sockets.flat_map(|at| Address::new(&*system, at.ip().to_string(), at.port())),
        )
    })
}

fn socket_address(address: &Address) -> Option<SocketAddr> {
    let ip: IpAddr = address.host().parse().ok()?;
    Some(SocketAddr::new(ip, address.port()))
}

#[async_trait]
impl Transport for ChitchatTransport {
    async fn open(&self, listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        coop::consume_budget().await;
        ensure!(
            listen_addr == self.own,
            "listen_addr is {listen_addr}, but the node's address is {}",
            self.own
        );
        let packets = self.packets.lock().take();
        Ok(Box::new(Lane {
            transport: self.transport.clone(),
            system: self.system.clone(),
            away: HashMap::new(),
            next_to_departed: Instant::now(),
            packets: packets.context("the node's gossip lane is in use by another chitchat")?,
        }))
    }
}

/// chitchat's socket: sends to all peers and receives from them over their gossip lanes.
struct Lane {
    transport: WeakTransport,
    system: String,
    packets: mpsc::Receiver<Gossip<ByteBuf>>,
    /// When the first and the latest message were sent to each peer since it was last connected.
    away: HashMap<Address, (Instant, Instant)>,
    next_to_departed: Instant,
}

impl Lane {
    /// Whether a message to `peer` is worth queueing.
    fn may_send(&mut self, transport: &ClusterTransport, peer: &Address) -> bool {
        let known = transport.registry().get(peer);
        let (is_connected, is_found) = known.as_ref().map_or((false, false), |known| {
            let status = known.status();
            (status.link.is_some(), status.is_found)
        });
        // If heartbeats of a dead node came together after an outage, chitchat would take it for alive. So only one
        // message waits for a peer that is away.
        if !is_connected && known.is_some_and(|known| known.gossip.stats().queued > 0) {
            return false;
        }
        if is_connected || is_found {
            self.away.remove(peer);
            return true;
        }
        let now = Instant::now();
        if self.away.len() == self.away.capacity() {
            self.away.retain(|_, (_, latest)| now - *latest < LOOK_FOR);
        }
        let (first, latest) = self.away.entry(peer.clone()).or_insert((now, now));
        *latest = now;
        if now - *first < DEPARTED_AFTER {
            return true;
        }
        let is_due = now >= self.next_to_departed;
        if is_due {
            self.next_to_departed = now + DEPARTED_INTERVAL;
        }
        is_due
    }
}

#[async_trait]
impl Socket for Lane {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        coop::consume_budget().await;
        let transport = self.transport.upgrade().context("the node has shut down")?;
        // chitchat expects a datagram socket, so a message that cannot be sent is logged and is no error.
        let peer = match Address::new(&*self.system, to.ip().to_string(), to.port()) {
            Ok(peer) => peer,
            Err(error) => {
                tracing::debug!(%to, %error, "message not sent");
                return Ok(());
            }
        };
        if !transport.has_room_for(&peer) || !self.may_send(&transport, &peer) {
            return Ok(());
        }
        match transport.send_membership(&peer, &message.serialize_to_vec()) {
            Err(SendError::ShuttingDown(())) => anyhow::bail!("the node is shutting down"),
            Err(error) => tracing::debug!(%to, %error, "message not sent"),
            Ok(()) => {}
        }
        Ok(())
    }

    /// Cancel-safe, as chitchat requires.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let packet = self.packets.recv().await.context("the node has shut down")?;
            self.away.remove(&packet.from);
            let Some(from) = socket_address(&packet.from) else {
                tracing::debug!(peer = %packet.from, "message ignored: its sender has no numeric IP address");
                continue;
            };
            match ChitchatMessage::deserialize(&mut &packet.message[..]) {
                Ok(message) => return Ok((from, message)),
                Err(error) => {
                    let error = escape(&error.to_string());
                    tracing::debug!(peer = %packet.from, %error, "message ignored: chitchat cannot decode it")
                }
            }
        }
    }
}

/// Why a node cannot be used as chitchat's transport.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChitchatError {
    /// The node advertises a host name. chitchat needs a numeric IP address.
    #[error(
        "{own} has a host name, but chitchat needs a node that advertises a numeric IP address"
    )]
    Name {
        /// The node's address.
        own: Address,
    },
    /// The node's gossip already has an inbox.
    #[error(transparent)]
    HandlerExists(#[from] HandlerExists),
}
