//! [`AssociationError`]: why a connection to a peer failed or ended.

use std::net::SocketAddr;
use std::time::Duration;

use crate::identity::CertificateFailure;
use crate::wire::address::Incarnation;

/// Why a connection to a peer could not be established, or why it ended. An *association* is a connection that has completed
/// the hello exchange.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AssociationError {
    /// The host name has no usable address.
    #[error("cannot resolve `{host}`: {reason}")]
    #[non_exhaustive]
    Resolve {
        /// The host.
        host: String,
        /// What the resolver said.
        reason: String,
    },
    /// The peer did not respond in time, over UDP or TCP: it is down, a firewall drops the packets, or the path's MTU is too small.
    #[error(
        "no response within {0:?}: check that the peer is running at that address. If the path blocks UDP, \
         or its MTU is below QUIC's packet size (1228 bytes, 1248 for IPv6), set `tcp` on both nodes"
    )]
    NoAnswer(Duration),
    /// The peer responded or began to connect, but did not complete the hello exchange in time.
    #[error("hello exchange timed out after {0:?}")]
    GreetingTimeout(Duration),
    /// One side refused the other's certificate.
    #[error(transparent)]
    Certificate(#[from] CertificateFailure),
    /// The peer speaks another version of the protocol.
    #[error("incompatible wire version: {0}")]
    Version(String),
    /// The peer belongs to another cluster.
    #[error("the peer belongs to another cluster: {0}")]
    Cluster(String),
    /// The peer claims an address that its certificate does not cover, or that is not the one this node
    /// dialled.
    #[error("claimed address refused: {0}")]
    Claim(String),
    /// The peer's incarnation is older than the latest one that this node knows, which may still be alive.
    #[error("stale peer: its incarnation {claimed} is older than the known {known}")]
    #[non_exhaustive]
    Stale {
        /// The incarnation that the peer claims.
        claimed: Incarnation,
        /// The latest incarnation that this node knows.
        known: Incarnation,
    },
    /// The peer knows a newer incarnation of this node. Either this node's clock went back across a restart, or another process
    /// is using its address. In the first case a later dial succeeds. Holds the peer's message.
    #[error("the peer knows a newer incarnation of this node: {0}")]
    Outdated(String),
    /// One of the two nodes has quarantined this incarnation of the other. Only a restart of the quarantined
    /// node helps.
    #[error("quarantined: the quarantined node must restart with a new incarnation")]
    Quarantined,
    /// A frame or message violated the protocol.
    #[error("protocol violation: {0}")]
    Protocol(String),
    /// One of the two nodes refused the connection for another reason. If it was the peer, the text says so.
    #[error("refused: {0}")]
    Refused(String),
    /// This node received nothing from the peer for the idle timeout, as after a crash, a partition or a power loss.
    #[error("idle timeout: no packets received from the peer")]
    TimedOut,
    /// One-way connectivity: this node receives the peer's packets, but the peer has acknowledged none of this node's packets
    /// for about the idle timeout.
    #[error("one-way connectivity: our packets are not acknowledged")]
    Unheard,
    /// The connection is open, but for this long the peer has neither acknowledged pending tells nor signalled that it is
    /// reading them. A peer whose handler is merely blocked still sends that signal.
    #[error("peer unresponsive: no acknowledgement of tells for {0:?}")]
    Unresponsive(Duration),
    /// The peer no longer knows the connection. Either a new process has its port, or the peer received nothing from this node
    /// for its idle timeout.
    #[error("connection reset by peer: it restarted, or timed this node out")]
    Reset,
    /// The peer shut down cleanly, and said goodbye.
    #[error("the peer shut down")]
    Goodbye,
    /// The connection carried nothing for `idle_release`, so it was closed. The next send opens a new one.
    #[error("idle connection closed")]
    Idle,
    /// Closed by [`disconnect`](crate::Peer::disconnect), on one side or the other.
    #[error("disconnected on request")]
    Disconnected,
    /// Another connection between the same two nodes replaced this one.
    ///
    /// If dials keep failing for this reason, this node was restarted with an [incarnation](crate::ConfigBuilder::incarnation)
    /// that is not greater than before. The peer then mistakes its dials for outdated ones.
    #[error("superseded by another connection to the same peer")]
    Superseded,
    /// This node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// The connection failed for another reason.
    #[error("connection failed: {0}")]
    Connection(String),
    /// The connection is open, but the peer's QUIC stack has acknowledged no packet for this long. The peer counts as
    /// unreachable, but the connection is not closed for this reason.
    #[error("the peer has acknowledged no packet for {0:.0?}")]
    Silent(Duration),
    /// This host cannot send to the peer's address. Holds the reason, usually the operating system's.
    #[error("no route to the peer: {0}")]
    NoRoute(String),
    /// The peer's TCP port cannot be reached. Holds the operating system's reason.
    #[error("cannot connect over TCP: {0}")]
    TcpConnect(String),
    /// The path delivers small packets, but drops those of QUIC's least size.
    #[error(
        "the path drops large packets: its MTU is below QUIC's packet size (1228 bytes, 1248 for IPv6). Raise it, or set `tcp` on \
         both nodes"
    )]
    SmallMtu,
    /// The response to a dial has come from this address, which is not the dialled one.
    #[error(
        "the response came from {0}, not from the dialled address: a proxy or NAT on the path changes the source of UDP responses. \
         Dial the peer directly, or bind the proxy to the dialled address"
    )]
    OtherSource(SocketAddr),
    /// The [crypto providers](crate::ConfigBuilder::crypto_provider) of the two nodes have no cipher suite, key exchange or
    /// signature algorithm in common. Holds the TLS library's reason.
    #[error("no TLS algorithm in common, so check `crypto_provider` on both nodes: {0}")]
    NoCommonAlgorithm(String),
    /// The peer's host says that nothing listens on the UDP port: the peer has crashed or has not started, or a firewall rejects
    /// the packets. Only a node on Linux learns this, and only if ICMP reaches it.
    #[error(
        "connection refused: the peer's UDP port is closed. Its process is not running, or a firewall rejects the packets"
    )]
    PortClosed,
}

/// The reason of [`AssociationError::Resolve`] if DNS says so, unlike in an outage.
pub(crate) const NO_SUCH_NAME: &str = "no such name, or it has no address";

impl AssociationError {
    pub(crate) fn is_unknown_name(&self) -> bool {
        matches!(self, Self::Resolve { reason, .. } if reason == NO_SUCH_NAME)
    }

    /// The variant's name in snake case. Use it for labels of metrics (`reason`) and attributes of spans
    /// (`error.type`), where the full message has too many different values.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Resolve { .. } => "resolve",
            Self::NoAnswer(_) => "no_answer",
            Self::GreetingTimeout(_) => "greeting_timeout",
            Self::Certificate(_) => "certificate",
            Self::Version(_) => "version",
            Self::Cluster(_) => "cluster",
            Self::Claim(_) => "claim",
            Self::Stale { .. } => "stale",
            Self::Outdated(_) => "outdated",
            Self::Quarantined => "quarantined",
            Self::Protocol(_) => "protocol",
            Self::Refused(_) => "refused",
            Self::TimedOut => "timed_out",
            Self::Unheard => "unheard",
            Self::Unresponsive(_) => "unresponsive",
            Self::Reset => "reset",
            Self::Goodbye => "goodbye",
            Self::Idle => "idle",
            Self::Disconnected => "disconnected",
            Self::Superseded => "superseded",
            Self::ShuttingDown => "shutting_down",
            Self::Connection(_) => "connection",
            Self::Silent(_) => "silent",
            Self::NoRoute(_) => "no_route",
            Self::TcpConnect(_) => "tcp_connect",
            Self::SmallMtu => "small_mtu",
            Self::OtherSource(_) => "other_source",
            Self::NoCommonAlgorithm(_) => "no_common_algorithm",
            Self::PortClosed => "port_closed",
        }
    }

    /// Whether the association ended normally, as after a shutdown or an idle period, so that an operator need not act.
    pub fn is_orderly(&self) -> bool {
        matches!(
            self,
            Self::Goodbye | Self::Idle | Self::Disconnected | Self::Superseded | Self::ShuttingDown
        )
    }

    /// Whether an operator has to change a certificate or the configuration before another dial can succeed.
    pub fn is_misconfiguration(&self) -> bool {
        Self::MISCONFIGURED.contains(&self.kind())
    }

    /// The kinds of all [misconfigurations](Self::is_misconfiguration).
    pub(crate) const MISCONFIGURED: [&str; 8] = [
        "certificate",
        "version",
        "cluster",
        "claim",
        "stale",
        "outdated",
        "quarantined",
        "no_common_algorithm",
    ];

    /// The kinds for which incoming connections are refused.
    #[cfg(feature = "metrics")]
    pub(crate) const REFUSALS: [&str; 14] = [
        "certificate",
        "version",
        "cluster",
        "claim",
        "stale",
        "quarantined",
        "no_answer",
        "greeting_timeout",
        "protocol",
        "refused",
        "timed_out",
        "reset",
        "connection",
        "no_common_algorithm",
    ];
}

#[cfg(all(test, feature = "metrics"))]
mod tests {
    use super::*;
    use crate::identity::{CertificateProblem, Side};

    #[test]
    fn the_kinds_in_the_lists_are_kinds_of_errors() {
        use AssociationError as E;
        let text = String::new;
        let certificate =
            CertificateFailure { by: Side::Us, problem: CertificateProblem::Expired, detail: None };
        let all = [
            E::Resolve { host: text(), reason: text() },
            E::NoAnswer(Duration::ZERO),
            E::GreetingTimeout(Duration::ZERO),
            E::Certificate(certificate),
            E::Version(text()),
            E::Cluster(text()),
            E::Claim(text()),
            E::Stale { claimed: Incarnation(1), known: Incarnation(2) },
            E::Outdated(text()),
            E::Quarantined,
            E::Protocol(text()),
            E::Refused(text()),
            E::TimedOut,
            E::Unheard,
            E::Unresponsive(Duration::ZERO),
            E::Reset,
            E::Goodbye,
            E::Idle,
            E::Disconnected,
            E::Superseded,
            E::ShuttingDown,
            E::Connection(text()),
            E::NoCommonAlgorithm(text()),
        ];
        let kinds: Vec<_> = all.iter().map(E::kind).collect();
        let listed = E::MISCONFIGURED.iter().chain(&E::REFUSALS);
        assert!(listed.into_iter().all(|kind| kinds.contains(kind)));
    }
}
