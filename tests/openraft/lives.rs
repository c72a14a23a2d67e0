//! A cluster's life: it elects a leader, loses it, and grows.

use std::collections::BTreeSet;
use std::future::pending;

use cluster_quic::openraft_0_10::{serve_group, stop_serving};
use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Peer};
use kit::until;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::cluster::{LIMIT, RaftNode, found, leader, new_snapshot, three};
use crate::uplinks::{RTT, Uplinks};

#[tokio::test(start_paused = true)]
async fn a_cluster_survives_its_leader_and_grows_by_a_snapshot() {
    let network = InProcessNetwork::new();
    let start = async |id| {
        let config = Config::builder("raft").build().unwrap();
        let transport = ClusterTransport::in_process(config, &network, &format!("node-{id}"));
        RaftNode::start(id, transport.unwrap()).await
    };
    let mut nodes = vec![start(1).await, start(2).await, start(3).await];
    found(&nodes).await;
    let first = leader(&nodes).await;
    nodes[first].write("color", "red").await;
    for node in &nodes {
        node.knows("color", "red").await;
    }

    nodes.remove(first).kill().await;
    let second = leader(&nodes).await;
    nodes[second].write("color", "blue").await;

    // The new node has to get a snapshot, because the leader has the entries no more.
    let old = &nodes[second].raft;
    let applied = nodes[second].snapshot_only().await;
    let new = start(4).await;
    let (id, address) = new.member();
    old.add_learner(id, address, true).await.unwrap();
    new.knows("color", "blue").await;
    assert_eq!(new.metrics().snapshot, Some(applied), "it came by a snapshot");
    let members: BTreeSet<_> = nodes.iter().map(|node| node.id).chain([4]).collect();
    old.change_membership(members, false).await.unwrap();
    nodes[second].write("color", "green").await;
    new.knows("color", "green").await;
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_leader_is_replaced() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    world.cut(1, true);
    let others = &nodes[1..];
    let leader = leader(others).await;
    others[leader].write("color", "blue").await;
    others[1 - leader].knows("color", "blue").await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_transfer_waits_for_no_election_timeout() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    let begin = Instant::now();
    nodes[0].raft.trigger().transfer_leader(3).await.unwrap();
    nodes[2].raft.wait(Some(LIMIT)).current_leader(3, "the transfer").await.unwrap();
    assert!(begin.elapsed() < 5 * RTT, "{:?}", begin.elapsed());
    assert_eq!(leader(&nodes).await, 2);
    nodes[2].write("color", "blue").await;
    nodes[1].knows("color", "blue").await;
}

/// Two groups on the same nodes keep apart what they write. Each has a leader of its own, and sends its own snapshot.
#[tokio::test(start_paused = true)]
async fn several_groups_share_the_nodes_and_their_connections() {
    let network = InProcessNetwork::new();
    let transports: Vec<_> = (1..=3)
        .map(|id| {
            let config = Config::builder("raft").build().unwrap();
            ClusterTransport::in_process(config, &network, &format!("node-{id}")).unwrap()
        })
        .collect();
    let mut groups = Vec::new();
    for name in ["orders", "users"] {
        let mut nodes = Vec::new();
        for (id, transport) in (1..).zip(&transports) {
            nodes.push(RaftNode::of_group(id, transport.clone(), name).await);
        }
        let late = nodes.pop().unwrap();
        found(&nodes).await;
        nodes[leader(&nodes).await].write("group", name).await;
        groups.push((name, nodes, late));
    }
    for (name, nodes, late) in &groups {
        let leader = &nodes[leader(nodes).await];
        leader.snapshot_only().await;
        let (id, node) = late.member();
        leader.raft.add_learner(id, node, true).await.unwrap();
        late.knows("group", name).await;
    }
    // A node can leave a group, and come back to it.
    let (transport, node) = (&transports[0], &groups[0].1[0]);
    serve_group(transport, "orders", &node.raft, new_snapshot).unwrap_err();
    stop_serving(transport, "orders", &node.raft);
    serve_group(transport, "orders", &node.raft, new_snapshot).unwrap();
    groups[0].1[leader(&groups[0].1).await].write("group", "back").await;
    node.knows("group", "back").await;
}

/// The application's calls may wait for Raft, so Raft must not wait for them.
#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_raft_do_not_stop_it() {
    let network = InProcessNetwork::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let config = Config::builder("raft").max_calls(2).build().unwrap();
        let transport = ClusterTransport::in_process(config, &network, &format!("node-{id}"));
        nodes.push(RaftNode::start(id, transport.unwrap()).await);
    }
    for node in &nodes {
        node.transport.on_call("wait", |_: Peer, _: Vec<String>| pending::<()>()).unwrap();
    }
    let mut waiting = JoinSet::new();
    for from in &nodes {
        for to in nodes.iter().filter(|to| to.id != from.id) {
            let peer = from.transport.peer(to.transport.address()).unwrap();
            for pieces in [9, 9, 0] {
                let peer = peer.clone();
                // Large ones also use up the room for large messages.
                let question = vec!["x".repeat(1 << 20); pieces];
                let call = peer.call::<()>("wait", &question).within(LIMIT);
                waiting.spawn(call);
            }
            let full = || peer.stats().calls.made >= 3;
            until("the calls wait", full).await;
        }
    }
    found(&nodes).await;
    let large = "red".repeat(100_000);
    nodes[leader(&nodes).await].write("color", &large).await;
    for node in &nodes {
        node.knows("color", &large).await;
    }
    assert!(waiting.try_join_next().is_none(), "the calls still wait");
}
