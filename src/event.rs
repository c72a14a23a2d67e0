//! Events: what a node reports to its user while it runs.

use std::time::{Duration, SystemTime};

use crate::address::{Address, Incarnation};
use crate::error::AssociationError;
use crate::lane::Lane;
use crate::wire::frame::FrameError;

/// Something that happened at a node. [`ClusterTransport::events`] delivers it.
///
/// You can construct the variants to test your own event handling, so they never gain
/// fields. Later releases may add variants, which are `#[non_exhaustive]`.
///
/// [`ClusterTransport::events`]: crate::ClusterTransport::events
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// An association is established: lanes flow in both directions. If the peer replaces the connection, this
    /// event comes again without a [`PeerDown`](Event::PeerDown) before it.
    PeerUp {
        /// The peer.
        peer: Address,
        /// The peer's present incarnation.
        incarnation: Incarnation,
    },
    /// The association ended. The node keeps the unacknowledged tells, and sends them over the next association. If the
    /// peer has restarted by then, the tells that were sent to its old process are lost.
    PeerDown {
        /// The peer.
        peer: Address,
        /// Why.
        reason: AssociationError,
    },
    /// The peer came back as a new process. [`TellsLost`](Event::TellsLost) reports the tells that were sent to
    /// the old process and not acknowledged.
    PeerRestarted {
        /// The peer.
        peer: Address,
        /// The old process's incarnation.
        old: Incarnation,
        /// The new process's incarnation.
        new: Incarnation,
    },
    /// An incarnation of the peer was [quarantined](crate::Peer::quarantine). The quarantine ends with the
    /// [`PeerUp`](Event::PeerUp) of a later incarnation.
    PeerQuarantined {
        /// The peer.
        peer: Address,
        /// The incarnation that is refused from now on.
        incarnation: Incarnation,
    },
    /// A dial failed. The node dials again by itself while there is something to send, and for `retention` after it has lost
    /// a connection.
    DialFailed {
        /// The peer.
        peer: Address,
        /// Why.
        error: AssociationError,
        /// How long the node waits before it dials again.
        retry_in: Duration,
    },
    /// This node refused an incoming connection.
    IncomingRefused {
        /// The socket address that the connection came from, or the in-process address. If the refused
        /// connection belongs to a known peer (its incarnation is old or quarantined, or the connection cannot
        /// be used), this is the peer's address.
        remote: String,
        /// Why.
        error: AssociationError,
    },
    /// The node's socket has failed for good, or [`InProcessNetwork::kill`](crate::InProcessNetwork::kill) took
    /// its network away. The node can reach nobody any more, and nobody can reach it. Shut it down and start
    /// another one. Comes once.
    SocketFailed,
    /// Accepted tells are lost: the node gave them up. The peer may still have handled some that were sent.
    TellsLost {
        /// The peer that the tells were for.
        peer: Address,
        /// Their lane.
        lane: Lane,
        /// How many.
        frames: u64,
        /// Their length on the wire in bytes.
        bytes: u64,
        /// Why.
        reason: LostReason,
    },
    /// A tell lane makes no progress although the peer is alive. Tells are pending in it, none was acknowledged
    /// for [`lane_stuck_after`](crate::ConfigBuilder::lane_stuck_after), and the peer still answers on the
    /// connection.
    ///
    /// The peer's handler blocks, or the peer has not set one ([`on_tell`](crate::ClusterTransport::on_tell)), or a
    /// large tell takes long over a slow path. Comes once until [`LaneUnstuck`](Event::LaneUnstuck).
    LaneStuck {
        /// The peer.
        peer: Address,
        /// The lane.
        lane: Lane,
        /// For how long it has made no progress.
        stuck_for: Duration,
        /// How many tells wait in the lane or are in flight.
        pending: u64,
    },
    /// A lane that was reported stuck makes progress again: its first tell was acknowledged or given up. Also
    /// comes when the association ends.
    LaneUnstuck {
        /// The peer.
        peer: Address,
        /// The lane.
        lane: Lane,
        /// For how long it made no progress in all.
        stuck_for: Duration,
    },
    /// A message from a peer cannot be decoded, and is dropped. The association goes on. If the message is a
    /// tell, its sender reports it as lost. When there are many such messages, some come without an event.
    FrameRefused {
        /// Who sent it.
        peer: Address,
        /// In which lane.
        lane: Lane,
        /// What was wrong with it.
        error: FrameError,
    },
    /// The node uses another identity: [`renew`](crate::ClusterTransport::renew) was called, or the
    /// [watched](crate::ClusterTransport::watch_identity) files changed. New connections use it from now on.
    /// Standing connections are replaced, each with a [`PeerUp`](Event::PeerUp).
    IdentityRenewed {
        /// SHA-256 of the node's certificate (DER), 64 lower-case hex digits.
        fingerprint: String,
        /// When it expires.
        expires: SystemTime,
    },
    /// The [watched](crate::ClusterTransport::watch_identity) files changed to something that the node cannot
    /// use as a whole. It keeps its certificate, and [applies the bundle's revocations](crate::ClusterTransport::renew_from_files). Comes once while the files stay the same. Also comes each time that reading
    /// them takes more than a minute.
    IdentityRejected {
        /// Which file, what is wrong with it, and what to do.
        reason: String,
    },
    /// A certificate in use expires soon, or has expired.
    /// [`expiry_warning`](crate::ConfigBuilder::expiry_warning) says how soon. Comes once for each certificate,
    /// and then daily while the certificate is in use.
    CertificateExpiring {
        /// Whose certificate.
        whose: CertificateOf,
        /// When it expires; may be in the past.
        at: SystemTime,
    },
    /// The subscriber was too slow, and missed the events before the next one. The statistics still count what
    /// they reported.
    Missed {
        /// How many events it missed.
        events: u64,
    },
    /// This node's handler returned an error for a tell, or panicked. The handler gets the next tells all the
    /// same. The sender learns that this tell was not handled ([`LostReason::HandlerFailed`]). When there are many
    /// failures, some come without an event; [`ReceivedStats::handler_failures`](crate::ReceivedStats) counts all.
    HandlerFailed {
        /// Who sent the tell.
        peer: Address,
        /// In which lane.
        lane: Lane,
        /// The handler's error.
        error: String,
    },
    /// A [`RemoteMessageSink`](crate::RemoteMessageSink) panicked. Follows the [`HandlerFailed`](Event::HandlerFailed)
    /// of the same tell.
    #[deprecated(since = "0.1.1", note = "use `HandlerFailed`")]
    SinkPanicked {
        /// Who sent the tell.
        peer: Address,
        /// In which lane.
        lane: Lane,
    },
    /// The peer has stopped acknowledging packets, or cannot be connected to: see
    /// [`Peer::is_reachable`](crate::Peer::is_reachable). This closes no connection and loses no tell. Comes once until
    /// [`PeerReachable`](Event::PeerReachable), and not for a goodbye or a quarantine, which have their own events.
    #[non_exhaustive]
    PeerUnreachable {
        /// The peer.
        peer: Address,
        /// Why.
        reason: AssociationError,
    },
    /// A peer that was reported unreachable acknowledges packets again.
    #[non_exhaustive]
    PeerReachable {
        /// The peer.
        peer: Address,
    },
    /// The node has reloaded an identity, of which a part has no effect: see [`Identity::warnings`](crate::Identity::warnings). Or a
    /// CRL is gone from the bundle without a newer one. A peer that should be revoked may be admitted.
    #[non_exhaustive]
    IdentityWarning {
        /// Which file, what is wrong with it, and what to do.
        warning: String,
    },
    /// The peer's new connection has another carrier than its last one, or its first one runs over TCP. It follows
    /// [`PeerUp`](Event::PeerUp).
    #[non_exhaustive]
    CarrierChanged {
        /// The peer.
        peer: Address,
        /// The carrier from now on.
        carrier: Carrier,
    },
}

/// Whose certificate an event is about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CertificateOf {
    /// This node's own.
    ThisNode,
    /// The certificate that this peer showed on the present connection.
    Peer(Address),
}

/// What carries a connection's QUIC packets; see [`Tcp`](crate::Tcp).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Carrier {
    /// UDP datagrams. The in-process backend says this too.
    #[default]
    Udp,
    /// One TCP connection.
    Tcp,
}

impl Carrier {
    /// `udp` or `tcp`, for labels of metrics.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
        }
    }
}

impl std::fmt::Display for Carrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind())
    }
}

/// Why accepted tells were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LostReason {
    /// There was no association for longer than `retention`, or the peer was connected but neither acknowledged
    /// tells nor gave another sign that it reads them.
    Expired,
    /// They were sent to an earlier incarnation of the peer and not acknowledged. It may have handled them.
    PeerRestarted,
    /// The deadline of the shutdown passed, or the transport was dropped.
    ShutDown,
    /// The peer was quarantined.
    Quarantined,
    /// The peer's handler returned an error for them or panicked, or the peer could not decode them.
    HandlerFailed,
}

impl LostReason {
    /// All reasons, in the order of their numbers (`reason as usize`).
    pub(crate) const ALL: [Self; 5] = [
        Self::Expired,
        Self::PeerRestarted,
        Self::ShutDown,
        Self::Quarantined,
        Self::HandlerFailed,
    ];

    /// The reason in snake case, for labels of metrics.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::PeerRestarted => "peer_restarted",
            Self::ShutDown => "shut_down",
            Self::Quarantined => "quarantined",
            Self::HandlerFailed => "handler_failed",
        }
    }
}
