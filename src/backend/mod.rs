//! The traits that a transport backend implements: QUIC, or channels within one process.
//!
//! A [`Backend`] dials and accepts links. A [`BackendLink`] is one connection; it opens and accepts lanes. A lane
//! carries bytes in one direction, in order.
//!
//! Queues, limits and acknowledgements lie above these traits, so they are the same for every backend.
//!
//! * `bidi` has the traits for bidirectional streams.
//! * `quic` and `in_process` are the two backends.
//! * `congestion` is the congestion controller, without any IO.

mod bidi;
mod congestion;
pub(crate) mod in_process;
pub(crate) mod quic;

use std::any::Any;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::error::AssociationError;
use crate::identity::{Certificate, CertificateFailure, CertificateProblem, PeerIdentity, Side};
use crate::node_state::memory::PeerMemory;
use crate::telemetry::event::Carrier;
use crate::telemetry::stats::{ConnectionInfo, LinkStats};
use crate::wire::address::Address;
use crate::wire::control::Greeting;
use crate::wire::lane::Lane;
pub(crate) use bidi::{BidiError, Ends, ReceiveHalf, SendHalf, StreamMonitor, Traffic, Waiting};

/// Connects a node with other nodes.
pub(crate) trait Backend: Send + Sync + 'static {
    type Link: BackendLink;
    type Incoming: Incoming<Link = Self::Link>;

    /// Connects to `peer`. If the backend has certificates, each side checks the other's. Dropping the future
    /// abandons the attempt.
    fn dial(
        &self,
        peer: &Address,
        route: &Route,
    ) -> impl Future<Output = Result<Self::Link, AssociationError>> + Send;

    /// An address for each record of the name in `seed`.
    fn records(
        &self,
        seed: &Address,
    ) -> impl Future<Output = Result<Vec<Address>, AssociationError>> + Send {
        std::future::ready(Ok(vec![seed.clone()]))
    }

    /// Whether the network is one for tests, and has no node at `record`. A real network cannot tell.
    fn is_absent(&self, _record: &Address) -> bool {
        false
    }

    /// A recently opened port other than the `used` ones, so that a load balancer sees a new flow. `None` if the node can have none.
    fn spare_port(&self, _used: &[LocalPort]) -> Option<LocalPort> {
        None
    }

    /// Waits for the next connection that another node opens. `None` once the backend is closed or its socket
    /// has failed. Cancel-safe.
    fn accept(&self) -> impl Future<Output = Option<Self::Incoming>> + Send;

    /// Stops dialling and accepting. Waits a moment until the last packets of closed links have left.
    fn close(&self) -> impl Future<Output = ()> + Send;
}

/// A backend's spare port, which stays open while this exists.
pub(crate) type LocalPort = Arc<dyn Any + Send + Sync>;

/// Both ends of a flow. A load balancer leads all its packets to the same node.
#[derive(Debug, Clone)]
pub(crate) struct Flow {
    /// `None` for the listening port.
    pub(crate) from: Option<LocalPort>,
    pub(crate) to: SocketAddr,
}

/// What a dial knows of the ways to a peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct Route {
    /// Where the peer was last found. It is tried if the peer's name does not resolve.
    pub(crate) last: Option<SocketAddr>,
    /// How an alias has led to the peer. It is tried first, because the peer's own name may not work from here.
    pub(crate) through: Option<Flow>,
    /// The only port to dial from, over UDP.
    pub(crate) from: Option<LocalPort>,
    /// Where another node has responded.
    pub(crate) refused: Vec<SocketAddr>,
    /// Whether a spare port is tried before the listening one, whose flow may be dropped.
    pub(crate) spare_first: bool,
    /// The carrier of a dial that must not fall back.
    pub(crate) only: Option<Carrier>,
    /// Whether the certificate may be for another host than the dialled one. The caller checks [`BackendLink::may_claim`].
    pub(crate) any_name: bool,
}

/// A connection that another node is opening. The handshake is not complete yet.
pub(crate) trait Incoming: Send + 'static {
    type Link: BackendLink;

    /// The other side's address, for log messages. Nothing has proved it yet.
    fn remote(&self) -> String;

    /// The IP address that the connection comes from; `None` if the backend has no IP addresses.
    fn origin(&self) -> Option<IpAddr>;

    /// Does not respond now. The other side repeats its first packet after a moment, and is heard then.
    fn defer(self);

    /// Completes the handshake.
    fn complete(self) -> impl Future<Output = Result<Self::Link, AssociationError>> + Send;
}

/// A connection between two nodes. Clones refer to the same connection.
pub(crate) trait BackendLink: DynLink + Clone + Send + Sync + 'static {
    type Writer: LaneWriter;
    type Reader: LaneReader;
    type SendHalf: SendHalf;
    type ReceiveHalf: ReceiveHalf;

    fn open_lane(
        &self,
        lane: Lane,
    ) -> impl Future<Output = Result<Self::Writer, AssociationError>> + Send;

    /// Waits for the next lane that the peer opens. Cancel-safe.
    fn accept_lane(&self) -> impl Future<Output = Result<Self::Reader, AssociationError>> + Send;

    /// Opens a bidirectional stream. Waits while the peer permits no more of them.
    fn open_bidi(&self) -> impl Future<Output = Opened<Self>> + Send;

    /// Waits for the next bidirectional stream that the peer opens. Cancel-safe.
    fn accept_bidi(&self) -> impl Future<Output = Opened<Self>> + Send;

    /// Returns a monitor for the byte stream with these halves.
    fn monitor(&self, send: &Self::SendHalf, receive: &Self::ReceiveHalf)
    -> Arc<dyn StreamMonitor>;

    /// Lets the peer have `streams` bidirectional streams open at a time. At first it may have one.
    fn permit_bidi(&self, streams: u32);

    /// Waits until the link has ended, and returns the reason. Cancel-safe.
    fn closed(&self) -> impl Future<Output = AssociationError> + Send;

    /// Checks that the peer may call itself `address`. In QUIC its certificate must cover the host.
    fn may_claim(&self, address: &Address) -> Result<(), AssociationError>;

    /// Lifts the limits for strangers after the peer's hello was accepted. The link's buffers are then charged to `memory`.
    fn admit(&self, hello: &Greeting, memory: &Arc<PeerMemory>);

    /// Whether the link was made with the identity that the node uses now.
    fn is_current(&self) -> bool;

    /// The certificate that the peer showed; `None` if the backend has no certificates.
    fn certificate(&self) -> Option<Certificate>;

    /// Who the peer is; `None` if the backend has no certificates.
    fn identity(&self) -> Option<Arc<PeerIdentity>> {
        None
    }

    /// Checks the peer's certificate against the CA bundle that the node uses now. A certificate that has
    /// expired since the handshake passes.
    fn is_trusted(&self) -> Result<(), CertificateFailure>;

    /// What the backend knows of the connection. The fields that the hello fills stay at their defaults.
    fn info(&self) -> ConnectionInfo;

    /// The spare port that the link uses, if any.
    fn spare_port(&self) -> Option<LocalPort> {
        None
    }

    /// Since when the peer's host has been saying that the port is closed.
    fn rejected_since(&self) -> Option<Instant> {
        None
    }

    /// Waits until the link sends a packet, which it also does for each that arrives, or until [`Echo::handshakes`] changes. A
    /// backend without packets returns at once. Only one task may wait. Cancel-safe.
    fn activity(&self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Waits until [`rejected_since`](Self::rejected_since) has a new time. Only one task may wait. Cancel-safe.
    fn rejection(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// The part of a [`BackendLink`] that has no types of its backend, and so can be a trait object.
pub(crate) trait DynLink {
    /// Closes the link at once, if it is still open. Bytes that the peer's transport has not acknowledged may be lost.
    fn close(&self, reason: &AssociationError);

    /// Closes the link if the node's admission policy has changed, and refuses the peer now.
    fn reauthorize(&self) {}

    fn stats(&self) -> LinkStats;

    /// Whether messages queue for the link. Streams then take turns by the packet, so small calls are quicker on a stream
    /// each than in a batch.
    fn is_backlogged(&self) -> bool {
        false
    }

    /// Whether the peer is known to hold data back for lack of memory.
    fn peer_lacks_memory(&self) -> bool {
        false
    }

    /// How many directions of streams, including lanes, this side still holds in QUIC.
    #[cfg(feature = "simulation")]
    fn open_halves(&self) -> usize {
        0
    }

    fn echo(&self) -> Echo {
        Echo::default()
    }

    /// Sends a packet that the peer must acknowledge, even if the congestion window is full.
    fn probe(&self, _probe: Probe) {}
}

/// Both directions of a bidirectional stream, or why there is none.
type Opened<L> =
    Result<(<L as BackendLink>::SendHalf, <L as BackendLink>::ReceiveHalf), AssociationError>;

/// Counters that show whether packets pass in both directions. Compare each one with its own earlier value
/// only, because they count different things. All are zero in a backend whose links always break in both
/// directions at once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Echo {
    /// Whether a packet waits for its acknowledgement, or for the congestion window.
    pub(crate) outstanding: bool,
    /// Acknowledgements of new ack-eliciting packets.
    pub(crate) acks: u64,
    /// Packets received from the peer, and sent to it.
    pub(crate) heard: u64,
    pub(crate) sent: u64,
    /// The latest RTT sample, with the peer's delays.
    pub(crate) latest_rtt: Option<Duration>,
    /// For a link that this node has dialled: handshakes that the peer may have made with this node.
    pub(crate) handshakes: u32,
    /// How often the link has moved to another local port.
    pub(crate) migrations: u32,
    pub(crate) sizes: Sizes,
}

impl Echo {
    /// A new connection repeats its probes quickly, so it gets responses even on a path that loses most packets.
    /// `is_idle`: the link carries only probes. Each of those has a response of its own, but many data packets share one.
    pub(crate) fn is_lossy(&self, is_idle: bool) -> bool {
        (is_idle && 3 * self.heard < self.sent) || 3 * self.sizes.lost_packets > self.sent
    }
}

/// Which sizes of packets the path delivers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Acknowledged packets by their [class](Self::class).
    pub(crate) acked: [u32; Self::CLASSES],
    /// The lost ones include those that this node has discarded. Only the path has dropped the others.
    pub(crate) lost_packets: u64,
    pub(crate) lost_bytes: u64,
    pub(crate) dropped_bytes: u64,
}

impl Sizes {
    /// The last begins just below QUIC's least MTU.
    pub(crate) const CLASSES: usize = 10;

    pub(crate) fn class(bytes: u64) -> usize {
        (bytes / 128).min(Self::CLASSES as u64 - 1) as usize
    }
}

/// How a probe leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// On a link that is not silent. It discards nothing, and does not end the trial of a port.
    Ping,
    /// From the same port. Unlike the next two, it discards the backlog only if full packets seem not to get through.
    Plain,
    SamePort,
    /// If the peer responds, the link migrates to that port. Only a dialler can; an acceptor uses its port.
    OtherPort,
}

/// The sending end of a lane.
pub(crate) trait LaneWriter: Send + 'static {
    /// Gives a chunk to the transport. Waits while the peer's window is full. Also waits while the transport
    /// holds its limit of this lane's bytes, because a peer may claim a window of any size. Not cancel-safe: a
    /// dropped call may have written part of the chunk.
    fn write(&mut self, chunk: Bytes) -> impl Future<Output = Result<(), AssociationError>> + Send;

    /// Ends the lane, and waits until the peer's transport has received everything.
    fn finish(&mut self) -> impl Future<Output = Result<(), AssociationError>> + Send;
}

/// The receiving end of a lane.
pub(crate) trait LaneReader: Send + 'static {
    /// Waits for bytes and appends them to `chunks`. Returns `false` at the end of the lane. Cancel-safe: a
    /// dropped call appends nothing and loses nothing.
    fn read(
        &mut self,
        chunks: &mut Vec<Bytes>,
    ) -> impl Future<Output = Result<bool, AssociationError>> + Send;
}

/// The text that a peer gets when this node closes its connection as superseded.
const SUPERSEDED: &str =
    "another connection replaces this one, or its `attempt` was not greater than the last";

/// The error code and text that tell the peer why this node closes a link.
pub(crate) fn to_wire(reason: &AssociationError) -> (u32, String) {
    use AssociationError as E;
    match reason {
        E::Goodbye | E::ShuttingDown => (0, String::new()),
        E::Idle => (1, String::new()),
        E::Superseded => (2, SUPERSEDED.into()),
        E::Disconnected => (3, String::new()),
        E::GreetingTimeout(_) | E::NoAnswer(_) => (4, reason.to_string()),
        E::TimedOut | E::Unheard | E::PortClosed => {
            (17, "your node has acknowledged no packets".into())
        }
        E::Protocol(text) => (5, text.clone()),
        E::Version(text) => (6, text.clone()),
        E::Cluster(text) => (7, text.clone()),
        E::Claim(text) => (8, text.clone()),
        E::Stale { claimed, known } => {
            (9, format!("incarnation {claimed} is older than the known {known}"))
        }
        E::Outdated(text) => (9, text.clone()),
        E::Refused(text) => (10, text.clone()),
        E::Unresponsive(after) => {
            (11, format!("your node has acknowledged no tells for {after:?}"))
        }
        E::Quarantined => (12, String::new()),
        E::Certificate(CertificateFailure { problem: CertificateProblem::Expired, .. }) => {
            (13, String::new())
        }
        E::Certificate(CertificateFailure { problem: CertificateProblem::NotAllowed, .. }) => {
            (15, "your certificate's identity is not authorized to join this cluster".into())
        }
        E::Certificate(CertificateFailure { problem: CertificateProblem::Revoked, .. }) => {
            (16, "your certificate is revoked".into())
        }
        E::Certificate(CertificateFailure {
            problem: CertificateProblem::WrongSecret | CertificateProblem::SecretWithdrawn,
            ..
        }) => (18, "your certificate's cluster secret is no longer trusted".into()),
        E::Certificate(_) => (14, String::new()),
        other => (11, other.to_string()),
    }
}

/// Before the hellos, a peer may send this with code 14, in place of code 18.
const WRONG_SECRET: &str = "wrong cluster secret";

/// The reason for which the peer closed a link, from its error code and text.
pub(crate) fn from_wire(code: u64, text: &str) -> AssociationError {
    use AssociationError as E;
    // The peer chose the text, and it ends up in our logs: keep it short and on one line.
    // That for another cluster has two addresses before the name that a plain client needs.
    let text = crate::util::text::escape_truncated(text, if code == 7 { 1000 } else { 200 });
    match code {
        0 => E::Goodbye,
        1 => E::Idle,
        2 => E::Superseded,
        3 => E::Disconnected,
        4 => E::Refused("the peer timed out waiting for our hello".into()),
        5 => E::Protocol(format!("the peer says: {text}")),
        6 => E::Version(format!("the peer says: {text}")),
        7 => E::Cluster(format!("the peer says: {text}")),
        8 => E::Claim(format!("the peer says: {text}")),
        9 => E::Outdated(text),
        10 => E::Refused(format!("the peer says: {text}")),
        11 => E::Refused(format!("the peer says: {text}")),
        12 => E::Quarantined,
        13 => refused_by_peer(CertificateProblem::Expired),
        14 if text == WRONG_SECRET => refused_by_peer(CertificateProblem::WrongSecret),
        14 => refused_by_peer(CertificateProblem::UnknownIssuer),
        15 => refused_by_peer(CertificateProblem::NotAllowed),
        16 => refused_by_peer(CertificateProblem::Revoked),
        17 => E::Unheard,
        18 => refused_by_peer(CertificateProblem::SecretWithdrawn),
        code => E::Refused(format!("the peer says: code {code} {text}")),
    }
}

/// The peer closed a connection because of this node's certificate.
fn refused_by_peer(problem: CertificateProblem) -> AssociationError {
    CertificateFailure { by: Side::Peer, problem, detail: None }.into()
}

/// What counts as one host. In IPv6 this is a whole /48 network, because one site may own all addresses in it.
pub(crate) fn host(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => {
            let [a, b, c, ..] = ip.segments();
            Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0).into()
        }
        ip => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::address::Incarnation;

    #[test]
    fn a_node_learns_that_the_peer_knows_a_newer_incarnation() {
        let stale = AssociationError::Stale { claimed: Incarnation(4), known: Incarnation(7) };
        let (code, text) = to_wire(&stale);
        assert_eq!(code, 9);
        let heard = from_wire(code.into(), &text);
        assert_eq!((heard.kind(), heard.is_misconfiguration()), ("outdated", true));
        let told = "the peer knows a newer incarnation of this node: incarnation #4 is older than \
                    the known #7";
        assert_eq!(heard.to_string(), told);
        assert_eq!(to_wire(&heard), (code, text));
    }
}
