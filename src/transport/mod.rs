//! [`ClusterTransport`]: a node's handle, which gives access to its peers.
//!
//! * `start` and `end` start and stop the node, on its `runtime`.
//! * `handlers` and `serving` set handlers, interceptors and the context, and `events` subscribes to events.
//! * `renewal` rotates certificates, `admission` changes who may join, and `seeds` finds other nodes.
//! * `weak` is the handle for handlers, `recent` caches the lookup of a peer, and `loopback` carries requests to the
//!   node itself.
//! * `memory` sums up the memory bounds.

mod admission;
mod aliases;
mod client;
mod end;
mod events;
mod handlers;
mod loopback;
mod memory;
mod recent;
pub(crate) mod renewal;
mod runtime;
pub(crate) mod seeds;
mod serving;
mod start;
mod weak;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::Serialize;

use crate::connection::accept::discovery::Discovery;
use crate::connection::registry::Registry;
use crate::error::{AssociationError, FlushError, HandlerExists, HandlerId, PeerError, SendError};
use crate::messaging::handlers::Handlers;
use crate::messaging::tell::dead_letters::{DeadLetter, DeadLetters};
use crate::node_state::NodeState;
use crate::payload::context::CallContext;
use crate::peer::Peer;
use crate::peer::inbound::activity::MadeIn;
use crate::telemetry::stats::{PeerState, PeerStats};
use crate::transport::runtime::OwnRuntime;
use crate::util::yielding::consume_budget;
use crate::wire::address::{Address, Incarnation};
use crate::wire::frame::Tell;
pub use client::Credentials;
pub use events::Events;
pub use weak::WeakTransport;

/// A node of the cluster. It sends calls, tells, gossip and streams to other nodes, and passes what they send to your handlers.
///
/// Clones are handles to the same node. [`shutdown`](Self::shutdown) stops the node gracefully. Dropping the last clone stops
/// it at once: the node still says goodbye to its peers, but pending tells are lost. Existing [`Events`] subscriptions report
/// those losses.
///
/// A retry loop cannot starve the runtime, because async methods yield even when they fail.
///
/// A node is both a server and a client. Bind it, set its handlers, and send with a
/// [declaration](crate::manual::guide#declarations):
///
/// ```
/// use std::time::Duration;
/// use cluster_quic::{ClusterTransport, Config, DevCa, Method};
///
/// const PING: Method<(), String> = Method::new("demo/ping");
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let identity = DevCa::new("demo")?.identity(&["127.0.0.1"])?;
/// let node = ClusterTransport::bind(Config::builder("demo").build()?, &identity)?;
/// PING.serve(&node, |from, ()| async move { Ok(format!("hello, {}", from.address())) })?;
/// println!("listening at {}", node.address());
/// node.shutdown(Duration::from_secs(5)).await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "dropping the last handle ends the node"]
#[doc(alias("node", "endpoint", "server", "client"))]
pub struct ClusterTransport(Arc<Inner>, MadeIn);

struct Inner {
    node: Arc<NodeState>,
    registry: Arc<Registry>,
    discovery: std::sync::Weak<dyn Discovery>,
    aliases: aliases::Aliases,
    handlers: Arc<Handlers>,
    /// Started with the first typed handler, or message to the node itself.
    loopback: OnceLock<Option<loopback::Loopback>>,
    own_runtime: OwnRuntime,
}

impl fmt::Debug for ClusterTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterTransport({})", self.address())
    }
}

impl ClusterTransport {
    /// Whether this node already knows the peer at `address`, or still has more than half of its
    /// [`max_peers`](crate::ConfigBuilder::max_peers) slots free.
    ///
    /// Check this before you send to an address that you have learnt from another node. One faulty node could otherwise name
    /// enough addresses to fill all slots. The check protects the node only if `max_peers` is within
    /// [`Config::peer_capacity`](crate::Config::peer_capacity).
    pub fn has_room_for(&self, address: &Address) -> bool {
        self.0.registry.has_room_for(address)
    }

    pub(crate) fn node(&self) -> &Arc<NodeState> {
        &self.0.node
    }

    /// The peer at `address`, unless the node would have to add it.
    pub(crate) fn known_peer(&self, address: &Address) -> Option<Peer> {
        self.0.registry.get(address).map(Peer::new)
    }

    /// The peer's statistics if this node cannot reach it. A peer whose connection was closed as idle is not lost. A lost peer stays
    /// lost even when nobody sends to it and it is no longer dialled.
    pub(crate) fn lost_peer(&self, address: &Address) -> Option<PeerStats> {
        self.peer_stats(address).filter(|peer| match peer.state {
            PeerState::Connected => false,
            PeerState::Connecting => true,
            // A quarantined peer is not dialled, so it may have no error.
            PeerState::Idle => {
                peer.quarantined.is_some()
                    || !matches!(peer.last_error, None | Some(AssociationError::Idle))
            }
        })
    }

    pub(crate) fn dead_letters(&self) -> Arc<DeadLetters> {
        Arc::clone(&self.0.registry.dead_letters)
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.0.registry
    }

    pub(crate) fn handlers(&self) -> &Handlers {
        &self.0.handlers
    }

    /// The address that other nodes dial.
    pub fn address(&self) -> &Address {
        &self.0.node.address
    }

    /// This node's incarnation: a number that grows with each start, unless the clock has gone back.
    pub fn incarnation(&self) -> Incarnation {
        self.0.node.incarnation
    }

    /// Sets a hook that receives this node's *dead letters*: the tells that were accepted for sending and then lost.
    /// [`Topic::decode_dead_letter`](crate::Topic::decode_dead_letter) decodes the message of a topic.
    ///
    /// [`Event::TellsLost`](crate::Event::TellsLost) counts every lost tell, but those whose handler ran and failed do not
    /// reach the hook.
    ///
    /// The hook gets one tell at a time, and the tells of one lane in order. It may block, because it runs on a thread of its
    /// own. Tells that are waiting for the hook use memory beyond the configured budgets. A shutdown waits for the hook until
    /// the shutdown's deadline. A panic in the hook is caught.
    ///
    /// The node owns the hook, so a hook that captures a [`ClusterTransport`] keeps the node alive. To send from the hook,
    /// capture a [`WeakTransport`] or a [`Peer`].
    ///
    /// # Errors
    /// [`HandlerExists`]: there is a hook already.
    #[doc(alias = "undelivered")]
    pub fn on_dead_letter(
        &self,
        hook: impl Fn(DeadLetter<'_>) + Send + Sync + 'static,
    ) -> Result<(), HandlerExists> {
        self.0.registry.dead_letters.hook.set(HandlerId::DeadLetters, Box::new(hook))
    }

    /// Returns a handle for the peer at `address`. The node remembers the peer, but does not connect to it yet.
    ///
    /// # Errors
    /// [`PeerError`]: `address` is the node's own address, the node knows too many peers, or it is shutting down.
    pub fn peer(&self, address: &Address) -> Result<Peer, PeerError> {
        self.0.registry.peer(address).map(|core| Peer::made_in(core, self.1.clone()))
    }

    /// Like [`peer`](Self::peer), but takes the address as text, such as `10.0.0.2:4400` or `db-2.lan:4400`. The peer is
    /// assumed to have the same system name as this node. A full `akka.quic://` address is accepted too.
    ///
    /// # Errors
    /// The errors of [`peer`](Self::peer), and [`PeerError::Address`].
    pub fn peer_at(&self, host_and_port: &str) -> Result<Peer, PeerError> {
        self.peer(&Address::of_system(self.address().system(), host_and_port)?)
    }

    /// Sends a raw tell to the peer at `to`, as [`Peer::tell`] does. Prefer [`Topic::tell`](crate::Topic::tell), unless you
    /// bring your own encoding.
    ///
    /// # Errors
    /// The errors of [`Peer::tell`], and [`SendError::Peer`]. All of them hand the tell back.
    pub fn tell<T: Tell>(&self, to: &Address, tell: T) -> Result<(), SendError<T>> {
        match self.peer(to) {
            Ok(peer) => peer.tell(tell),
            Err(error) => Err(no_peer(error, tell)),
        }
    }

    /// Sends a raw tell to the peer at `to` with backpressure, as [`Peer::tell_when_ready`] does. Cancel-safe. Prefer
    /// [`Topic::tell_when_ready`](crate::Topic::tell_when_ready), unless you bring your own encoding.
    ///
    /// # Errors
    /// The errors of [`Peer::tell_when_ready`], and [`SendError::Peer`]. All of them hand the tell back.
    pub async fn tell_when_ready<T: Tell>(
        &self,
        to: &Address,
        tell: T,
    ) -> Result<(), SendError<T>> {
        match self.peer(to) {
            Ok(peer) => peer.tell_when_ready(tell).await,
            Err(error) => {
                consume_budget().await;
                Err(no_peer(error, tell))
            }
        }
    }

    /// Sends raw gossip to the peer at `to`, as [`Peer::send_gossip`] does. Prefer
    /// [`GossipTopic::send`](crate::GossipTopic::send).
    ///
    /// # Errors
    /// The errors of [`Peer::send_gossip`], and [`SendError::Peer`].
    pub fn send_gossip<G: Serialize + ?Sized>(
        &self,
        to: &Address,
        gossip: &G,
    ) -> Result<(), SendError<()>> {
        self.peer(to).map_err(|error| no_peer(error, ()))?.send_gossip(gossip)
    }

    #[cfg(any(feature = "foca", feature = "chitchat"))]
    pub(crate) fn send_membership(&self, to: &Address, packet: &[u8]) -> Result<(), SendError<()>> {
        self.peer(to).map_err(|error| no_peer(error, ()))?.send_membership(packet)
    }

    /// Waits until the peer at `to` has handled and acknowledged every tell that was queued for it so far, typed or raw.
    /// Cancel-safe.
    ///
    /// The wait has no time limit while the peer is connected. [`Peer::flush`] gives the details, and explains flushing from a
    /// tell handler.
    ///
    /// # Errors
    /// * [`FlushError::Lost`]: tells to this peer were lost, and no earlier flush has reported that.
    /// * [`FlushError::Cycle`]: tell handlers are waiting for each other.
    /// * [`FlushError::Peer`]: this node cannot send to `to`.
    pub async fn flush(&self, to: &Address) -> Result<(), FlushError> {
        let is_typed = self.0.loopback().is_some();
        match if is_typed { self.downgrade().peer_or_self(to) } else { self.peer(to) } {
            Ok(peer) => peer.flush().await,
            Err(error) => {
                consume_budget().await;
                Err(error.into())
            }
        }
    }

    /// Subscribes to this node's future events, such as connections, disconnects, failures and lost tells.
    ///
    /// ```
    /// use cluster_quic::Event;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
    /// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
    /// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
    /// let mut events = a.events();
    /// a.peer(b.address())?.connect().await?;
    /// b.shutdown(std::time::Duration::from_secs(5)).await;
    /// while let Some(event) = events.recv().await {
    ///     if let Event::PeerDown { peer, reason } = event {
    ///         println!("{peer} is down: {reason}");
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("monitor", "on_disconnect"))]
    pub fn events(&self) -> Events {
        Events(self.0.node.subscribe())
    }

    /// The statistics of all known peers. The node itself is among them once it has sent itself a message.
    #[doc(alias = "stats")]
    pub fn peers(&self) -> Vec<PeerStats> {
        let peers = self.0.registry.all().into_iter();
        peers.map(|peer| Peer::new(peer).stats()).chain(self.peer_stats(self.address())).collect()
    }

    /// Like [`peers`](Self::peers), with the sum of the forgotten clients' counters. Each client counts in exactly one of them.
    #[cfg(feature = "metrics")]
    pub(crate) fn peers_and_forgotten_clients(&self) -> (Vec<PeerStats>, Option<PeerStats>) {
        // None of these is forgotten while it is held.
        let held = self.0.registry.all();
        let forgotten = self.0.registry.forgotten_clients.sum();
        let peers = held.into_iter().map(|peer| Peer::new(peer).stats());
        (peers.chain(self.peer_stats(self.address())).collect(), forgotten)
    }

    /// The statistics of the peer at `address`; `None` if the node does not know that peer.
    pub fn peer_stats(&self, address: &Address) -> Option<PeerStats> {
        if address == self.address() {
            return self.0.loopback()?.stats();
        }
        Some(Peer::new(self.0.registry.get(address)?).stats())
    }

    /// How many incoming connections this node has refused. This counts all refusals, whereas
    /// [`Event::IncomingRefused`](crate::Event::IncomingRefused) reports at most 64 per second.
    pub fn refused_connections(&self) -> u64 {
        self.0.node.refusals()
    }

    /// [`refused_connections`](Self::refused_connections), by the [kind](crate::errors::AssociationError::kind) of the
    /// reason.
    pub fn refused_connections_by_kind(&self) -> BTreeMap<&'static str, u64> {
        self.0.node.refusals_by_kind()
    }

    /// How many bytes of `node_budget` all tell lanes have reserved. A lane reserves 64 KiB at a time, and its
    /// first 64 KiB do not count.
    ///
    /// A value near `node_budget` means that the handlers of several peers are slow.
    pub fn held_bytes(&self) -> usize {
        self.0.registry.budget.used()
    }

    /// How many bytes of [`total_memory`](Self::total_memory) are in use, or reserved for data in flight.
    ///
    /// This includes the credit that idle connections keep for their next messages, which they return when a third of the total is in use. It
    /// also includes 16 KiB for each incoming upload, duplex stream or byte stream, which the peer may send at any time. The nodes of a process
    /// that share the default total each report their common use.
    pub fn used_memory(&self) -> u64 {
        self.0.node.memory.used()
    }

    /// The node's memory limit in bytes: the [setting](crate::ConfigBuilder::total_memory), or its default on this host.
    pub fn total_memory(&self) -> u64 {
        self.0.node.memory.total()
    }

    /// Returns a handle that does not keep the node alive. Use it to send from a handler: the node owns its handlers, so a
    /// `ClusterTransport` in a handler would form a reference cycle.
    ///
    /// ```
    /// use cluster_quic::Method;
    ///
    /// const LOAD: Method<u64, String> = Method::new("store/load");
    /// const GET: Method<u64, String> = Method::new("cache/get");
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
    /// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
    /// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
    /// # LOAD.serve(&b, |_from, key| async move { Ok(key.to_string()) })?;
    /// let (node, store) = (a.downgrade(), b.address().clone());
    /// GET.serve(&a, move |_from, key| {
    ///     let call = LOAD.call(&node, &store, &key);
    ///     async move { call.await.map_err(|error| error.to_string()) }
    /// })?;
    /// # assert_eq!(GET.call(&b, a.address(), &7).await?, "7");
    /// # Ok(())
    /// # }
    /// ```
    #[inline]
    pub fn downgrade(&self) -> WeakTransport {
        WeakTransport {
            inner: Arc::<Inner>::downgrade(&self.0),
            made_in: self.1.clone(),
            context: CallContext::new(),
        }
    }
}

/// The port in in-process addresses, where it has no meaning. `advertise_port` replaces it.
pub(crate) const IN_PROCESS_PORT: u16 = 1;

pub(crate) fn no_peer<T>(error: PeerError, message: T) -> SendError<T> {
    match error {
        PeerError::ShuttingDown => SendError::ShuttingDown(message),
        error => SendError::Peer { message, error },
    }
}
