//! Tells must not use up the space that gossip needs in quinn's send window.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ConfigBuilder;
use tokio::time::sleep;

use crate::cluster::{Nowhere, ProbedCluster, keep_full, narrow, targets};
use crate::delays::{Delays, Probes, SMALL};

async fn gossip_beside_tells_in_every_lane(
    sender: impl Fn(ConfigBuilder) -> ConfigBuilder,
    receiver: impl Fn(ConfigBuilder) -> ConfigBuilder,
) -> Delays {
    let world = ProbedCluster::new();
    let a = world.node(sender, Arc::new(Nowhere));
    let mut b = world.node(receiver, Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    let peer = a.connect(&b).await;
    // Small tells make many segments, and large ones fill each window.
    let targets = targets(&peer);
    let (small, large) = targets.split_at(targets.len() / 2);
    let _small = keep_full(&peer, small, 100);
    let _large = keep_full(&peer, large, 3 << 20);
    // Start to send gossip when the windows are full.
    sleep(Duration::from_secs(1)).await;
    Delays::of(SMALL, &peer, &mut b).await
}

#[tokio::test(start_paused = true)]
async fn as_many_lanes_as_there_may_be_leave_room_for_gossip() {
    let lanes = |c: ConfigBuilder| c.tell_lanes(16).lane_budget(4 << 20);
    gossip_beside_tells_in_every_lane(lanes, lanes).await.within(20, 40);
}

/// The peer reads each lane with 128 times the window that the sender expects.
#[tokio::test(start_paused = true)]
async fn a_peer_s_larger_windows_leave_room_for_gossip() {
    let sender = |c: ConfigBuilder| c.stream_window(64 * 1024);
    let receiver = |c: ConfigBuilder| c.stream_window(8 << 20);
    gossip_beside_tells_in_every_lane(sender, receiver).await.within(20, 40);
}

/// Each tell is one chunk, and much larger than a lane's share of the send window.
#[tokio::test(start_paused = true)]
async fn the_largest_tells_in_all_lanes_leave_room_for_gossip() {
    let lanes = |c: ConfigBuilder| c.stream_window(8 << 20);
    let world = ProbedCluster::new();
    let a = world.node(lanes, Arc::new(Nowhere));
    let mut b = world.node(lanes, Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    let peer = a.connect(&b).await;
    let _tells = keep_full(&peer, &targets(&peer), (16 << 20) - 1024);
    sleep(Duration::from_secs(1)).await;
    let probes = Probes { size: 200, every: Duration::from_millis(100), count: 80 };
    Delays::of(probes, &peer, &mut b).await.within(20, 40);
}
