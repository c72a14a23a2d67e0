//! Adds up the counters of forgotten clients, because a client may come and go between two reports of metrics.

use std::collections::BTreeMap;

use crate::telemetry::stats::PeerStats;
use crate::util::sync::Mutex;

#[derive(Default)]
pub(crate) struct ClientCounters(Mutex<Option<PeerStats>>);

impl ClientCounters {
    pub(crate) fn add(&self, client: PeerStats) {
        match &mut *self.0.lock() {
            Some(sum) => add_counters(sum, client),
            none => *none = Some(client),
        }
    }

    /// Only the counters have a meaning. `None` before the first client is forgotten.
    pub(crate) fn sum(&self) -> Option<PeerStats> {
        self.0.lock().clone()
    }
}

fn add_counters(sum: &mut PeerStats, client: PeerStats) {
    sum.associations += client.associations;
    for (kind, count) in client.ended {
        *sum.ended.entry(kind).or_default() += count;
    }
    for (kind, count) in client.failed_dials {
        *sum.failed_dials.entry(kind).or_default() += count;
    }
    sum.sent_packets += client.sent_packets;
    sum.lost_packets += client.lost_packets;
    sum.gossip.accepted += client.gossip.accepted;
    sum.gossip.sent += client.gossip.sent;
    sum.gossip.dropped += client.gossip.dropped;
    sum.gossip_received += client.gossip_received;
    sum.gossip_refused += client.gossip_refused;
    sum.gossip_displaced += client.gossip_displaced;
    sum.calls.made += client.calls.made;
    sum.calls.received += client.calls.received;
    sum.calls.streams_opened += client.calls.streams_opened;
    sum.calls.streams_accepted += client.calls.streams_accepted;
    for ((_, sum), (_, lane)) in sum.lanes.iter_mut().zip(&client.lanes) {
        sum.add(lane);
    }
    let mut received = BTreeMap::from_iter(sum.received.drain(..));
    for (lane, stats) in &client.received {
        received.entry(*lane).or_default().add(stats);
    }
    sum.received.extend(received);
}
