//! Events: what a node reports to its user while it runs.

use std::time::{Duration, SystemTime};

use crate::error::AssociationError;
use crate::wire::address::{Address, Incarnation};
use crate::wire::frame::FrameError;
use crate::wire::lane::Lane;

/// Something that happened at a node. [`ClusterTransport::events`] delivers it.
///
/// The variants that are not marked `#[non_exhaustive]` never gain fields, so you can construct them to test your own event
/// handling. Later releases may add variants, which will be `#[non_exhaustive]`.
///
/// [`ClusterTransport::events`]: crate::ClusterTransport::events
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// An association with the peer is established, so messages flow in both directions. If the connection is replaced, this
    /// event is emitted again without a [`PeerDown`](Event::PeerDown) before it.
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
    /// The peer restarted. [`TellsLost`](Event::TellsLost) reports the tells that were sent to the old process and not
    /// acknowledged.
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
    /// A dial failed. The node keeps redialling while there is something to send, and for `retention` after it has lost a
    /// connection.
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
    /// The node's socket has failed permanently, or [`InProcessNetwork::kill`](crate::InProcessNetwork::kill) has removed the
    /// node from its network. The node can no longer send or receive, so shut it down and start a new one. This event is
    /// emitted once.
    SocketFailed,
    /// Tells that were accepted for sending are lost, and the node will not resend them. The peer may still have handled those
    /// that were already sent.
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
    /// A tell lane is making no progress although the peer is alive. The lane has pending tells, none was acknowledged for
    /// [`lane_stuck_after`](crate::ConfigBuilder::lane_stuck_after), and the peer still responds on the connection.
    ///
    /// The usual causes are that the peer's handler is blocked, that the peer has not set any tell handler, or that a large
    /// tell is crossing a slow path. This event is not repeated for the lane until after [`LaneUnstuck`](Event::LaneUnstuck).
    LaneStuck {
        /// The peer.
        peer: Address,
        /// The lane.
        lane: Lane,
        /// For how long the lane has made no progress.
        stuck_for: Duration,
        /// How many tells wait in the lane or are in flight.
        pending: u64,
    },
    /// A lane that was reported stuck is making progress again: its oldest tell was acknowledged or reported lost. This event
    /// is also emitted when the association ends.
    LaneUnstuck {
        /// The peer.
        peer: Address,
        /// The lane.
        lane: Lane,
        /// For how long the lane was stuck in total.
        stuck_for: Duration,
    },
    /// A message from a peer could not be decoded, and was dropped. The connection stays open. If the message was a tell, its
    /// sender reports it as lost. This event is rate-limited, so it may not report every such message.
    FrameRefused {
        /// Who sent it.
        peer: Address,
        /// In which lane.
        lane: Lane,
        /// What was wrong with it.
        error: FrameError,
    },
    /// The node has switched to a new identity, because [`renew`](crate::ClusterTransport::renew) was called or the
    /// [watched](crate::ClusterTransport::watch_identity) files changed. New connections use the new identity. Open connections
    /// are replaced, each with a [`PeerUp`](Event::PeerUp).
    IdentityRenewed {
        /// SHA-256 of the node's certificate (DER), 64 lower-case hex digits.
        fingerprint: String,
        /// When it expires.
        expires: SystemTime,
    },
    /// The [watched](crate::ClusterTransport::watch_identity) files changed, and do not form a usable identity. The node keeps
    /// its certificate, but [applies the revocations in the new bundle](crate::ClusterTransport::renew_from_files).
    ///
    /// This event is not repeated while the files stay the same. It is also emitted whenever reading the files takes more than
    /// a minute.
    IdentityRejected {
        /// Which file, what is wrong with it, and what to do.
        reason: String,
    },
    /// A certificate in use expires within [`expiry_warning`](crate::ConfigBuilder::expiry_warning), or has expired. This event
    /// is emitted once for each certificate, and then daily while the certificate is in use.
    CertificateExpiring {
        /// Whose certificate.
        whose: CertificateOf,
        /// When it expires; may be in the past.
        at: SystemTime,
    },
    /// The subscriber was too slow, and has missed events at this point. The node's statistics are not affected.
    Missed {
        /// How many events it missed.
        events: u64,
    },
    /// This node's handler returned an error for a tell, or panicked. The handler still gets the following tells. The sender
    /// reports this tell as lost, with [`LostReason::HandlerFailed`].
    ///
    /// This event is rate-limited, but [`ReceivedStats::handler_failures`](crate::observability::ReceivedStats) counts every failure.
    HandlerFailed {
        /// Who sent the tell.
        peer: Address,
        /// In which lane.
        lane: Lane,
        /// The handler's error.
        error: String,
    },
    /// The peer has stopped acknowledging packets, or a dial to it has failed; see
    /// [`Peer::is_reachable`](crate::Peer::is_reachable). By itself, this closes no connection and loses no tell.
    ///
    /// This event is not repeated for the peer until after [`PeerReachable`](Event::PeerReachable). It is not emitted for a
    /// clean shutdown or a quarantine, which have their own events.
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
    /// The node has reloaded its identity, but may now admit a peer that should be revoked. Either a part of the files is
    /// ignored (see [`Identity::warnings`](crate::Identity::warnings)), or a CRL has disappeared from the bundle and no newer
    /// CRL replaces it.
    #[non_exhaustive]
    IdentityWarning {
        /// Which file, what is wrong with it, and what to do.
        warning: String,
    },
    /// A subscription to a [counted](crate::Feed::counted) feed of this node has ended, and the subscriber has not taken all items.
    #[non_exhaustive]
    ItemsNotTaken {
        /// The subscriber.
        peer: Address,
        /// The feed's name.
        feed: String,
        /// How many items the handler's stream has yielded.
        yielded: u64,
        /// The subscriber's application has taken so many of the first items. `None` if the subscriber has not said:
        /// it has crashed or does not declare the feed as counted, or this node has shut down.
        taken: Option<u64>,
    },
    /// The connection to the peer has switched between UDP and TCP, or the first connection to it runs over TCP. This event
    /// follows [`PeerUp`](Event::PeerUp).
    #[non_exhaustive]
    CarrierChanged {
        /// The peer.
        peer: Address,
        /// The carrier from now on.
        carrier: Carrier,
    },
    /// Entities on this node were cut short, or can never start. If they had started, what they had not saved is gone. Several are reported
    /// together, at most once a second for each kind and cause.
    #[non_exhaustive]
    EntitiesInterrupted {
        /// The name of their kind, or of the singleton.
        kind: String,
        /// How many.
        count: u64,
        /// Why.
        cause: Interruption,
    },
}

/// Why [entities were cut short](Event::EntitiesInterrupted).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Interruption {
    /// Their `start` was cancelled after the kind's `hook_timeout`.
    #[error("`start` was cancelled after the kind's `hook_timeout`")]
    StartTimedOut,
    /// The function of `EntityKind::start_keys` has listed keys of more than 1024 bytes, which no entity can have.
    #[error("a listed key is too long, so its entity can never start")]
    KeyTooLong,
    /// Their member is leaving, and has cancelled their handlers after the kind's `hook_timeout`. They have not run `post_stop`.
    #[error("the member is leaving, and a handler was cancelled after the kind's `hook_timeout`")]
    HandlerTimedOut,
    /// Their `post_stop` was cancelled after the kind's `hook_timeout`.
    #[error("`post_stop` was cancelled after the kind's `hook_timeout`")]
    PostStopTimedOut,
    /// Their `post_stop` or their destructor has panicked.
    #[error("`post_stop` or the destructor has panicked")]
    PostStopPanicked,
    /// Their member has lost its lease, or was downed.
    #[error("the member has lost its lease before `post_stop` had run")]
    LeaseLost,
    /// The deadline of the node's shutdown has passed, or the node has ended without one.
    #[error("the node has ended before `post_stop` had run")]
    ShutDown,
}

/// Whose certificate an event is about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum CertificateOf {
    /// This node's own.
    ThisNode,
    /// The certificate that this peer presented on the current connection.
    Peer(Address),
}

/// What carries a connection's QUIC packets; see [`Tcp`](crate::options::Tcp).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Carrier {
    /// UDP datagrams. The in-process backend also reports this carrier.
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
    /// The peer was disconnected for longer than `retention`. Or it was connected, but neither acknowledged the tells nor
    /// signalled that it was reading them. Tells also expire early if their peer has shut down and other peers need its
    /// [`max_peers`](crate::ConfigBuilder::max_peers) slot.
    Expired,
    /// The tells were sent to an earlier incarnation of the peer, which did not acknowledge them. It may still have handled
    /// them.
    PeerRestarted,
    /// The deadline of this node's shutdown passed, or the node was dropped.
    ShutDown,
    /// The peer was quarantined.
    Quarantined,
    /// The peer's handler returned an error or panicked. Or the peer ran no handler, because it had none, could not decode the
    /// tells, or its interceptor refused them.
    HandlerFailed,
    /// A message to an atomr actor could not be queued, and its sender cannot be handed an error. It was too large or could not be
    /// encoded, or this node knows too many peers. [`DeadLetter::cause`](crate::observability::DeadLetter::cause) says which.
    Unsendable,
}

impl LostReason {
    /// All reasons, in the order of their numbers (`reason as usize`).
    pub(crate) const ALL: [Self; 6] = [
        Self::Expired,
        Self::PeerRestarted,
        Self::ShutDown,
        Self::Quarantined,
        Self::HandlerFailed,
        Self::Unsendable,
    ];

    /// The reason in snake case, for labels of metrics.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::PeerRestarted => "peer_restarted",
            Self::ShutDown => "shut_down",
            Self::Quarantined => "quarantined",
            Self::HandlerFailed => "handler_failed",
            Self::Unsendable => "unsendable",
        }
    }
}
