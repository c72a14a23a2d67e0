//! [`ClusterTransport`]: a node's handle, which gives access to its peers.

mod admission;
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
use tokio::task::coop;

use crate::accept::discovery::Discovery;
use crate::address::{Address, Incarnation};
use crate::context::CallContext;
use crate::error::{FlushError, HandlerExists, HandlerId, PeerError, SendError};
use crate::handlers::Handlers;
use crate::node::Node;
use crate::peer::Peer;
use crate::peer::inbound::activity::MadeIn;
use crate::registry::Registry;
use crate::rpc::feed::client::Clients;
use crate::stats::PeerStats;
use crate::tell::dead_letters::DeadLetter;
use crate::transport::runtime::OwnRuntime;
use crate::wire::frame::Tell;
pub use events::Events;
pub use weak::WeakTransport;

/// A node: sends gossip and tells to other nodes, and passes what they send to your handlers.
///
/// Clones are handles to the same node. [`shutdown`](Self::shutdown) ends the node in order. Dropping the last
/// clone ends it at once: the node still says goodbye to its peers, but pending tells are lost. Existing
/// [`Events`] subscriptions report them.
///
/// A node is server and client at once. Bind it, set its handlers, and send with a [declaration](crate::manual::guide#declarations):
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
    node: Arc<Node>,
    registry: Arc<Registry>,
    discovery: std::sync::Weak<dyn Discovery>,
    handlers: Arc<Handlers>,
    /// Started with the first typed handler, or message to the node itself.
    loopback: OnceLock<Option<loopback::Loopback>>,
    feed_clients: Clients,
    own_runtime: OwnRuntime,
}

impl fmt::Debug for ClusterTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterTransport({})", self.address())
    }
}

impl ClusterTransport {
    /// Whether this node knows the peer, or still has more than half of
    /// [`max_peers`](crate::ConfigBuilder::max_peers) free. Ask this before you
    /// send to an address that another node has named, because one faulty node could name any number of them.
    pub fn has_room_for(&self, address: &Address) -> bool {
        self.0.registry.has_room_for(address)
    }

    pub(crate) fn node(&self) -> &Arc<Node> {
        &self.0.node
    }

    pub(crate) fn handlers(&self) -> &Handlers {
        &self.0.handlers
    }

    pub(crate) fn feed_clients(&self) -> &Clients {
        &self.0.feed_clients
    }

    /// The address that other nodes dial.
    pub fn address(&self) -> &Address {
        &self.0.node.address
    }

    /// This node's incarnation: a number that grows with each start, unless the clock has gone back.
    pub fn incarnation(&self) -> Incarnation {
        self.0.node.incarnation
    }

    /// Sets a hook that gets back each tell that was accepted and then lost. [`Event::TellsLost`](crate::Event::TellsLost) reports the
    /// same losses as numbers. Tells whose handler ran and failed do not come back. Nor do unhandled ones from a peer of 0.1.1 or earlier.
    ///
    /// The hook gets one tell at a time, and the tells of one lane in order. It may block, because it runs on a
    /// thread of its own. Tells that wait for the hook use memory beyond the configured budgets. A shutdown
    /// waits for the hook until its deadline. A panic in the hook is caught.
    ///
    /// The node holds the hook. A hook that sends should hold a [`WeakTransport`] or a [`Peer`], because a
    /// [`ClusterTransport`] would keep the node alive.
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

    /// The former name of [`on_dead_letter`](Self::on_dead_letter).
    #[deprecated(since = "0.1.1", note = "use `on_dead_letter`")]
    pub fn dead_letters(
        &self,
        hook: impl Fn(DeadLetter<'_>) + Send + Sync + 'static,
    ) -> Result<(), HandlerExists> {
        self.on_dead_letter(hook)
    }

    /// Returns a handle for sending to one peer often. The node remembers the peer, but does not connect to it
    /// yet.
    ///
    /// # Errors
    /// [`PeerError`]: this is the node's own address, too many peers are known, or the node shuts down.
    pub fn peer(&self, address: &Address) -> Result<Peer, PeerError> {
        self.0.registry.peer(address).map(|core| Peer::made_in(core, self.1.clone()))
    }

    /// Like [`peer`](Self::peer), for the node that listens at `host_and_port`: `10.0.0.2:4400` or `db-2.lan:4400`. It has the same
    /// system as this node. A whole address is fine too.
    ///
    /// # Errors
    /// The errors of [`peer`](Self::peer), and [`PeerError::Address`].
    pub fn peer_at(&self, host_and_port: &str) -> Result<Peer, PeerError> {
        self.peer(&Address::of_system(self.address().system(), host_and_port)?)
    }

    /// Calls [`Peer::tell`] for the peer at `to`.
    ///
    /// # Errors
    /// The errors of [`Peer::tell`], and [`SendError::Peer`]. All of them hand the tell back.
    pub fn tell<T: Tell>(&self, to: &Address, tell: T) -> Result<(), SendError<T>> {
        match self.peer(to) {
            Ok(peer) => peer.tell(tell),
            Err(error) => Err(no_peer(error, tell)),
        }
    }

    /// Calls [`Peer::tell_when_ready`] for the peer at `to`. Cancel-safe.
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
                coop::consume_budget().await;
                Err(no_peer(error, tell))
            }
        }
    }

    /// Calls [`Peer::send_gossip`] for the peer at `to`.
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

    /// Calls [`Peer::flush`] for the peer at `to`. Cancel-safe.
    ///
    /// # Errors
    /// The errors of [`Peer::flush`], and [`FlushError::Peer`].
    pub async fn flush(&self, to: &Address) -> Result<(), FlushError> {
        let is_typed = self.0.loopback().is_some();
        match if is_typed { self.downgrade().peer_or_self(to) } else { self.peer(to) } {
            Ok(peer) => peer.flush().await,
            Err(error) => {
                coop::consume_budget().await;
                Err(error.into())
            }
        }
    }

    /// Subscribes to what happens at this node from now on: associations, failures, losses.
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

    /// The statistics of one of the [`peers`](Self::peers); `None` if the node does not know it.
    pub fn peer_stats(&self, address: &Address) -> Option<PeerStats> {
        if address == self.address() {
            return self.0.loopback()?.stats();
        }
        Some(Peer::new(self.0.registry.get(address)?).stats())
    }

    /// How many incoming connections this node has refused. [`Event::IncomingRefused`](crate::Event::IncomingRefused) reports at most 64 of
    /// them a second.
    pub fn refused_connections(&self) -> u64 {
        self.0.node.refusals()
    }

    /// [`refused_connections`](Self::refused_connections), by the [kind](crate::AssociationError::kind) of the
    /// reason.
    pub fn refused_connections_by_kind(&self) -> BTreeMap<&'static str, u64> {
        self.0.node.refusals_by_kind()
    }

    /// How many bytes of `node_budget` all tell lanes have reserved. A lane reserves 64 KiB at a time, and its
    /// first 64 KiB do not count.
    pub fn held_bytes(&self) -> usize {
        self.0.registry.budget.used()
    }

    /// Returns a handle that does not keep the node alive. A handler that sends needs one, because the node holds
    /// the handler.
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
            inner: Arc::downgrade(&self.0),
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
        #[allow(deprecated)]
        error => SendError::Peer { message, source: error.clone(), error },
    }
}
