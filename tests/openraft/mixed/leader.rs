//! The application's calls do not depose a Raft leader, whichever way their bulk flows.

use std::time::Duration;

use kit::trickle::seeded;

use super::cluster::MixedCluster;
use super::load::{Load, Sizes};
use super::probe::heartbeat;

const SIZES: Sizes = [32 * 1024; 2];

/// Runs a flood at 50 Mbit/s, with openraft's default timeouts.
async fn the_leader_stays(load: Load, direction: (usize, usize)) {
    let config = openraft::Config::default();
    let interval = Duration::from_millis(config.heartbeat_interval);
    let cluster = MixedCluster::new(50, config).await;
    load.start_between(&cluster, direction, &mut seeded()).await;
    // Slow start overshoots once, and its queue in the network can cost one heartbeat. Votes count from the start.
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.raft.lock().unwrap().heartbeats.clear();
    let share = cluster.share(&cluster.arrivals.call_bytes, Duration::from_secs(10)).await;
    let votes = cluster.raft.lock().unwrap().votes;
    let longest = heartbeat(&cluster);
    println!("{votes} vote requests, heartbeats within {longest:?}, calls {share:.2} of the link");
    assert_eq!(votes, 0, "a follower started an election");
    assert!(longest < interval, "a heartbeat timed out");
    assert!(share > 0.5, "the calls did not load the link");
    cluster.survived().unwrap();
}

#[tokio::test(start_paused = true)]
async fn heartbeats_overtake_the_leader_s_requests() {
    the_leader_stays(Load::Requests(256, SIZES), (1, 2)).await;
}

#[tokio::test(start_paused = true)]
async fn heartbeats_overtake_the_leader_s_responses() {
    the_leader_stays(Load::Responses(256, SIZES), (1, 2)).await;
}

#[tokio::test(start_paused = true)]
async fn heartbeat_responses_overtake_a_follower_s_requests() {
    the_leader_stays(Load::Requests(256, SIZES), (2, 1)).await;
}

#[tokio::test(start_paused = true)]
async fn heartbeat_responses_overtake_a_follower_s_responses() {
    the_leader_stays(Load::Responses(256, SIZES), (2, 1)).await;
}
