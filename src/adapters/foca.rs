//! SWIM membership by [`foca`] (feature `foca`): tells you which nodes are in the cluster, which are new and which
//! are down. It uses the gossip lane, so a backlog of tells does not delay it.
//!
//! [`Swim::start`] takes over the node's raw gossip, so you cannot use [`ClusterTransport::on_gossip`], and `send_gossip` to
//! members fails. Send your own gossip with a [`GossipTopic`](crate::GossipTopic). Tells, calls and byte streams work as usual.
//!
//! ```
//! use cluster_quic::foca::{Change, Swim, lan};
//! use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let network = InProcessNetwork::new();
//! let config = || Config::builder("demo").build();
//! let a = ClusterTransport::in_process(config()?, &network, "node-a")?;
//! let b = ClusterTransport::in_process(config()?, &network, "node-b")?;
//! let swim_a = Swim::start(&a, lan(2))?;
//! let swim_b = Swim::start(&b, lan(2))?;
//! let mut changes = swim_a.changes();
//! swim_b.join_at(["node-a:1"])?;
//! swim_b.joined().await;
//! let Some(Change::Up(member)) = changes.recv().await else { panic!("nobody came") };
//! assert_eq!(&member.address, b.address());
//! swim_b.leave().await; // and then shut the transport down
//! # Ok(())
//! # }
//! ```
//!
//! # SWIM over the gossip lane
//!
//! SWIM expects datagrams, which may be lost or reordered. The gossip lane neither loses nor reorders packets while a
//! connection is open. When a connection breaks, the packets in flight are lost.
//!
//! Packets to one peer wait in a queue of [`gossip_budget`](crate::ConfigBuilder::gossip_budget) bytes (256 KiB). **Only when
//! this queue is full** does a new packet displace the oldest ones. With packets of 1400 bytes, that takes more than 186
//! waiting packets. A node sends each peer a handful of packets per probe period, and they wait only while there is no
//! connection or the connection is stalled. So in practice a ping does not displace an ack.
//!
//! Packets for an unreachable peer are dropped when a dial fails, and otherwise arrive late. foca ignores them if they are out of
//! date, because each packet contains its receiver's identity, an incarnation and the number of the probe.
//!
//! `Config::max_packet_size` may be larger than your network's MTU. It only limits how many members foca can mention in one
//! packet: about 25 with foca's default of 1400 bytes. A joining node gets the whole list in several packets. Set the same value
//! on all nodes, because foca refuses packets that are longer than its own limit. Keep it well below `gossip_budget`.
//!
//! # What a member cannot do
//!
//! A member cannot send packets in another member's name, because the sender that a packet names must be the authenticated
//! peer. As always in SWIM, what a member says about *other* members is believed. There is one exception: if a reachable member
//! is reported down, it gets one probe period to respond.
//!
//! # Nodes that were down and come back
//!
//! A node that was declared down although it is alive learns of that, and rejoins with the next [`renewal`](NodeId::renewal) of
//! its identity. The other nodes see [`Change::Down`], then [`Change::Replaced`] and [`Change::Up`]. After a partition, nodes
//! on both sides rejoin in this way. So a node that never saw a member go down may see only [`Change::Replaced`], with an
//! unchanged incarnation.
//!
//! To keep a downed process out, call `peer.quarantine(member.incarnation)` on [`Change::Down`]
//! ([`Peer::quarantine`](crate::Peer::quarantine)). The incarnation limits this to the downed process: if the node
//! has restarted with a greater one, its new process is let in.
//!
//! SWIM does not affect tells. They stay queued for [`retention`](crate::ConfigBuilder::retention), even if SWIM reports their
//! peer as down.
//!
//! # Partitions
//!
//! With the preset [`lan`], SWIM forms one cluster again within 10 s after a partition heals. No node declares a member down if it
//! could reach that member throughout the partition. The sides merge even if the configured seeds are dead, because the last four
//! members that a node has declared down serve as seeds for a day (`remove_down_after`). After three minutes the node tries those members
//! less and less often, down to every two minutes, so a long partition heals quickly only if a configured seed is alive.
//!
//! A test tries random cluster sizes, sides, seeds and outages of up to 160 s, both in process and over simulated QUIC:
//!
//! ```sh
//! CLUSTER_QUIC_SEEDS=100 cargo test --all-features --test engines partitions -- --nocapture
//! ```

use std::fmt;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::coop;

use crate::config::Runtime;
use crate::error::HandlerExists;
use crate::messaging::sink::gossip_inbox;
use crate::transport::ClusterTransport;
use crate::typed::group::Group;
use crate::util::standby::cover_on;
use crate::wire::address::{Address, AddressError, Incarnation};
use engine::Engine;

mod engine;
mod outlet;
mod packet;

pub use foca::{Config, PeriodicParams};

/// How many received packets can wait for the engine. Further ones wait at their senders.
const INBOX: usize = 256;

/// How many unread changes a subscriber can have before it misses some.
const CHANGES: usize = 1024;

/// A configuration for a local network with about `nodes` nodes: foca's own `new_lan`. With up to ten nodes, a
/// dead node is declared down after 4 to 10 seconds. With more nodes it takes longer.
pub fn lan(nodes: u32) -> Config {
    Config::new_lan(NonZeroU32::new(nodes).unwrap_or(NonZeroU32::MIN))
}

/// The identity of a member: one process at one address. Among the identities with the same address, the greatest is normally
/// the current one. The exception is a node that was declared down and has restarted with its clock set back.
///
/// This type is not `non_exhaustive`, because it is part of every packet: a new field would change the format.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId {
    /// The node's address.
    pub address: Address,
    /// The process at this address: the node's [`ClusterTransport::incarnation`].
    pub incarnation: Incarnation,
    /// How often the process was declared down and came back.
    pub renewal: u32,
}

impl AsRef<Address> for NodeId {
    fn as_ref(&self) -> &Address {
        &self.address
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.address, self.incarnation)?;
        if self.renewal > 0 {
            write!(f, ".{}", self.renewal)?;
        }
        Ok(())
    }
}

impl foca::Identity for NodeId {
    type Addr = Address;

    fn renew(&self) -> Option<Self> {
        Some(Self { renewal: self.renewal.checked_add(1)?, ..self.clone() })
    }

    fn addr(&self) -> Address {
        self.address.clone()
    }

    fn win_addr_conflict(&self, other: &Self) -> bool {
        (self.incarnation, self.renewal) > (other.incarnation, other.renewal)
    }
}

/// A change in the cluster, as this node sees it. Subscribe with [`Swim::changes`].
///
/// The variants are not `non_exhaustive`, so your tests can construct them.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A node has become a member.
    Up(NodeId),
    /// A member has left, or was found dead.
    Down(NodeId),
    /// A node has a new identity, because it was restarted, or was declared down and came back. If the old
    /// identity was down, [`Up`](Change::Up) follows. If it was still up, this change stands for both `Down` and
    /// `Up`.
    Replaced {
        /// The identity until now.
        old: NodeId,
        /// The identity from now on.
        new: NodeId,
    },
    /// This node was declared down, and has come back with this identity.
    Rejoined(NodeId),
    /// The subscriber was too slow, and has missed changes at this point. [`Swim::members`] returns the current members.
    Missed {
        /// How many changes are lost.
        changes: u64,
    },
}

/// A node's membership in a SWIM cluster. [`leave`](Self::leave) ends the membership and notifies the other members. If you
/// drop this value instead, the others detect the node's absence by probing.
///
/// It does not keep the node alive, and the membership ends when the node does.
#[derive(Debug)]
#[must_use = "dropped, this node leaves the cluster without a goodbye"]
#[doc(alias = "membership")]
pub struct Swim {
    commands: mpsc::UnboundedSender<Command>,
    changes: broadcast::WeakSender<Change>,
    view: watch::Receiver<View>,
    group: Group,
    system: String,
}

/// What the engine knows of the cluster.
#[derive(Debug)]
struct View {
    own: NodeId,
    others: Vec<NodeId>,
    /// Then the members stay as they were, for the group.
    has_left: bool,
    /// Whether there are seeds, and all of them are this node.
    founder: bool,
    /// Whether another node has sent its list of members.
    has_list: bool,
}

impl View {
    fn all(&self) -> impl Iterator<Item = &NodeId> {
        self.others.iter().chain([&self.own])
    }
}

#[derive(Debug)]
enum Command {
    Join(Vec<Address>),
    Leave(oneshot::Sender<()>),
}

impl Swim {
    /// Starts SWIM in a task on the current runtime, or on the transport's runtime with [`Runtime::Isolated`]. The node is the
    /// only member until it [joins](Self::join) another node, or another node joins it.
    ///
    /// # Errors
    /// [`HandlerExists`]: the transport's gossip already has an inbox.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start(transport: &ClusterTransport, config: Config) -> Result<Self, HandlerExists> {
        let (inbox, packets) = gossip_inbox(INBOX);
        transport.on_gossip::<ByteBuf>(inbox)?;
        let identity = NodeId {
            address: transport.address().clone(),
            incarnation: transport.incarnation(),
            renewal: 0,
        };
        let (commands, receiver) = mpsc::unbounded_channel();
        let (changes, _) = broadcast::channel(CHANGES);
        let (own, others) = (identity.clone(), Vec::new());
        let view = watch::Sender::new(View {
            own,
            others,
            has_left: false,
            founder: false,
            has_list: false,
        });
        let system = identity.address.system().to_owned();
        let addresses = |view: &View| Vec::from_iter(view.all().map(|id| id.address.clone()));
        let group = Group::watch(transport, view.subscribe(), addresses);
        let swim =
            Self { commands, changes: changes.downgrade(), view: view.subscribe(), group, system };
        let engine = Engine::new(transport, identity, config, changes, view);
        let runtime = match transport.node().config.runtime {
            Runtime::Isolated => transport.runtime().clone(),
            _ => Handle::current(),
        };
        runtime.spawn(cover_on(&runtime, engine.run(receiver, packets)));
        Ok(swim)
    }

    /// Joins the cluster that `seeds` belong to. Each seed is `host:port` or a full address, and a DNS name may have
    /// [many records](crate::handles::Seeds). One live seed is enough. The list may include this node, so all nodes can use the same
    /// list.
    ///
    /// This method returns at once. To wait until the node has joined, use [`joined`](Self::joined).
    ///
    /// From now on the node keeps contacting each seed that is not a member, which merges the cluster after a partition or a
    /// seed's restart. Each call adds to the seeds of earlier calls.
    ///
    /// # Errors
    /// [`AddressError`] for the first seed that is neither `host:port` nor a full address. Then none of the seeds is used.
    pub fn join_at(
        &self,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<(), AddressError> {
        let parse = |seed: String| Address::of_system(&self.system, &seed);
        let seeds = seeds.into_iter().map(|seed| parse(seed.to_string()));
        self.join(seeds.collect::<Result<Vec<_>, _>>()?);
        Ok(())
    }

    /// Like [`join_at`](Self::join_at), but takes parsed addresses.
    pub fn join(&self, seeds: impl IntoIterator<Item = Address>) {
        // This fails only if the engine has ended with the transport, so there is no node left to join.
        let _ = self.commands.send(Command::Join(seeds.into_iter().collect()));
    }

    /// A [`Group`] of all members, including this node. Until this node has [joined](Self::joined), it is the group's only
    /// member. After [`leave`](Self::leave), the group keeps its last members, so that the handlers of a draining node can
    /// still call all of them.
    pub fn group(&self) -> Group {
        self.group.clone()
    }

    /// The other members, including suspected ones, in no particular order. Empty once this node has left.
    pub fn members(&self) -> Vec<NodeId> {
        let view = self.view.borrow();
        if view.has_left { Vec::new() } else { view.others.clone() }
    }

    /// The [members](Self::members) and this node, sorted by address.
    ///
    /// **The list is empty once this node has left,** although handlers may still be running then. So in a handler, use
    /// [`group`](Self::group).
    pub fn all_members(&self) -> Vec<NodeId> {
        let view = self.view.borrow();
        let mut all: Vec<_> = view.all().filter(|_| !view.has_left).cloned().collect();
        all.sort();
        all
    }

    /// Waits until this node has the list of members from a seed or another member, or until all its seeds have turned out to be
    /// the node itself, which makes it the first of its cluster. Returns `false` if the node leaves or ends before that. Cancel-safe.
    ///
    /// The list has the members that its sender knows. If all seeds have just restarted, they know only each other at first, and
    /// the other members follow within seconds, as they find the seeds again. So do not take it for the whole cluster.
    pub async fn joined(&self) -> bool {
        coop::consume_budget().await;
        let has_joined = |view: &View| {
            !view.has_left && (view.founder || (view.has_list && !view.others.is_empty()))
        };
        self.view.clone().wait_for(has_joined).await.is_ok()
    }

    /// Subscribes to all changes from now on.
    pub fn changes(&self) -> Changes {
        Changes(self.changes.upgrade().map(|sender| sender.subscribe()))
    }

    /// Leaves the cluster by notifying some members, which spread the news to the rest. Call [`ClusterTransport::shutdown`]
    /// next, because it sends the gossip that is still queued.
    ///
    /// Cancel-safe: the node leaves even if this call is cancelled.
    pub async fn leave(&self) {
        let (done, left) = oneshot::channel();
        if self.commands.send(Command::Leave(done)).is_ok() {
            let _ = left.await;
        }
        coop::consume_budget().await;
    }
}

/// A subscription to a node's view of the cluster; made by [`Swim::changes`].
#[derive(Debug)]
pub struct Changes(Option<broadcast::Receiver<Change>>);

impl Changes {
    /// Waits for the next change. Returns `None` once the node has left or ended. Cancel-safe.
    ///
    /// A subscriber with more than 1024 unread changes gets [`Change::Missed`], and then continues with the oldest change that
    /// is still buffered.
    pub async fn recv(&mut self) -> Option<Change> {
        coop::consume_budget().await;
        match self.0.as_mut()?.recv().await {
            Ok(change) => Some(change),
            Err(broadcast::error::RecvError::Lagged(changes)) => Some(Change::Missed { changes }),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}
