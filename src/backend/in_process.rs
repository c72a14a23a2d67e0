//! Connects the nodes of one process by channels: for tests, and for clusters within one process.
//!
//! Encoding, queues, the hello exchange and acknowledgements are the same as with QUIC. A test can partition
//! two nodes, heal the partition, and kill nodes.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};

use tokio::sync::{Notify, Semaphore, SetOnce, mpsc};
use tokio::task::coop::cooperative;

use crate::backend::{
    Backend, BackendLink, DynLink, Incoming, Route, StreamMonitor, from_wire, to_wire,
};
use crate::config::seeded::{Incarnations, Machines};
use crate::config::{Config, Runtime};
use crate::error::{AssociationError, BindError};
use crate::identity::{Certificate, CertificateFailure};
use crate::node_state::memory::PeerMemory;
use crate::telemetry::stats::{ConnectionInfo, LinkStats};
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::address::Address;
use crate::wire::control::Greeting;
use crate::wire::lane::{Lane, MAX_STREAMS};

mod bidi;
pub(crate) mod lane;

use bidi::{InProcessReceiveHalf, InProcessSendHalf};
use lane::{InProcessReader, InProcessWriter, Piece};

/// How many connections may wait for one node to accept them.
const BACKLOG: usize = 256;

/// A network within this process. Clones refer to the same network. Nodes join it with
/// [`ClusterTransport::in_process`](crate::ClusterTransport::in_process).
#[derive(Clone, Default)]
pub struct InProcessNetwork(Arc<Shared>);

// Its state is valid wherever a panic can occur, and programs may rely on this trait of `InProcessNetwork`.
impl std::panic::RefUnwindSafe for Shared {}

#[derive(Default)]
struct Shared {
    network: Mutex<Network>,
    /// Wakes waiting dials when a node joins or a partition is healed.
    changed: Notify,
    /// Only with a seed.
    incarnations: Option<Incarnations>,
    machines: Arc<Machines>,
}

#[derive(Default)]
struct Network {
    nodes: HashMap<Address, Registration>,
    /// How many nodes have joined so far.
    registrations: u64,
    /// Pairs of nodes that cannot reach each other, each with the lesser address first.
    cuts: HashSet<(Address, Address)>,
    links: Vec<Weak<Wire>>,
}

struct Registration {
    /// Differs from that of an earlier node with the same address.
    id: u64,
    /// How many unread bytes the node accepts per lane.
    window: u64,
    incoming: mpsc::Sender<InProcessLink>,
}

impl fmt::Debug for InProcessNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = self.lock();
        f.debug_struct("InProcessNetwork")
            .field("nodes", &network.nodes.keys())
            .field("cuts", &network.cuts)
            .finish()
    }
}

impl InProcessNetwork {
    /// An empty network.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty network whose runs are reproducible: the same `seed` gives the same events, in the same order and at the same
    /// times. This requires a current-thread runtime that starts with its clock paused, as in
    /// `#[tokio::test(start_paused = true)]`.
    ///
    /// Each node's incarnation is derived from the seed, unless the node's `Config` sets an incarnation. All nodes run with
    /// [`Runtime::Simulated`]. The module `simulation` lists what can still differ between runs with the same seed.
    pub fn with_seed(seed: u64) -> Self {
        Self(Arc::new(Shared {
            incarnations: Some(Incarnations::new(seed)),
            machines: Arc::new(Machines::repeatable()),
            ..Shared::default()
        }))
    }

    /// The settings of a node that joins.
    pub(crate) fn adapt(&self, mut config: Config) -> Config {
        config.machines = Some(Arc::clone(&self.0.machines));
        if let Some(incarnations) = &self.0.incarnations {
            incarnations.assign(&mut config);
            config.runtime = Runtime::Simulated;
        }
        config
    }

    /// Disconnects two nodes. Their connection breaks and loses the bytes that are in flight, and dials between
    /// them get no response.
    pub fn cut(&self, a: &Address, b: &Address) {
        let mut network = self.lock();
        network.cuts.insert(pair(a, b));
        network.sever(|x, y| pair(x, y) == pair(a, b), &AssociationError::TimedOut);
    }

    /// Lets two nodes reach each other again after a [`cut`](Self::cut).
    pub fn heal(&self, a: &Address, b: &Address) {
        self.lock().cuts.remove(&pair(a, b));
        self.0.changed.notify_waiters();
    }

    /// Removes a node from the network at once, as a crash would. Its connections break, and its next
    /// incarnation can join under the same address. The old [`ClusterTransport`] reaches no other node any
    /// more.
    ///
    /// [`ClusterTransport`]: crate::ClusterTransport
    pub fn kill(&self, node: &Address) {
        let mut network = self.lock();
        network.nodes.remove(node);
        network.sever(|x, y| x == node || y == node, &AssociationError::Reset);
    }

    fn lock(&self) -> MutexGuard<'_, Network> {
        self.0.network.lock()
    }
}

impl Network {
    fn sever(&mut self, hit: impl Fn(&Address, &Address) -> bool, reason: &AssociationError) {
        self.links.retain(|link| {
            let Some(wire) = link.upgrade() else { return false };
            let hit = hit(&wire.ends[0], &wire.ends[1]);
            if hit {
                wire.end([reason.clone(), reason.clone()]);
            }
            !hit
        });
    }
}

fn pair(a: &Address, b: &Address) -> (Address, Address) {
    let (low, high) = if a < b { (a, b) } else { (b, a) };
    (low.clone(), high.clone())
}

pub(crate) struct InProcessBackend {
    network: InProcessNetwork,
    address: Address,
    id: u64,
    incoming: tokio::sync::Mutex<mpsc::Receiver<InProcessLink>>,
}

impl InProcessBackend {
    pub(crate) fn register(
        network: &InProcessNetwork,
        address: &Address,
        window: u64,
    ) -> Result<Self, BindError> {
        let mut nodes = network.lock();
        if nodes.nodes.contains_key(address) {
            return Err(BindError::AddressTaken(address.clone()));
        }
        nodes.registrations += 1;
        let id = nodes.registrations;
        let (sender, incoming) = mpsc::channel(BACKLOG);
        nodes.nodes.insert(address.clone(), Registration { id, window, incoming: sender });
        drop(nodes);
        network.0.changed.notify_waiters();
        let incoming = tokio::sync::Mutex::new(incoming);
        Ok(Self { network: network.clone(), address: address.clone(), id, incoming })
    }

    fn unregister(&self) {
        let mut network = self.network.lock();
        if network.nodes.get(&self.address).is_some_and(|node| node.id == self.id) {
            network.nodes.remove(&self.address);
        }
    }

    /// Makes a link to `peer`. Returns this node's end and the peer's, with the queue in which the peer accepts it. `None` if
    /// the peer cannot be reached.
    fn connect(&self, peer: &Address) -> Option<([InProcessLink; 2], mpsc::Sender<InProcessLink>)> {
        let mut network = self.network.lock();
        let alive = network.nodes.get(&self.address).filter(|own| own.id == self.id)?;
        let own_window = alive.window;
        if network.cuts.contains(&pair(&self.address, peer)) {
            return None;
        }
        let there = network.nodes.get(peer)?;
        let (queue, window) = (there.incoming.clone(), there.window);
        let [lanes, their_lanes] = Openings::pair(MAX_STREAMS);
        let [calls, their_calls] = Openings::pair(MAX_STREAMS);
        let wire =
            Arc::new(Wire { ends: [self.address.clone(), peer.clone()], ended: SetOnce::new() });
        network.links.retain(|link| link.strong_count() > 0);
        network.links.push(Arc::downgrade(&wire));
        let end = |side, window: u64, lanes, calls| {
            let window = usize::try_from(window).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
            InProcessLink(Arc::new(End {
                wire: Arc::clone(&wire),
                side,
                window,
                memory: OnceLock::new(),
                lanes,
                calls,
            }))
        };
        Some(([end(0, window, lanes, calls), end(1, own_window, their_lanes, their_calls)], queue))
    }
}

impl Drop for InProcessBackend {
    fn drop(&mut self) {
        self.unregister();
    }
}

impl Backend for InProcessBackend {
    type Link = InProcessLink;
    type Incoming = InProcessLink;

    async fn dial(&self, peer: &Address, _: &Route) -> Result<InProcessLink, AssociationError> {
        loop {
            let changed = self.network.0.changed.notified();
            if let Some(([ours, theirs], queue)) = self.connect(peer)
                && queue.send(theirs).await.is_ok()
            {
                return Ok(ours);
            }
            // As on a real network, a node that cannot be reached does not respond. Try again when the network
            // has changed, until the caller cancels.
            changed.await;
        }
    }

    fn is_absent(&self, record: &Address) -> bool {
        let network = self.network.lock();
        !network.nodes.contains_key(record) && !network.cuts.contains(&pair(&self.address, record))
    }

    async fn accept(&self) -> Option<InProcessLink> {
        self.incoming.lock().await.recv().await
    }

    async fn close(&self) {
        self.unregister();
    }
}

/// There is no handshake, so a link is complete when it arrives.
impl Incoming for InProcessLink {
    type Link = Self;

    fn remote(&self) -> String {
        self.peer().to_string()
    }

    fn origin(&self) -> Option<IpAddr> {
        None
    }

    fn defer(self) {}

    async fn complete(self) -> Result<Self, AssociationError> {
        Ok(self)
    }
}

/// What the two ends of a link share.
struct Wire {
    ends: [Address; 2],
    /// Why the link ended, as each end sees it. A `watch` channel would wake the link's tasks in random order.
    ended: SetOnce<[AssociationError; 2]>,
}

impl Wire {
    fn end(&self, reasons: [AssociationError; 2]) {
        let _ = self.ended.set(reasons);
    }

    async fn ended(&self, side: usize) -> AssociationError {
        cooperative(self.ended.wait()).await[side].clone()
    }
}

#[derive(Clone)]
pub(crate) struct InProcessLink(Arc<End>);

struct End {
    wire: Arc<Wire>,
    /// This end's index in [`Wire::ends`].
    side: usize,
    /// How many unread bytes the peer accepts per lane.
    window: usize,
    /// Set when the peer is admitted.
    memory: OnceLock<Arc<PeerMemory>>,
    lanes: Openings<mpsc::Receiver<Piece>>,
    calls: Openings<bidi::Pipes>,
}

/// Tells the peer which streams this end opens, and hears which ones the peer opens.
struct Openings<T> {
    open: mpsc::Sender<T>,
    accept: tokio::sync::Mutex<mpsc::Receiver<T>>,
}

impl<T> Openings<T> {
    /// Both ends. Each may open `ahead` streams before the other accepts one.
    fn pair(ahead: u8) -> [Self; 2] {
        let (to_a, from_b) = mpsc::channel(ahead.into());
        let (to_b, from_a) = mpsc::channel(ahead.into());
        [(to_b, from_b), (to_a, from_a)].map(|(open, accept)| Self { open, accept: accept.into() })
    }
}

impl InProcessLink {
    fn peer(&self) -> &Address {
        &self.0.wire.ends[1 - self.0.side]
    }

    /// Returns the result of `work`, or an error if the link ends first. `work` returns `None` if the other end has gone.
    async fn unless_ended<T>(
        &self,
        work: impl Future<Output = Option<T>>,
    ) -> Result<T, AssociationError> {
        tokio::select! {
            biased;
            reason = self.closed() => Err(reason),
            done = work => match done {
                Some(done) => Ok(done),
                None => Err(self.closed().await),
            },
        }
    }

    /// Why the link has ended; `None` while it stands.
    fn reason(&self) -> Option<AssociationError> {
        self.0.wire.ended.get().map(|reasons| reasons[self.0.side].clone())
    }
}

impl Drop for End {
    fn drop(&mut self) {
        // quinn does the same: it closes a connection when its last handle is dropped.
        self.wire.end([AssociationError::Goodbye, AssociationError::Goodbye]);
    }
}

impl BackendLink for InProcessLink {
    type Writer = InProcessWriter;
    type Reader = InProcessReader;
    type SendHalf = InProcessSendHalf;
    type ReceiveHalf = InProcessReceiveHalf;

    async fn open_lane(&self, _: Lane) -> Result<InProcessWriter, AssociationError> {
        let (writer, reader) = lane::open(self);
        self.unless_ended(async { self.0.lanes.open.send(reader).await.ok() }).await?;
        Ok(writer)
    }

    async fn accept_lane(&self) -> Result<InProcessReader, AssociationError> {
        let accepted = async { self.0.lanes.accept.lock().await.recv().await };
        Ok(InProcessReader { chunks: self.unless_ended(accepted).await?, link: self.clone() })
    }

    async fn open_bidi(
        &self,
    ) -> Result<(InProcessSendHalf, InProcessReceiveHalf), AssociationError> {
        let [ours, theirs] = bidi::pair();
        self.unless_ended(async { self.0.calls.open.send(theirs).await.ok() }).await?;
        Ok(bidi::halves(self, ours))
    }

    async fn accept_bidi(
        &self,
    ) -> Result<(InProcessSendHalf, InProcessReceiveHalf), AssociationError> {
        let accepted = async { self.0.calls.accept.lock().await.recv().await };
        Ok(bidi::halves(self, self.unless_ended(accepted).await?))
    }

    fn monitor(
        &self,
        send: &InProcessSendHalf,
        receive: &InProcessReceiveHalf,
    ) -> Arc<dyn StreamMonitor> {
        bidi::monitor(send, receive)
    }

    /// Does nothing: a stream takes no memory before it is opened, and the caller limits how many it opens.
    fn permit_bidi(&self, _: u32) {}

    async fn closed(&self) -> AssociationError {
        self.0.wire.ended(self.0.side).await
    }

    fn is_current(&self) -> bool {
        true
    }

    fn certificate(&self) -> Option<Certificate> {
        None
    }

    fn is_trusted(&self) -> Result<(), CertificateFailure> {
        Ok(())
    }

    fn may_claim(&self, address: &Address) -> Result<(), AssociationError> {
        match self.peer() {
            remote if remote == address => Ok(()),
            remote => Err(AssociationError::Claim(format!("{remote} claims to be {address}"))),
        }
    }

    fn admit(&self, _: &Greeting, memory: &Arc<PeerMemory>) {
        let _ = self.0.memory.set(Arc::clone(memory));
    }

    fn info(&self) -> ConnectionInfo {
        ConnectionInfo::default()
    }
}

impl DynLink for InProcessLink {
    fn close(&self, reason: &AssociationError) {
        let (code, text) = to_wire(reason);
        let theirs = from_wire(code.into(), &text);
        let mut reasons = [theirs.clone(), theirs];
        reasons[self.0.side] = reason.clone();
        self.0.wire.end(reasons);
    }

    fn stats(&self) -> LinkStats {
        LinkStats::default()
    }
}
