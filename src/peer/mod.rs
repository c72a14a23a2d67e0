//! [`Peer`]: the handle for one peer, which users hold.
//!
//! * `shared` ties the state of one peer together, `status` says whether it is connected, and `connecting` waits until it is.
//!   `presence` is what the actor cluster may know of that.
//! * `outbound` queues tells and gossip, and `inbound` has the positions of received tells. `windows` feeds the lanes from the
//!   outboxes of actors.
//! * `batches` and `watchdog` keep track of calls. What they wait for is in [`admission`](crate::admission).
//! * `negotiated_link` is the connection for lanes and servers, and `caller_link` is the same for callers.
//! * `resumption` is what remains of a departed client that may come back.
//! * `context` decides when the peer gets this node's context.
//! * `pipeline` has the steps of every request, and `deadlock` finds tell handlers that wait for each other. All peers of a node
//!   share these two.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::PeerError;
use crate::identity::PeerIdentity;
use crate::payload::context::CallContext;
use crate::peer::outbound::TellLane;
use crate::telemetry::stats::{ConnectionInfo, PeerState, PeerStats};
use crate::util::tasks::after;
use crate::util::yielding::consume_budget;
use crate::wire::address::{Address, Incarnation};
use crate::wire::context::Values;
use crate::wire::lane::Lane;
use inbound::activity::MadeIn;
use status::Status;

pub(crate) mod batches;
pub(crate) mod caller_link;
mod connecting;
mod context;
pub(crate) mod deadlock;
pub(crate) mod inbound;
pub(crate) mod negotiated_link;
pub(crate) mod outbound;
pub(crate) mod pipeline;
pub(crate) mod presence;
pub(crate) mod resumption;
pub(crate) mod shared;
pub(crate) mod status;
pub(crate) mod watchdog;
pub(crate) mod windows;

pub(crate) use shared::{Origin, PeerCore};

/// A handle for another node of the cluster; made by [`ClusterTransport::peer`](crate::ClusterTransport::peer). Clones are
/// cheap.
///
/// The handle does not keep this node alive. After a shutdown, sending through it fails with
/// [`SendError::ShuttingDown`](crate::SendError::ShuttingDown).
///
/// Each handler gets the `Peer` that sent its message. To send typed messages to a peer, pass its [`address`](Self::address) to
/// a [declaration](crate::manual::guide#declarations). The handle's own methods open byte streams, and send raw tells, calls
/// and gossip.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
/// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
/// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
/// let peer = a.peer(b.address())?;
/// peer.connect().await?; // optional: sending connects too
/// assert!(peer.is_reachable());
/// assert_eq!(peer.stats().associations, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[doc(alias("connection", "remote"))]
pub struct Peer {
    pub(crate) core: Arc<PeerCore>,
    pub(crate) made_in: MadeIn,
    /// For a handler: the identity behind the connection that brought its message.
    pub(crate) identity: Option<Arc<PeerIdentity>>,
    /// The context of the request whose handler got this handle.
    context: CallContext,
}

/// Lets you pass `&peer` where an address is expected, as in `METHOD.call(&node, &peer, &request)`.
impl std::ops::Deref for Peer {
    type Target = Address;

    fn deref(&self) -> &Address {
        self.address()
    }
}

impl AsRef<Address> for Peer {
    fn as_ref(&self) -> &Address {
        self.address()
    }
}

/// Two handles are equal if their peers have the same address.
impl PartialEq for Peer {
    fn eq(&self, other: &Self) -> bool {
        self.address() == other.address()
    }
}

impl Eq for Peer {}

impl Hash for Peer {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.address().hash(state);
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({})", self.address())
    }
}

impl Peer {
    pub(crate) fn new(core: Arc<PeerCore>) -> Self {
        Self::made_in(core, MadeIn::default())
    }

    #[inline]
    pub(crate) fn made_in(core: Arc<PeerCore>, made_in: MadeIn) -> Self {
        Self { core, made_in, identity: None, context: CallContext::new() }
    }

    pub(crate) fn with_identity(core: Arc<PeerCore>, identity: Option<Arc<PeerIdentity>>) -> Self {
        Self { identity, ..Self::new(core) }
    }

    pub(crate) fn with_received(mut self, context: CallContext) -> Self {
        self.context = context;
        self
    }

    pub(crate) fn context_mut(&mut self) -> &mut CallContext {
        &mut self.context
    }

    /// Gives it the context of a request that has come from this peer.
    pub(crate) fn with_request(self, values: Values, deadline: Option<Instant>) -> Self {
        let of_sender = self.core.sender_context().values();
        self.with_received(CallContext::received(values, of_sender, deadline))
    }

    /// The same from the extensions of a byte stream or a subscription.
    pub(crate) fn with_opening(self, extensions: &[u8]) -> Self {
        let (values, time_left) = crate::wire::context::decode(extensions);
        self.with_request(values, time_left.map(after))
    }

    /// The values and the deadline of the request that is being handled, if this is the handle that a handler got. For other
    /// handles the context is empty.
    ///
    /// Requests that the handler makes do not inherit the context. To pass it on, use
    /// [`with_context`](crate::WeakTransport::with_context).
    pub fn context(&self) -> &CallContext {
        &self.context
    }

    /// The handle that a handler gets for a message from this peer.
    #[inline]
    pub(crate) fn for_handler(mut self) -> Self {
        if let Some(core) = self.core.reply_through.get() {
            self.core = Arc::clone(core);
        }
        self
    }

    /// The identity in the peer's verified certificate.
    ///
    /// The handle that a handler gets has the identity of the message's sender, even after that peer has disconnected. Other
    /// handles have the identity from the latest connection.
    ///
    /// `None` before the first connection, and on the in-process network.
    pub fn identity(&self) -> Option<Arc<PeerIdentity>> {
        let own = || {
            Some(Arc::new(self.core.node.parent.as_ref()?.identities.present()?.as_peer().clone()))
        };
        self.identity.clone().or_else(|| self.core.status().identity.clone()).or_else(own)
    }

    /// The peer's address.
    pub fn address(&self) -> &Address {
        self.core.public_address()
    }

    /// Connects without sending anything, and waits until the peer is connected. Cancel-safe.
    ///
    /// Failed attempts do not end the wait, so put a timeout on it. [`events`](crate::ClusterTransport::events)
    /// and [`stats`](Self::stats) say why attempts fail.
    ///
    /// # Errors
    /// [`PeerError::ShuttingDown`].
    #[doc(alias = "dial")]
    pub async fn connect(&self) -> Result<(), PeerError> {
        consume_budget().await;
        let connected = |status: &Status| status.state == Some(PeerState::Connected);
        self.core.connected(|status| connected(status).then_some(())).await
    }

    /// Whether the peer is connected now. `false` does not mean that the peer is down, because a node connects only when there
    /// is something to send, and closes idle connections. To find out whether the peer is up, use [`connect`](Self::connect)
    /// with a timeout.
    pub fn is_connected(&self) -> bool {
        self.core.status().state == Some(PeerState::Connected)
    }

    /// Whether the node's failure detector considers the peer reachable. A peer counts as reachable unless one of these
    /// applies:
    ///
    /// * The peer's QUIC stack has stopped acknowledging packets. On a LAN the node detects that within a second if traffic is
    ///   in flight, and after the next keep-alive on an idle connection. Detection takes longer with a longer RTT. A backlog, a
    ///   blocked handler or a stall of this node does not make a peer unreachable.
    /// * The peer's host says that the port of the connection is closed.
    /// * A dial has failed, the peer has shut down, or it was quarantined, and there has been no connection since.
    ///
    /// Tells to an unreachable peer are still queued, and calls still wait for it unless they
    /// [fail fast](crate::handles::MethodCall::fail_fast). [`Event::PeerUnreachable`](crate::Event::PeerUnreachable) reports when a peer
    /// becomes unreachable.
    ///
    /// Each time this method returns `false`, the node keeps dialling the peer for another
    /// [`retention`](crate::ConfigBuilder::retention). So if you keep calling it, you notice when the peer returns.
    ///
    /// [`PeerStats::unreachable_for`] measures something else: the time without a connection.
    #[doc(alias("health", "liveness", "failure_detector"))]
    pub fn is_reachable(&self) -> bool {
        self.core.why_last_unreachable().is_none()
    }

    /// Closes the connection, if there is one. No tell is lost: the node soon dials again, and sends
    /// unacknowledged tells over the new connection.
    pub fn disconnect(&self) {
        self.core.status().disconnect = true;
        self.core.wake.notify_one();
    }

    /// Refuses this `incarnation` of the peer and the earlier ones that this node has met, so that the peer must restart to connect again. Use it for
    /// a member that the cluster has declared down. Pass the incarnation that was declared down, because the peer may have
    /// restarted since, and its new process is healthy.
    ///
    /// The node closes the association, and reports pending tells as lost
    /// ([`LostReason::Quarantined`](crate::observability::LostReason::Quarantined)). It refuses tells to the peer, and connections with it,
    /// until the peer has restarted. It still accepts gossip for the peer, because sending gossip makes the node dial
    /// and so discover the restart. Tells that were already received from the peer are still handled.
    ///
    /// A later incarnation is not affected, even if this node is already connected to it. An `incarnation` that this node has
    /// not met yet is refused when it connects. If the peer restarts with its clock set back, its new incarnation may be a
    /// lower one. The node admits that after some seconds, as it does without a quarantine.
    ///
    /// Tells are refused as soon as this method returns. The other effects follow immediately afterwards, and
    /// [`Event::PeerQuarantined`](crate::Event::PeerQuarantined) reports them. The node remembers the quarantine even after it
    /// has forgotten the peer, for the last [`max_peers`](crate::ConfigBuilder::max_peers) forgotten peers.
    #[doc(alias("ban", "fence"))]
    pub fn quarantine(&self, incarnation: Incarnation) {
        let core = &*self.core;
        let mut status = core.status();
        let asked = status.quarantine.max(status.quarantined);
        if status.incarnation > Some(incarnation) || asked >= Some(incarnation) {
            status.keep_out.push(incarnation);
            core.wake.notify_one();
            return;
        }
        // The status stays locked here, as in `admit`. Otherwise the driver, which may know a later
        // incarnation, could accept tells again in between.
        core.lanes.iter().for_each(TellLane::refuse);
        let earlier = status.quarantine.replace(incarnation);
        status.keep_out.extend(earlier);
        drop(status);
        core.wake.notify_one();
    }

    /// The peer's certificates and the negotiated parameters of the current connection; `None` while there is no connection.
    pub fn connection(&self) -> Option<ConnectionInfo> {
        self.core.status().link.as_ref().map(|link| link.info())
    }

    /// The peer's statistics at this moment.
    pub fn stats(&self) -> PeerStats {
        let core = &*self.core;
        let ledger = |(n, lane): (u8, &TellLane)| {
            let (all, pairs) = lane.ledger();
            ((Lane::Tell(n), all), (Lane::Tell(n), pairs))
        };
        // Locked meanwhile, so that no message moves from an outbox to a lane.
        let outboxes = core.outboxes.lock();
        let (mut lanes, pairs): (Vec<_>, _) = (0..).zip(core.lanes.iter()).map(ledger).unzip();
        let held_back = outboxes.held();
        drop(outboxes);
        let received = core.inbound.stats();
        let status = core.status();
        let elapsed = |since: Instant| -> Duration { since.elapsed() };
        for (n, stuck) in &status.stuck {
            if let Some((_, lane)) = lanes.get_mut(usize::from(*n)) {
                (lane.stuck_for, lane.stuck_episodes) = (stuck.since.map(elapsed), stuck.episodes);
            }
        }
        let (sent_packets, lost_packets) = status.packets();
        PeerStats {
            address: self.address().clone(),
            state: status.state.unwrap_or(PeerState::Idle),
            incarnation: status.incarnation,
            quarantined: status.quarantined,
            unreachable_for: status.wanted_since.map(elapsed),
            last_error: status.last_error.clone(),
            associations: status.associations,
            certificate_expires: status.certificate_expires,
            ended: status.ended.clone(),
            failed_dials: status.failed_dials.clone(),
            sent_packets,
            lost_packets,
            link: status.link.as_ref().map(|link| link.backend().stats()),
            gossip: core.gossip.stats(),
            gossip_received: core.inbound.gossip_received.load(Ordering::Relaxed),
            gossip_refused: core.inbound.gossip_refused.load(Ordering::Relaxed),
            gossip_displaced: core.inbound.gossip_displaced.load(Ordering::Relaxed),
            calls: core.call_stats(),
            lanes,
            pairs,
            received,
            held_back,
            session: core.serial,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raw::gossip_inbox;
    use crate::{ClusterTransport, Config, InProcessNetwork, RecordingSink};

    /// A large tell is encoded under its lane's lock, which takes milliseconds for 16 MiB.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn gossip_waits_for_no_tell_lane_s_lock() {
        let network = InProcessNetwork::new();
        let node = |host| {
            let config = Config::builder("sys").build().unwrap();
            ClusterTransport::in_process(config, &network, host).unwrap()
        };
        let (a, b) = (node("a"), node("b"));
        let (inbox, mut gossip) = gossip_inbox::<u8>(1);
        b.start(inbox, RecordingSink::new()).unwrap();
        let peer = a.peer(b.address()).unwrap();
        // The driver opens the gossip lane, and locks the tell lanes for that. So this comes before they are
        // locked.
        peer.send_gossip(&1_u8).unwrap();
        let limit = Duration::from_secs(10);
        tokio::time::timeout(limit, gossip.recv()).await.expect("an open lane");
        let held: Vec<_> = peer.core.lanes.iter().map(TellLane::hold).collect();
        let sender = peer.clone();
        let sent = std::thread::spawn(move || sender.send_gossip(&2_u8));
        let heard = tokio::time::timeout(limit, gossip.recv()).await;
        drop(held);
        sent.join().unwrap().unwrap();
        assert_eq!(heard.expect("gossip beside locked lanes").unwrap().message, 2);
    }
}
