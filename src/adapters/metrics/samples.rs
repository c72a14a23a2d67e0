//! Turns the statistics of the node and its peers into values of metrics.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use super::table::{self as t, Kind, Metric};
use crate::error::AssociationError;
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::{LaneStats, PeerState, PeerStats, ReceivedStats};
use crate::transport::ClusterTransport;
use crate::wire::lane::Lane;

/// Whether the peer is a plain client, or has said goodbye and nothing was ever sent. Such peers would use up the labels.
pub(super) fn came_and_went(peer: &PeerStats) -> bool {
    if peer.address.is_visitor() {
        return true;
    }
    let calls = &peer.calls;
    let messages = peer.tells().accepted_frames
        + peer.gossip.accepted
        + peer.gossip_received
        + (calls.made + calls.received + calls.streams_opened + calls.streams_accepted);
    let left = matches!(peer.last_error, Some(AssociationError::Goodbye));
    left && peer.state != PeerState::Connected && messages == 0 && peer.received.is_empty()
}

/// One metric, with its lane and its fixed word if it has such labels.
#[derive(Debug, Clone, Copy)]
pub(super) struct Series {
    pub(super) metric: &'static Metric,
    pub(super) lane: Option<Lane>,
    pub(super) word: Option<&'static str>,
}

impl Series {
    fn key(&self) -> (&'static str, Option<Lane>, Option<&'static str>) {
        (self.metric.name, self.lane, self.word)
    }
}

impl PartialEq for Series {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Series {}

impl PartialOrd for Series {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Series {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key().cmp(&other.key())
    }
}

pub(super) type Counters = BTreeMap<Series, u64>;
pub(super) type Gauges = BTreeMap<Series, f64>;

/// All values at one moment.
#[derive(Debug, Clone, Default)]
pub(super) struct Samples {
    pub(super) counters: Counters,
    pub(super) gauges: Gauges,
}

/// Collects the values of one peer.
struct Taker {
    samples: Samples,
    /// `false`: all lanes are added up.
    by_lane: bool,
}

impl Taker {
    fn count(&mut self, metric: &'static Metric, lane: Option<Lane>, value: u64) {
        self.count_by(metric, lane, None, value);
    }

    fn count_by(
        &mut self,
        metric: &'static Metric,
        lane: Option<Lane>,
        word: Option<&'static str>,
        value: u64,
    ) {
        let lane = lane.filter(|_| self.by_lane);
        *self.samples.counters.entry(Series { metric, lane, word }).or_default() += value;
    }

    fn gauge(&mut self, metric: &'static Metric, lane: Option<Lane>, value: f64) {
        let lane = lane.filter(|_| self.by_lane);
        fold_in(&mut self.samples.gauges, Series { metric, lane, word: None }, value);
    }
}

/// Combines the gauge of one more peer or lane with those before, as the metric's [`Kind`] says.
pub(super) fn fold_in(gauges: &mut Gauges, series: Series, value: f64) {
    let known = gauges.entry(series).or_insert(match series.metric.kind {
        Kind::Counter | Kind::Gauge | Kind::Histogram => 0.0,
        Kind::Largest | Kind::Smallest => value,
    });
    *known = match series.metric.kind {
        Kind::Counter | Kind::Gauge | Kind::Histogram => *known + value,
        Kind::Largest => known.max(value),
        Kind::Smallest => known.min(value),
    };
}

/// Returns the values of one peer, without the lanes that were never used. `now` is for the time until its
/// certificate expires.
pub(super) fn of_peer(stats: &PeerStats, is_own: bool, by_lane: bool, now: SystemTime) -> Samples {
    let mut taker = Taker { samples: Samples::default(), by_lane };
    let take = &mut taker;
    take.count(&t::ASSOCIATIONS, None, stats.associations);
    // Report zeros too, because an alarm on an increase needs a value to start from.
    for kind in AssociationError::MISCONFIGURED {
        take.count_by(&t::DIALS_FAILED, None, Some(kind), 0);
    }
    for (metric, counts) in [(&t::ENDED, &stats.ended), (&t::DIALS_FAILED, &stats.failed_dials)] {
        for (kind, count) in counts {
            take.count_by(metric, None, Some(kind), *count);
        }
    }
    let tells = stats.tells();
    for reason in LostReason::ALL {
        let lost = tells.lost(reason);
        take.count_by(&t::LOST, None, Some(reason.kind()), lost.frames);
        take.count_by(&t::LOST_BYTES, None, Some(reason.kind()), lost.bytes);
    }
    take.count(&t::PACKETS_SENT, None, stats.sent_packets);
    take.count(&t::PACKETS_LOST, None, stats.lost_packets);
    take.count(&t::GOSSIP_ACCEPTED, None, stats.gossip.accepted);
    take.count(&t::GOSSIP_SENT, None, stats.gossip.sent);
    take.count(&t::GOSSIP_DROPPED, None, stats.gossip.dropped);
    take.count(&t::GOSSIP_RECEIVED, None, stats.gossip_received);
    take.count(&t::GOSSIP_REFUSED, None, stats.gossip_refused);
    take.count(&t::GOSSIP_DISPLACED, None, stats.gossip_displaced);
    take.count(&t::CALLS_MADE, None, stats.calls.made);
    take.count(&t::CALLS_RECEIVED, None, stats.calls.received);
    take.count(&t::STREAMS_OPENED, None, stats.calls.streams_opened);
    take.count(&t::STREAMS_ACCEPTED, None, stats.calls.streams_accepted);
    take.gauge(&t::CALLS_UNDER_WAY, None, stats.calls.in_flight as f64);
    take.gauge(&t::GOSSIP_QUEUED, None, stats.gossip.queued as f64);
    take.gauge(&t::GOSSIP_QUEUED_BYTES, None, stats.gossip.queued_bytes as f64);
    let connected = stats.state == PeerState::Connected;
    if !is_own {
        take.gauge(&t::CONNECTED, None, f64::from(u8::from(connected)));
    }
    take.gauge(&t::QUARANTINED, None, f64::from(u8::from(stats.quarantined.is_some())));
    take.gauge(&t::UNREACHABLE, None, seconds(stats.unreachable_for));
    if let Some(at) = stats.certificate_expires {
        take.gauge(&t::EXPIRY, None, until(at, now));
    }
    if let Some(link) = &stats.link {
        let carrier = Series { metric: &t::CARRIER, lane: None, word: Some(link.carrier.kind()) };
        fold_in(&mut take.samples.gauges, carrier, 1.0);
        take.gauge(&t::RTT, None, link.rtt.as_secs_f64());
        take.gauge(&t::WINDOW, None, link.congestion_window as f64);
        take.gauge(&t::MTU, None, f64::from(link.mtu));
    }
    for (lane, stats) in &stats.lanes {
        if stats.accepted_frames > 0 || stats.refused_full > 0 {
            sent(take, *lane, stats);
        }
    }
    for (lane, stats) in &stats.received {
        received(take, *lane, stats);
    }
    taker.samples
}

fn sent(take: &mut Taker, lane: Lane, stats: &LaneStats) {
    let lane = Some(lane);
    take.count(&t::ACCEPTED, lane, stats.accepted_frames);
    take.count(&t::ACCEPTED_BYTES, lane, stats.accepted_bytes);
    take.count(&t::ACKNOWLEDGED, lane, stats.acknowledged_frames);
    take.count(&t::ACKNOWLEDGED_BYTES, lane, stats.acknowledged_bytes);
    take.count(&t::FULL, lane, stats.refused_full);
    take.count(&t::RESENT, lane, stats.resent_frames);
    take.count(&t::STUCK, lane, stats.stuck_episodes);
    take.gauge(&t::QUEUED, lane, stats.queued_frames as f64);
    take.gauge(&t::QUEUED_BYTES, lane, stats.queued_bytes as f64);
    take.gauge(&t::IN_FLIGHT, lane, stats.in_flight_frames as f64);
    take.gauge(&t::IN_FLIGHT_BYTES, lane, stats.in_flight_bytes as f64);
    take.gauge(&t::STUCK_FOR, lane, seconds(stats.stuck_for));
}

fn received(take: &mut Taker, lane: Lane, stats: &ReceivedStats) {
    let lane = Some(lane);
    take.count(&t::DELIVERED, lane, stats.delivered_frames);
    take.count(&t::DUPLICATED, lane, stats.duplicates);
    take.count(&t::FRAMES_REFUSED, lane, stats.refused_frames);
    take.count(&t::PANICS, lane, stats.handler_failures);
    take.gauge(&t::WAITING, lane, stats.waiting_frames as f64);
    take.gauge(&t::WAITING_BYTES, lane, stats.waiting_bytes as f64);
}

/// Returns the values of the node itself.
pub(super) fn of_node(
    peers: &[PeerStats],
    refused: &BTreeMap<&'static str, u64>,
    node: &ClusterTransport,
    now: SystemTime,
) -> Samples {
    let mut samples = Samples::default();
    let series = |metric, word| Series { metric, lane: None, word };
    let states = [
        (PeerState::Idle, "idle"),
        (PeerState::Connecting, "connecting"),
        (PeerState::Connected, "connected"),
    ];
    for (state, word) in states {
        let count = peers.iter().filter(|peer| peer.state == state).count();
        samples.gauges.insert(series(&t::PEERS, Some(word)), count as f64);
    }
    samples.gauges.insert(series(&t::HELD, None), node.held_bytes() as f64);
    samples.gauges.insert(series(&t::MEMORY_USED, None), node.used_memory() as f64);
    samples.gauges.insert(series(&t::MEMORY_TOTAL, None), node.total_memory() as f64);
    let late_replies = node.node().late_replies.load(Ordering::Relaxed);
    samples.counters.insert(series(&t::LATE_REPLIES, None), late_replies);
    if let Some(cluster) = &*node.node().cluster_stats.lock() {
        let mut gauge = |metric, word, value| samples.gauges.insert(series(metric, word), value);
        for (status, count) in cluster.members {
            gauge(&t::MEMBERS, Some(status), count as f64);
        }
        gauge(&t::UNREACHABLE_MEMBERS, None, cluster.unreachable as f64);
        gauge(&t::VIEW, None, cluster.view as f64);
        gauge(&t::LEASE, None, (cluster.lease_end - tokio::time::Instant::now()).as_secs_f64());
        gauge(&t::ENTITIES, None, cluster.entities.kinds.iter().map(|kind| kind.live as f64).sum());
        gauge(&t::ENTITY_BUFFERED, None, cluster.entities.buffered as f64);
        samples.counters.insert(series(&t::ENTITY_MOVES, None), cluster.entities.moved);
    }
    if let Some(at) = node.identity_expires() {
        samples.gauges.insert(series(&t::OWN_EXPIRY, None), until(at, now));
    }
    for kind in AssociationError::REFUSALS {
        samples.counters.insert(series(&t::REFUSED, Some(kind)), 0);
    }
    for (kind, count) in refused {
        samples.counters.insert(series(&t::REFUSED, Some(kind)), *count);
    }
    samples
}

/// Returns the seconds from `now` until `at`, negative if `at` is past.
fn until(at: SystemTime, now: SystemTime) -> f64 {
    match at.duration_since(now) {
        Ok(left) => left.as_secs_f64(),
        Err(past) => -past.duration().as_secs_f64(),
    }
}

fn seconds(time: Option<Duration>) -> f64 {
    time.unwrap_or_default().as_secs_f64()
}
