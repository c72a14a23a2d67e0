//! The table of all metrics. `table.md` has the same table, and a test compares them.

use metrics::Unit;

/// One metric.
#[derive(Debug)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) unit: Unit,
    pub(super) labels: Labels,
    pub(super) help: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    /// A gauge. Several peers or lanes together show the sum.
    Gauge,
    /// A gauge. Several peers or lanes together show the largest value.
    Largest,
    /// A gauge. Several peers or lanes together show the smallest value.
    Smallest,
    Histogram,
}

/// What a metric describes: the node, a peer or a lane. The variants with `By` have one more label of the given
/// name, whose value is one of a few fixed words, or the name of a kind of entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Labels {
    NodeBy(&'static str),
    Node,
    Peer,
    PeerBy(&'static str),
    Lane,
    /// A declaration's name, and the side: `client` or `server`.
    Method,
    MethodBy(&'static str),
}

impl Labels {
    /// The name of the label whose value is a fixed word, if the metric has one.
    pub(super) fn word(self) -> Option<&'static str> {
        match self {
            Self::NodeBy(word) | Self::PeerBy(word) | Self::MethodBy(word) => Some(word),
            Self::Node | Self::Peer | Self::Lane | Self::Method => None,
        }
    }
}

macro_rules! metrics {
    ($($id:ident = $kind:ident $name:literal $unit:ident $labels:expr, $help:literal;)*) => {
        $(pub(super) static $id: Metric = Metric {
            name: concat!("cluster_quic_", $name),
            kind: Kind::$kind,
            unit: Unit::$unit,
            labels: { use Labels::*; $labels },
            help: $help,
        };)*
        pub(super) static ALL: &[&Metric] = &[$(&$id),*];
    };
}

metrics! {
    PEERS = Gauge "peers" Count NodeBy("state"), "Known peers, by state: idle, connecting, connected.";
    MEMORY_USED = Gauge "memory_used_bytes" Bytes Node, "Bytes of total_memory in use, or reserved for data in flight.";
    MEMORY_TOTAL = Gauge "memory_total_bytes" Bytes Node, "The node's total_memory.";
    HELD = Gauge "held_bytes" Bytes Node, "Bytes of node_budget reserved by all tell lanes, in units of 64 KiB.";
    REFUSED = Counter "connections_refused_total" Count NodeBy("reason"), "Connections from other nodes that were refused.";
    OWN_EXPIRY = Gauge "identity_expires_seconds" Seconds Node, "Time until the node's own certificate expires; negative once expired.";

    MEMBERS = Gauge "members" Count NodeBy("status"), "Members of this node's atomr::Cluster, by status: up, leaving, down.";
    UNREACHABLE_MEMBERS = Gauge "members_unreachable" Count Node, "Members that do not acknowledge this node's heartbeats.";
    VIEW = Gauge "view_number" Count Node, "The number of the list of members that this node has. Members that agree have the same.";
    LEASE = Gauge "lease_remaining_seconds" Seconds Node, "Time until this member downs itself, unless the others renew its lease.";
    LATE_REPLIES = Counter "late_replies_total" Count Node, "Replies of actors and entities that have arrived after their ask had ended.";
    ENTITIES = Gauge "entities" Count Node, "Entities and singletons that run on this node.";
    ENTITY_MOVES = Counter "entity_moves_total" Count Node, "Entities that this node has stopped because they have another owner.";
    ENTITY_BUFFERED = Gauge "entity_messages_buffered" Count Node, "Messages that wait on this node because their entity is moving, or has no reachable owner.";
    KIND_LIVE = Gauge "entities_live" Count NodeBy("kind"), "Entities of this kind that run on this node.";
    KIND_STARTS = Counter "entity_starts_total" Count NodeBy("kind"), "Instances whose start has succeeded.";
    KIND_FAILED_STARTS = Counter "entity_failed_starts_total" Count NodeBy("kind"), "Starts that have failed, panicked or timed out.";
    KIND_PANICS = Counter "entity_panics_total" Count NodeBy("kind"), "Handlers of entities that have panicked.";
    KIND_EXPIRED_ASKS = Counter "entity_expired_asks_total" Count NodeBy("kind"), "Asks that entities have skipped, because the reply would have come too late.";
    KIND_WAITING = Gauge "entity_messages_waiting" Count NodeBy("kind"), "Messages in the mailboxes of entities.";
    KIND_HANDLER_TIME = Counter "entity_handler_microseconds_total" Microseconds NodeBy("kind"), "Time in the handlers of entities, including their awaits.";

    METHOD_CALLS = Counter "method_calls_total" Count Method, "Calls, subscriptions and streams started. The side receiver counts tells and gossip topics by handler.";
    METHOD_ERRORS = Counter "method_errors_total" Count MethodBy("reason"), "Failed requests. The reason is application, or a `CallError::kind`.";
    GRPC_ERRORS = Counter "grpc_errors_total" Count MethodBy("code"), "Failed gRPC requests by status code, such as INTERNAL. A server counts only what its service returns.";
    METHOD_DURATION = Histogram "method_duration_seconds" Seconds Method, "Duration of calls, subscriptions and streams, accurate to 9 %.";

    ASSOCIATIONS = Counter "associations_total" Count Peer, "Associations established.";
    ENDED = Counter "associations_ended_total" Count PeerBy("reason"), "Associations that ended, or were replaced (superseded).";
    DIALS_FAILED = Counter "dials_failed_total" Count PeerBy("reason"), "Dials that failed.";
    CONNECTED = Gauge "peer_connected" Count Peer, "1 while the peer is connected, 0 otherwise.";
    CARRIER = Gauge "peer_carrier" Count PeerBy("carrier"), "1 for the connection's carrier: udp or tcp.";
    UNREACHABLE = Largest "peer_unreachable_seconds" Seconds Peer, "How long the peer has been needed but disconnected; 0 while it is connected, even if silent.";
    QUARANTINED = Gauge "peer_quarantined" Count Peer, "1 while a process of the peer is quarantined, 0 otherwise.";
    EXPIRY = Smallest "peer_certificate_expires_seconds" Seconds Peer, "Time until the peer's latest certificate expires; negative once expired.";
    PACKETS_SENT = Counter "packets_sent_total" Count Peer, "QUIC packets sent.";
    PACKETS_LOST = Counter "packets_lost_total" Count Peer, "QUIC packets sent and considered lost.";
    RTT = Largest "rtt_seconds" Seconds Peer, "Smoothed round-trip time of the connection.";
    WINDOW = Gauge "congestion_window_bytes" Bytes Peer, "Congestion window of the connection.";
    MTU = Smallest "mtu_bytes" Bytes Peer, "The largest UDP payload in use.";
    GOSSIP_ACCEPTED = Counter "gossip_accepted_total" Count Peer, "Gossip messages that send_gossip accepted.";
    GOSSIP_SENT = Counter "gossip_sent_total" Count Peer, "Gossip messages handed to a connection.";
    GOSSIP_DROPPED = Counter "gossip_dropped_total" Count Peer, "Outgoing gossip messages dropped: displaced by newer ones, or queued longer than `retention`.";
    GOSSIP_RECEIVED = Counter "gossip_received_total" Count Peer, "Gossip messages received.";
    GOSSIP_REFUSED = Counter "gossip_refused_total" Count Peer, "Incoming gossip messages dropped: undecodable, or without a handler.";
    GOSSIP_DISPLACED = Counter "gossip_displaced_total" Count Peer, "Incoming gossip messages displaced from a full inbox.";
    GOSSIP_QUEUED = Gauge "gossip_queued" Count Peer, "Gossip messages queued for sending.";
    GOSSIP_QUEUED_BYTES = Gauge "gossip_queued_bytes" Bytes Peer, "Bytes of gossip queued for sending.";
    CALLS_MADE = Counter "calls_made_total" Count Peer, "Calls to the peer.";
    CALLS_RECEIVED = Counter "calls_received_total" Count Peer, "Calls from the peer. A node without any handler for calls counts none.";
    STREAMS_OPENED = Counter "streams_opened_total" Count Peer, "Byte streams to the peer.";
    STREAMS_ACCEPTED = Counter "streams_accepted_total" Count Peer, "Byte streams from the peer that the node has a handler for.";
    CALLS_UNDER_WAY = Gauge "calls_under_way" Count Peer, "Calls and byte streams in flight, in both directions.";

    ACCEPTED = Counter "tells_accepted_total" Count Lane, "Tells accepted for sending: the sum of acknowledged, lost, queued and in flight.";
    ACCEPTED_BYTES = Counter "tells_accepted_bytes_total" Bytes Lane, "Bytes of accepted tells, as sent on the wire.";
    ACKNOWLEDGED = Counter "tells_acknowledged_total" Count Lane, "Tells for which the peer's handler has returned.";
    ACKNOWLEDGED_BYTES = Counter "tells_acknowledged_bytes_total" Bytes Lane, "Bytes of acknowledged tells.";
    LOST = Counter "tells_lost_total" Count PeerBy("reason"), "Accepted tells that were reported lost.";
    LOST_BYTES = Counter "tells_lost_bytes_total" Bytes PeerBy("reason"), "Bytes of tells that were reported lost.";
    FULL = Counter "tells_refused_total" Count Lane, "Sends that found a budget exhausted. A waiting `tell_when_ready` counts at least once.";
    RESENT = Counter "tells_resent_total" Count Lane, "Tells sent again after a reconnect.";
    QUEUED = Gauge "tells_queued" Count Lane, "Tells not yet handed to a connection.";
    QUEUED_BYTES = Gauge "tells_queued_bytes" Bytes Lane, "Bytes of tells not yet handed to a connection.";
    IN_FLIGHT = Gauge "tells_in_flight" Count Lane, "Tells sent and not yet acknowledged.";
    IN_FLIGHT_BYTES = Gauge "tells_in_flight_bytes" Bytes Lane, "Bytes of tells sent and not yet acknowledged.";
    STUCK = Counter "lane_stuck_total" Count Lane, "Times that the lane stalled while the peer was alive.";
    STUCK_FOR = Largest "lane_stuck_seconds" Seconds Lane, "How long the lane has been stuck; 0 while it is not.";

    DELIVERED = Counter "tells_delivered_total" Count Lane, "Tells from the peer that the handler has finished.";
    DUPLICATED = Counter "tells_duplicated_total" Count Lane, "Tells received again after a reconnect, and skipped.";
    FRAMES_REFUSED = Counter "frames_refused_total" Count Lane, "Tells from the peer that could not be decoded.";
    PANICS = Counter "handler_failures_total" Count Lane, "Tells from the peer on which the handler returned an error or panicked.";
    WAITING = Gauge "tells_waiting" Count Lane, "Received tells that are queued or being handled.";
    WAITING_BYTES = Gauge "tells_waiting_bytes" Bytes Lane, "Bytes of received tells that are queued or being handled.";
}
