//! Addresses that are wrong or change, and followers that are slow or silent.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use cluster_quic::openraft_0_10::RaftTransport;
use cluster_quic::{ClusterTransport, Config, InProcessNetwork, Peer};
use openraft::errors::RPCError;
use openraft::raft::AppendEntriesRequest;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, sleep};

use crate::cluster::RaftNode;
use crate::rpcs::{assert_unreachable, client, entries, option, vote};
use crate::store::{LogId, SnapshotData, TypeConfig};

/// The name of the call that brings entries and heartbeats to node 2.
pub(crate) const APPEND: &str = "raft-0.10/2/append";

/// What a follower responds when it has accepted a request.
pub(crate) const ACCEPTED: Result<Option<LogId>, ()> = Ok(None);

type Network = RaftTransport<TypeConfig, SnapshotData>;

/// A node that belongs to no cluster, on a network without a clock of its own.
pub(crate) fn start(network: &InProcessNetwork, name: &str) -> ClusterTransport {
    let config = Config::builder("raft").build().unwrap();
    ClusterTransport::in_process(config, network, name).unwrap()
}

/// The application may learn only later where a node is.
#[tokio::test(start_paused = true)]
async fn an_address_that_was_not_known_or_has_changed_is_looked_up_again() {
    let network = InProcessNetwork::new();
    let asking = start(&network, "a");
    let node = RaftNode::start(2, start(&network, "b")).await;
    let moved = RaftNode::start(2, start(&network, "c")).await;
    let known = Arc::new(Mutex::new(String::new()));
    let look_up = Arc::clone(&known);
    let mut network = Network::with_addresses(&asking, move |_, _| look_up.lock().unwrap().clone());
    let mut peer = network.new_client(2, &BasicNode::default()).await;
    let mut vote = async || peer.vote(vote(1), option()).await;
    assert!(matches!(vote().await, Err(RPCError::Unreachable(_))));
    *known.lock().unwrap() = node.transport.address().to_string();
    assert!(vote().await.unwrap().vote_granted);
    node.kill().await;
    *known.lock().unwrap() = moved.transport.address().to_string();
    assert!(vote().await.unwrap().vote_granted);
}

#[tokio::test(start_paused = true)]
async fn each_wrong_address_has_its_own_error() {
    let network = InProcessNetwork::new();
    let (asking, without_raft) = (start(&network, "a"), start(&network, "b"));
    let node = RaftNode::start(2, start(&network, "c")).await;
    let ask = async |address: &str| {
        let mut peer = Network::new(&asking).new_client(2, &BasicNode::new(address)).await;
        peer.vote(vote(1), option()).await
    };
    let address = node.transport.address().to_string();
    let host_and_port = address.split_once('@').unwrap().1;
    assert!(ask(host_and_port).await.unwrap().vote_granted);
    assert_unreachable(ask("no address").await, "the port is missing");
    assert_unreachable(ask("nobody:1").await, "deadline exceeded while connecting");
    assert_unreachable(ask(&without_raft.address().to_string()).await, "does not serve");
}

#[tokio::test(start_paused = true)]
async fn entries_that_take_longer_than_a_heartbeat_are_sent_once() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let received = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&received);
    let append = move |_: Peer, _: AppendEntriesRequest<TypeConfig>| {
        count.fetch_add(1, Ordering::Relaxed);
        async {
            sleep(10 * option().hard_ttl()).await;
            ACCEPTED
        }
    };
    follower.on_call(APPEND, append).unwrap();
    let mut peer = client(&leader, 2, &follower).await;
    peer.append_entries(entries(&[1, 1]), option()).await.unwrap().unwrap();
    assert_eq!(received.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn an_entry_without_a_response_times_out() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    follower.on_call_bytes(APPEND, |_, _| pending::<Result<Bytes, String>>()).unwrap();
    let begin = Instant::now();
    let response =
        client(&leader, 2, &follower).await.append_entries(entries(&[1]), option()).await;
    assert!(matches!(response, Err(RPCError::Timeout(_))), "{response:?}");
    assert_eq!(begin.elapsed().as_secs(), 60);
    assert_eq!(leader.peer_stats(follower.address()).unwrap().calls.in_flight, 0);
}
