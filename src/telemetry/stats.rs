//! Statistics: what a node has counted and measured.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use crate::error::AssociationError;
use crate::telemetry::event::{Carrier, LostReason};
use crate::wire::address::{Address, Incarnation};
use crate::wire::lane::Lane;

mod pairs;

pub use pairs::PairStats;
pub(crate) use pairs::Pairs;

/// The statistics of one peer at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerStats {
    /// The peer.
    pub address: Address,
    /// Whether the peer is connected.
    pub state: PeerState,
    /// The peer's incarnation in the present or last association.
    pub incarnation: Option<Incarnation>,
    /// The incarnation of the peer that is [quarantined](crate::Peer::quarantine). Earlier ones that the node has met are refused
    /// too.
    pub quarantined: Option<Incarnation>,
    /// For how long the node has needed a connection to the peer without having one. `None` while the peer is connected, or no
    /// connection is needed.
    ///
    /// This is not the failure detector's verdict, which [`Peer::is_reachable`](crate::Peer::is_reachable) gives. A silent
    /// peer stays connected for `idle_timeout`, and a new peer counts as reachable until a dial fails.
    pub unreachable_for: Option<Duration>,
    /// Why the last dial failed or the last association ended.
    pub last_error: Option<AssociationError>,
    /// How many associations there were so far.
    pub associations: u64,
    /// The expiry time of the certificate that the peer presented last. `None` before the first association, and on the
    /// in-process backend.
    pub certificate_expires: Option<SystemTime>,
    /// How many associations ended, by the [kind](AssociationError::kind) of the reason.
    pub ended: BTreeMap<&'static str, u64>,
    /// How many dials failed, by the [kind](AssociationError::kind) of the failure.
    pub failed_dials: BTreeMap<&'static str, u64>,
    /// Packets sent over all connections so far, except those that a connection sent after it was replaced. Zero on the
    /// in-process backend.
    pub sent_packets: u64,
    /// How many of these packets QUIC has declared lost.
    pub lost_packets: u64,
    /// The present connection; `None` while there is none, and for the node itself.
    pub link: Option<LinkStats>,
    /// Gossip that this node sends to the peer.
    pub gossip: GossipStats,
    /// How many gossip frames came from the peer.
    pub gossip_received: u64,
    /// How many of the received gossip frames were dropped because they could not be decoded, had no handler or were refused.
    pub gossip_refused: u64,
    /// How many of the received gossip frames were dropped in favour of newer ones, while the [inbox](crate::raw::gossip_inbox) was
    /// full or not set.
    pub gossip_displaced: u64,
    /// Calls to and from the peer, and byte streams.
    pub calls: CallStats,
    /// Tells to the peer, by lane, over all its incarnations.
    pub lanes: Vec<(Lane, LaneStats)>,
    /// The same tells as in `lanes`, read at the same moment, but split by the peer's incarnation.
    pub pairs: Vec<(Lane, PairStats)>,
    /// Tells from the peer, by lane.
    pub received: Vec<(Lane, ReceivedStats)>,
    /// Messages that wait for room in an actor's mailbox, and are in no lane yet.
    pub(crate) held_back: Lost,
    /// Changes when the peer was forgotten and is known again, because all sums then begin at zero.
    pub(crate) session: u64,
}

impl PeerStats {
    /// The sum of all tell lanes to the peer.
    pub fn tells(&self) -> LaneStats {
        let Lost { frames, bytes } = self.held_back;
        let mut sum = LaneStats {
            accepted_frames: frames,
            accepted_bytes: bytes,
            queued_frames: frames,
            queued_bytes: bytes,
            ..LaneStats::default()
        };
        for (_, lane) in &self.lanes {
            sum.add(lane);
        }
        sum
    }

    /// Whether the figures of every lane add up: the totals in `lanes`, the figures for each incarnation in `pairs`, and the
    /// two against each other. For tests.
    pub fn is_balanced(&self) -> bool {
        let same = |((lane, all), (of, pairs)): (&(Lane, LaneStats), &(Lane, PairStats))| {
            let mut sum = pairs.current;
            sum.add(&pairs.former);
            // Only the lane's overall figures have these two, so they are left out of the comparison.
            (sum.stuck_for, sum.stuck_episodes) = (all.stuck_for, all.stuck_episodes);
            lane == of && sum == *all && all.is_balanced() && pairs.is_balanced()
        };
        self.lanes.len() == self.pairs.len() && self.lanes.iter().zip(&self.pairs).all(same)
    }

    /// The sum of all tell lanes from the peer.
    pub fn tells_received(&self) -> ReceivedStats {
        let mut sum = ReceivedStats::default();
        for (_, lane) in &self.received {
            sum.add(lane);
        }
        sum
    }
}

/// Calls and byte streams to and from one peer, counted since this node first knew the peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallStats {
    /// How many calls this node has made.
    pub made: u64,
    /// How many calls the peer has made to this node. A node that has no call handler at all does not count them.
    pub received: u64,
    /// How many streams this node has opened.
    pub streams_opened: u64,
    /// How many streams the peer has opened that this node has a handler for.
    pub streams_accepted: u64,
    /// How many calls and streams are in flight, in both directions together.
    pub in_flight: u64,
}

/// Whether a peer is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerState {
    /// There is no connection, and none is needed.
    Idle,
    /// A dial is in progress, or the node is backing off before the next one.
    Connecting,
    /// The peer is connected, and the hello exchange is complete.
    Connected,
}

/// The present connection's figures. The in-process backend leaves them at zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkStats {
    /// The smoothed round-trip time.
    pub rtt: Duration,
    /// The congestion window in bytes.
    pub congestion_window: u64,
    /// The largest UDP payload in use, in bytes.
    pub mtu: u16,
    /// Packets that were sent over this connection and declared lost. [`PeerStats::lost_packets`] counts those of all
    /// connections.
    pub lost_packets: u64,
    /// Packets sent over this connection. [`PeerStats::sent_packets`] counts those of all connections. Both include the packets that
    /// the node discards and repeats while acknowledgements are missing.
    pub sent_packets: u64,
    /// Whether the node's socket sends many packets in one system call (GSO). Without that, bulk traffic takes several times as
    /// much CPU time.
    pub segmentation_offload: bool,
    /// Whether this node sends [large packets](crate::ConfigBuilder::large_packets) to the peer.
    pub large_packets: LargePackets,
    /// What carries the connection's packets.
    pub carrier: Carrier,
}

/// Whether a connection uses [large packets](crate::ConfigBuilder::large_packets).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum LargePackets {
    /// One of the nodes has disabled large packets, or its version does not support them.
    #[default]
    Off,
    /// Both nodes allow large packets. They are used once the connection carries about 0.5 Gbit/s without loss.
    Available,
    /// Large packets are in use. Each full packet is sent as several datagrams.
    InUse,
}

/// The peer's certificates and the negotiated parameters of a connection; from [`Peer::connection`](crate::Peer::connection).
/// The in-process backend leaves most fields empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionInfo {
    /// The socket address that the peer's packets come from.
    pub remote: Option<SocketAddr>,
    /// The peer's verified certificate chain as DER, its own certificate first.
    pub certificates: Vec<Vec<u8>>,
    /// The ALPN protocol, such as `cluster-quic/1`. Its number is the wire version.
    pub protocol: String,
    /// How many lanes the peer uses to send tells.
    pub tell_lanes: u8,
    /// How many unread bytes per lane the peer accepts: its `stream_window`.
    pub stream_window: u64,
}

/// Statistics of the tells to one peer in one lane. At every moment `accepted = acknowledged + lost + queued + in flight`, in
/// frames and in bytes.
///
/// Bytes are counted as on the wire, including each frame's length prefix.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LaneStats {
    /// Tells that the lane has accepted.
    pub accepted_frames: u64,
    /// Their bytes.
    pub accepted_bytes: u64,
    /// Tells that the peer has handled and acknowledged. A tell whose handler failed counts as lost instead.
    pub acknowledged_frames: u64,
    /// Their bytes.
    pub acknowledged_bytes: u64,
    /// Tells reported lost, indexed by [`LostReason::index`]; see [`lost`](Self::lost).
    pub(crate) lost: [Lost; LostReason::ALL.len()],
    /// Tells that are waiting to be sent.
    pub queued_frames: u64,
    /// Their bytes.
    pub queued_bytes: u64,
    /// Tells that were sent and are not acknowledged yet. The lane keeps them, so that it can resend them after a reconnect.
    pub in_flight_frames: u64,
    /// Their bytes.
    pub in_flight_bytes: u64,
    /// How often a tell was refused because a budget was exhausted. One `tell_when_ready` can count more than once. Refused
    /// tells do not count as accepted.
    pub refused_full: u64,
    /// Tells sent again after a reconnect.
    pub resent_frames: u64,
    /// For how long the lane has made no progress, if it is [stuck](crate::Event::LaneStuck). In a sum of
    /// lanes, the longest time.
    pub stuck_for: Option<Duration>,
    /// How often the lane was stuck.
    pub stuck_episodes: u64,
}

impl LaneStats {
    /// How many tells were reported lost for `reason`.
    pub fn lost(&self, reason: LostReason) -> Lost {
        self.lost[reason as usize]
    }

    /// How many tells were reported lost for any reason.
    pub fn lost_in_all(&self) -> Lost {
        self.lost.iter().fold(Lost::default(), |sum, lost| Lost {
            frames: sum.frames + lost.frames,
            bytes: sum.bytes + lost.bytes,
        })
    }

    /// Tells that are neither acknowledged nor lost, and their bytes.
    pub(crate) fn pending(&self) -> Lost {
        let bytes = self.queued_bytes + self.in_flight_bytes;
        Lost { frames: self.pending_frames(), bytes }
    }

    /// How many tells are neither acknowledged nor lost.
    pub fn pending_frames(&self) -> u64 {
        self.queued_frames + self.in_flight_frames
    }

    /// Whether the figures add up: accepted = acknowledged + lost + pending, in frames and in bytes.
    pub fn is_balanced(&self) -> bool {
        let lost = self.lost_in_all();
        let pending_bytes = self.queued_bytes + self.in_flight_bytes;
        self.accepted_frames == self.acknowledged_frames + lost.frames + self.pending_frames()
            && self.accepted_bytes == self.acknowledged_bytes + lost.bytes + pending_bytes
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.accepted_frames += other.accepted_frames;
        self.accepted_bytes += other.accepted_bytes;
        self.acknowledged_frames += other.acknowledged_frames;
        self.acknowledged_bytes += other.acknowledged_bytes;
        for (sum, lost) in self.lost.iter_mut().zip(&other.lost) {
            sum.frames += lost.frames;
            sum.bytes += lost.bytes;
        }
        self.queued_frames += other.queued_frames;
        self.queued_bytes += other.queued_bytes;
        self.in_flight_frames += other.in_flight_frames;
        self.in_flight_bytes += other.in_flight_bytes;
        self.refused_full += other.refused_full;
        self.resent_frames += other.resent_frames;
        self.stuck_for = self.stuck_for.max(other.stuck_for);
        self.stuck_episodes += other.stuck_episodes;
    }

    /// What was added since `before`, an earlier state of the same figures.
    pub(crate) fn since(&self, before: &Self) -> Self {
        let lost = |n: usize| Lost {
            frames: self.lost[n].frames - before.lost[n].frames,
            bytes: self.lost[n].bytes - before.lost[n].bytes,
        };
        Self {
            accepted_frames: self.accepted_frames - before.accepted_frames,
            accepted_bytes: self.accepted_bytes - before.accepted_bytes,
            acknowledged_frames: self.acknowledged_frames - before.acknowledged_frames,
            acknowledged_bytes: self.acknowledged_bytes - before.acknowledged_bytes,
            lost: std::array::from_fn(lost),
            queued_frames: self.queued_frames - before.queued_frames,
            queued_bytes: self.queued_bytes - before.queued_bytes,
            in_flight_frames: self.in_flight_frames - before.in_flight_frames,
            in_flight_bytes: self.in_flight_bytes - before.in_flight_bytes,
            refused_full: self.refused_full - before.refused_full,
            resent_frames: self.resent_frames - before.resent_frames,
            // These two belong to the lane, not to an incarnation of the peer.
            stuck_for: None,
            stuck_episodes: 0,
        }
    }
}

/// How many tells were lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lost {
    /// How many.
    pub frames: u64,
    /// Their bytes on the wire.
    pub bytes: u64,
}

/// Gossip to one peer. At every moment `accepted = sent + dropped + queued`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GossipStats {
    /// Frames that were accepted for sending, from gossip topics and `send_gossip`.
    pub accepted: u64,
    /// Frames handed to a connection.
    pub sent: u64,
    /// Frames that were dropped before they were sent, for example because the queue was full, or because they had waited for
    /// [`retention`](crate::ConfigBuilder::retention).
    pub dropped: u64,
    /// Frames that wait to be sent.
    pub queued: u64,
    /// Their bytes.
    pub queued_bytes: u64,
}

/// Tells from one peer in one lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReceivedStats {
    /// Tells that the handler has finished, failed ones included.
    pub delivered_frames: u64,
    /// Their bytes, on the wire.
    pub delivered_bytes: u64,
    /// Tells that the peer resent after a reconnect although they had already arrived. They were not passed to the handler
    /// again.
    pub duplicates: u64,
    /// Frames that could not be decoded.
    pub refused_frames: u64,
    /// Tells for which the handler returned an error or panicked.
    pub handler_failures: u64,
    /// Tells that were received, and are waiting for the handler or being handled.
    pub waiting_frames: u64,
    /// Their bytes.
    pub waiting_bytes: u64,
}

impl ReceivedStats {
    pub(crate) fn add(&mut self, other: &Self) {
        self.delivered_frames += other.delivered_frames;
        self.delivered_bytes += other.delivered_bytes;
        self.duplicates += other.duplicates;
        self.refused_frames += other.refused_frames;
        self.handler_failures += other.handler_failures;
        self.waiting_frames += other.waiting_frames;
        self.waiting_bytes += other.waiting_bytes;
    }
}

/// The result of a shutdown.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShutdownReport {
    /// How many tells were acknowledged since the node started.
    pub acknowledged: u64,
    /// How many tells were lost during the shutdown, by peer, whatever the reason.
    /// [`Event::TellsLost`](crate::Event::TellsLost) reports them too.
    pub lost: Vec<(Address, Lost)>,
    /// How many byte streams were still open at the deadline, or still had a running handler.
    pub interrupted_streams: u64,
    /// How many calls to and from peers were still in flight at the deadline. This includes the background calls of
    /// [quorums](crate::group::Group::quorum) that were not sent.
    pub interrupted_calls: u64,
    /// How many subscriptions ended before their stream did. This counts subscriptions to this node's feeds, and this node's
    /// own subscriptions.
    ///
    /// An endless feed always ends this way, so these subscriptions leave the report [clean](Self::is_clean). But a
    /// [finite](crate::Feed::finite) feed that outlasts the deadline also counts as an interrupted byte stream, and then the
    /// report is not clean.
    pub interrupted_subscriptions: u64,
    /// How many messages were still in the mailboxes of atomr actors at the deadline. Peers report theirs as lost. Those that
    /// this node has sent stay in the mailbox, and are reported if the actor stops first. This also counts its messages to entities that
    /// no owner has taken.
    pub interrupted_messages: u64,
    /// How many entities have not finished their `post_stop` since the member began to leave, or lost its lease.
    /// [`Event::EntitiesInterrupted`](crate::Event::EntitiesInterrupted) has their kinds and the causes.
    pub interrupted_entities: u64,
    /// How long the shutdown took.
    pub took: Duration,
}

impl ShutdownReport {
    /// Whether the shutdown lost no tell, and interrupted no call, byte stream, finite feed, actor's backlog or entity.
    pub fn is_clean(&self) -> bool {
        self.lost.is_empty()
            && self.interrupted_streams == 0
            && self.interrupted_calls == 0
            && self.interrupted_messages == 0
            && self.interrupted_entities == 0
    }
}

/// The state of a node's `atomr::Cluster`, as of its last heartbeat.
#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "metrics"), allow(dead_code))]
pub(crate) struct ClusterStats {
    /// By status.
    pub(crate) members: [(&'static str, usize); 3],
    pub(crate) unreachable: usize,
    pub(crate) view: u64,
    pub(crate) lease_end: tokio::time::Instant,
    pub(crate) entities: EntityStats,
}

/// The entities of one kind on this node.
#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "metrics"), allow(dead_code))]
pub(crate) struct KindStats {
    pub(crate) name: std::sync::Arc<str>,
    /// The instances that are starting, running or stopping.
    pub(crate) live: u64,
    /// The calls of `start` that have succeeded.
    pub(crate) starts: u64,
    pub(crate) failed_starts: u64,
    pub(crate) panics: u64,
    pub(crate) expired_asks: u64,
    /// The messages in their mailboxes.
    pub(crate) waiting: u64,
    pub(crate) handler_micros: u64,
}

#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "metrics"), allow(dead_code))]
pub(crate) struct EntityStats {
    pub(crate) kinds: Vec<KindStats>,
    pub(crate) moved: u64,
    /// The messages that wait for their entity's owner.
    pub(crate) buffered: u64,
}
