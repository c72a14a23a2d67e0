//! Hundreds of connections that flood one link keep its queue short.

use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::options::Congestion;
use kit::crowd::{Crowd, Outcome, Topology};

async fn flood(
    topology: Topology,
    megabits_per_second: f64,
    buffer_bytes: u64,
    rtt_ms: u64,
) -> Outcome {
    let (rtt, measured_for) = (Duration::from_millis(rtt_ms), Duration::from_secs(8));
    let crowd = Crowd { topology, megabits_per_second, buffer_bytes, rtt, measured_for };
    let seed = std::env::var("CLUSTER_QUIC_SEED").map_or(1, |seed| seed.parse().unwrap());
    let outcome = crowd.simulate(Congestion::LowDelay, seed).await;
    println!("CLUSTER_QUIC_SEED={seed}: {outcome:?}");
    assert_eq!(outcome.lost_connections, 0);
    assert!(outcome.alarms.iter().all(|reason| matches!(reason, AssociationError::Silent(_))));
    outcome
}

#[track_caller]
fn assert_settled(outcome: &Outcome) {
    assert!(outcome.p50.as_millis() < 60 && outcome.p99.as_millis() < 200);
    assert!(outcome.loss < 0.01 && outcome.alarms.len() <= 70);
    assert!(outcome.utilization > 0.85 && outcome.least_share > 0.5);
}

#[tokio::test(start_paused = true)]
async fn two_zones_of_fifteen_nodes() {
    assert_settled(&flood(Topology::Zones(15, 15), 50.0, 500_000, 10).await);
}

/// Only the receiver can count them.
#[tokio::test(start_paused = true)]
async fn a_hundred_senders_into_one_node() {
    assert_settled(&flood(Topology::Zones(100, 1), 30.0, 1_000_000, 1).await);
}

/// Only the sender can count them.
#[tokio::test(start_paused = true)]
async fn one_sender_to_sixty_nodes() {
    assert_settled(&flood(Topology::Zones(1, 60), 15.0, 200_000, 10).await);
}

/// No node can count them, so the buffer stays full. Cubic loses 9 % of its packets here.
#[tokio::test(start_paused = true)]
async fn unrelated_pairs_do_not_collapse() {
    let outcome = flood(Topology::Pairs(68), 15.0, 150_000, 10).await;
    assert!(outcome.loss < 0.08 && outcome.p99.as_millis() < 1000 && outcome.utilization > 0.85);
}
