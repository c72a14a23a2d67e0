//! Three nodes: elections, entries, leader transfer, and a snapshot over a narrow link.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft_0_10::{serve, stop_serving};
use kit::percentile;
use openraft_0_10::raft::AppendEntriesRequest;
use openraft_0_10::{BasicNode, RaftNetworkV2, Vote};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::{Data, RTT, Raft010Node, client, option, uplink};
use crate::uplinks::Uplinks;

/// Returns the leader, a follower, and the transport of a third voter that has not started.
async fn two_of_three(world: &Uplinks) -> (Raft010Node, Raft010Node, ClusterTransport) {
    let transports = [1, 2, 3].map(|id| world.node(id, uplink()));
    let members: BTreeMap<u64, _> =
        (1..).zip(transports.iter().map(|node| BasicNode::new(node.address()))).collect();
    let [one, two, three] = transports;
    let (one, two) = (Raft010Node::start(1, one).await, Raft010Node::start(2, two).await);
    one.raft.initialize(members).await.unwrap();
    one.until("a first commit", |now| now.last_applied.is_some()).await;
    (one, two, three)
}

async fn three(world: &Uplinks) -> [Raft010Node; 3] {
    let (one, two, three) = two_of_three(world).await;
    let three = Raft010Node::start(3, three).await;
    replicate(&one, "first", &three).await;
    [one, two, three]
}

/// Writes at the leader, and checks that the follower reaches the same state.
async fn replicate(leader: &Raft010Node, text: &str, follower: &Raft010Node) {
    leader.until("a quorum", |now| now.last_quorum_acked.is_some()).await;
    let written = leader.raft.client_write(text.to_owned()).await.unwrap().log_id;
    follower.until("the entry", |now| now.last_applied >= Some(written)).await;
    assert!(follower.store.lock().state == leader.store.lock().state, "the states differ");
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_leader_is_replaced() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    world.cut(1, true);
    nodes[1].until("another leader", |now| now.current_leader > Some(1)).await;
    sleep(Duration::from_secs(1)).await;
    let leader = nodes[1].metrics().current_leader.unwrap() as usize - 1;
    replicate(&nodes[leader], "second", &nodes[3 - leader]).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_transfer_waits_for_no_election_timeout() {
    let world = Uplinks::new();
    let [one, two, three] = three(&world).await;
    let begin = Instant::now();
    one.raft.trigger().transfer_leader(3).await.unwrap();
    three.until("the transfer", |now| now.current_leader == Some(3)).await;
    assert!(begin.elapsed() < 5 * RTT, "{:?}", begin.elapsed());
    replicate(&three, "second", &two).await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_slower_than_the_election_timeout_causes_no_election() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    let term = nodes[0].metrics().current_term;
    replicate(&nodes[0], &"x".repeat(5_000_000), &nodes[2]).await;
    assert_eq!(nodes.map(|node| node.metrics().current_term), [term; 3]);
}

/// A late voter gets a snapshot while 20 clients write. `CLUSTER_QUIC_SNAPSHOT_MB` sets its size.
#[tokio::test(start_paused = true)]
async fn a_large_snapshot_causes_no_election() {
    let megabytes: usize =
        std::env::var("CLUSTER_QUIC_SNAPSHOT_MB").map_or(40, |text| text.parse().unwrap());
    let world = Uplinks::new();
    let (leader, follower, late) = two_of_three(&world).await;
    // It must know that it is a voter, or it would never start an election.
    let late = Raft010Node::start(3, late).await;
    replicate(&leader, "first", &late).await;
    late.raft.runtime_config().elect(false);
    stop_serving(&late.transport, "", &late.raft);
    replicate(&leader, "missed", &follower).await;
    leader.store.lock().state = b"0123456789".repeat(megabytes * 100_000);
    let before = leader.metrics();
    leader.raft.trigger().snapshot().await.unwrap();
    leader.until("an empty log", |now| now.purged == before.last_applied).await;
    serve(&late.transport, &late.raft, || async { Ok(Data::default()) }).unwrap();
    let begin = Instant::now();
    sleep(6 * RTT).await;
    late.raft.runtime_config().elect(true);

    let mut clients = JoinSet::new();
    for _ in 0..20 {
        let raft = leader.raft.clone();
        clients.spawn(async move { while raft.client_write("x".repeat(1000)).await.is_ok() {} });
    }
    // Probes take the path of heartbeats. Their vote is stale, so they do not renew the leader's lease.
    let mut prober = client(&leader.transport, 3, &late.transport).await;
    let probe = AppendEntriesRequest {
        vote: Vote::new_committed(0, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let mut rtts = Vec::new();
    while late.metrics().snapshot.is_none() {
        assert!(
            begin.elapsed() < Duration::from_millis(160) * megabytes as u32,
            "under half the link's rate"
        );
        let sent = Instant::now();
        assert!(prober.append_entries(probe.clone(), option()).await.unwrap().is_err());
        rtts.push(sent.elapsed());
    }
    assert!(clients.try_join_next().is_none(), "a write failed");
    clients.shutdown().await;
    assert!(!rtts.is_empty());
    let p99 = percentile(rtts, 99.0);
    let entries = leader.metrics().last_log_index.unwrap() - before.last_log_index.unwrap();
    println!(
        "{megabytes} MB in {:.1?} beside {entries} entries; heartbeat p99 {p99:?}",
        begin.elapsed()
    );
    assert!(p99 <= RTT + Duration::from_millis(20));
    assert_eq!([&leader, &follower, &late].map(|node| node.metrics().vote), [before.vote; 3]);
    replicate(&leader, "last", &late).await;
}
