//! Entries that take longer than the followers wait for their leader.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::openraft_0_10::RaftTransport;
use cluster_quic::simulation::unstable::Pipe;
use openraft::Config;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{RaftNode, found, leader, three};
use crate::noted::{Noted, Sent};
use crate::store::{Log, State, Write};
use crate::uplinks::Uplinks;

/// The log's first entries have none before them, and take longer than a heartbeat.
#[tokio::test(start_paused = true)]
async fn a_new_member_gets_a_long_log_from_its_beginning() {
    let world = Uplinks::new();
    let start = async |id| RaftNode::start(id, world.node(id, narrow())).await;
    let nodes = [start(1).await];
    found(&nodes).await;
    leader(&nodes).await;
    for n in 0..10 {
        nodes[0].write(&format!("{n}"), &"x".repeat(100_000)).await;
    }
    let new = start(2).await;
    let (id, address) = new.member();
    nodes[0].raft.add_learner(id, address, true).await.unwrap();
    new.knows("9", &"x".repeat(100_000)).await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_slower_than_the_election_timeout_causes_no_election() {
    let world = Uplinks::new();
    let nodes = three(&world).await;
    let (term, large) = (nodes[0].metrics().current_term, "x".repeat(5_000_000));
    nodes[0].write("large", &large).await;
    nodes[2].knows("large", &large).await;
    assert!(nodes.iter().all(|node| node.metrics().current_term == term));
}

/// 10 Mbit/s for all that a node sends.
fn narrow() -> Pipe {
    let delay = Duration::from_millis(5);
    Pipe { rate: Some(1_250_000.0), delay, queue: 1_000_000, ..Pipe::default() }
}

/// Two followers get entries of 100 kB over 10 Mbit/s. One entry alone takes 160 ms, and a heartbeat is due every
/// 50 ms. An election begins after at most 600 ms without a message from the leader.
#[tokio::test(start_paused = true)]
async fn a_large_batch_of_entries_causes_no_election() {
    let world = Uplinks::new();
    let sent = Arc::<Mutex<Sent>>::default();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let transport = world.node(id, narrow());
        let network = RaftTransport::new(&transport);
        let network = Noted { network, to: id, sent: Arc::clone(&sent) };
        let (log, state) = (Log::default(), State::default());
        nodes.push(RaftNode::with(id, transport, network, Config::default(), log, state).await);
    }
    found(&nodes).await;
    let leader = &nodes[leader(&nodes).await];
    leader.write("color", "red").await;
    let term = leader.metrics().current_term;
    sent.lock().unwrap().votes = 0;

    let mut clients = JoinSet::new();
    for client in 0..10 {
        let raft = leader.raft.clone();
        clients.spawn(async move {
            for number in 0..=u64::MAX {
                let write = Write { key: format!("{client}/{number}"), value: "x".repeat(100_000) };
                raft.client_write(write).await.unwrap();
            }
        });
    }
    sleep(Duration::from_secs(10)).await;

    let written = leader.state.read("").len();
    println!("{written} entries of 100 kB in 10 s");
    assert_eq!(sent.lock().unwrap().votes, 0, "nobody asks for votes");
    assert_eq!(leader.metrics().current_term, term, "no election");
    assert!(written > 40, "{written}: the link has room for 62");
}
