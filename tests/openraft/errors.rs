//! What openraft learns when a node does not answer.

use std::future::pending;
use std::io::Cursor;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::openraft::{RaftPeer, RaftTransport};
use cluster_quic::{ByteStream, ClusterTransport, Config, InProcessNetwork, Peer};
use openraft::entry::RaftEntry;
use openraft::error::{Fatal, RPCError, RaftError, RemoteError};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use openraft::{
    BasicNode, CommittedLeaderId, Entry, EntryPayload, LogId, Snapshot, SnapshotMeta, Vote,
};
use tokio::time::{sleep, timeout};

use crate::cluster::RaftNode;
use crate::store::{TypeConfig, Write};

type Answer<A = VoteResponse<u64>> = Result<A, RPCError<u64, BasicNode, RaftError<u64>>>;

/// The answer to entries, if there was one in time.
type Appended = Option<Answer<AppendEntriesResponse<u64>>>;

/// A node that belongs to no cluster, on a network without a clock of its own.
fn start(network: &InProcessNetwork, name: &str) -> ClusterTransport {
    let config = Config::builder("raft").build().unwrap();
    ClusterTransport::in_process(config, network, name).unwrap()
}

/// Asks node 2 at an address for its vote.
async fn ask(from: &ClusterTransport, address: &str) -> Answer {
    ask_node(from, 2, address).await
}

async fn ask_node(from: &ClusterTransport, id: u64, address: &str) -> Answer {
    let mut network = RaftTransport::<TypeConfig>::new(from);
    let mut peer = network.new_client(id, &BasicNode::new(address)).await;
    let request = VoteRequest::new(Vote::new(1, 1), None);
    peer.vote(request, RPCOption::new(Duration::from_millis(200))).await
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
    let mut network = RaftTransport::<TypeConfig>::with_addresses(&asking, move |_, _| {
        look_up.lock().unwrap().clone()
    });
    let mut peer = network.new_client(2, &BasicNode::default()).await;
    let mut vote = async || {
        let request = VoteRequest::new(Vote::new(1, 1), None);
        peer.vote(request, RPCOption::new(Duration::from_millis(200))).await
    };
    assert!(matches!(vote().await, Err(RPCError::Unreachable(_))));
    *known.lock().unwrap() = node.transport.address().to_string();
    assert!(vote().await.unwrap().vote_granted);
    node.kill().await;
    *known.lock().unwrap() = moved.transport.address().to_string();
    assert!(vote().await.unwrap().vote_granted);
}

#[tokio::test(start_paused = true)]
async fn each_reason_has_its_own_error() {
    let network = InProcessNetwork::new();
    let start = |name| start(&network, name);
    let (asking, silent) = (start("a"), start("silent"));
    let node = RaftNode::start(2, start("b")).await;
    let address = node.transport.address().to_string();
    let host_and_port = address.split_once('@').unwrap().1;
    // It has taken over the address of another one, and knows nothing of what that one has promised.
    let error = ask_node(&asking, 3, &address).await.unwrap_err();
    assert!(matches!(error, RPCError::Unreachable(_)), "{error:?}");
    assert!(ask(&asking, host_and_port).await.unwrap().vote_granted);

    node.raft.shutdown().await.unwrap();
    let stopped = ask(&asking, &address).await.unwrap_err();
    let expected = RaftError::Fatal(Fatal::Stopped);
    assert_eq!(stopped, RPCError::RemoteError(RemoteError::new(2, expected)));

    let silent = silent.address().to_string();
    for (address, reason) in [
        ("no address", "the port is missing"),
        ("nobody:1", "deadline exceeded while connecting"),
        (&silent, "the peer has no handler for calls of this name"),
    ] {
        let error = ask(&asking, address).await.unwrap_err();
        assert!(matches!(error, RPCError::Unreachable(_)), "{error:?}");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

/// Sends two entries to a node.
async fn append_to(
    from: &ClusterTransport,
    to: &ClusterTransport,
) -> (Appended, RaftPeer<TypeConfig>) {
    let mut network = RaftTransport::<TypeConfig>::new(from);
    let mut peer = network.new_client(2, &BasicNode::new(to.address())).await;
    (append_by(&mut peer).await, peer)
}

async fn append_by(peer: &mut RaftPeer<TypeConfig>) -> Appended {
    let entries = (1..=2).map(|n| Entry::new_blank(LogId::new(CommittedLeaderId::new(1, 1), n)));
    let request = AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: entries.collect(),
        leader_commit: None,
    };
    let option = RPCOption::new(Duration::from_millis(200));
    timeout(Duration::from_millis(200), peer.append_entries(request, option)).await.ok()
}

/// openraft takes an answer for a sign of life from after its request. But the answer to entries may have been under way for
/// long, and found by a later request.
#[tokio::test(start_paused = true)]
async fn an_old_answer_is_no_sign_of_life() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let sent = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&sent);
    let append = move |_: Peer, request: AppendEntriesRequest<TypeConfig>| {
        let slow = !request.entries.is_empty();
        count.fetch_add(slow.into(), Ordering::Relaxed);
        async move {
            sleep(Duration::from_millis(if slow { 300 } else { 0 })).await;
            Ok::<_, RaftError<u64>>(AppendEntriesResponse::<u64>::Success)
        }
    };
    follower.on_call("raft/2/append", append).unwrap();
    let (answer, mut peer) = append_to(&leader, &follower).await;
    assert!(answer.is_none(), "openraft gives it up");
    sleep(Duration::from_millis(200)).await;
    network.cut(leader.address(), follower.address());
    assert!(append_by(&mut peer).await.is_none_or(|answer| answer.is_err()));
    network.heal(leader.address(), follower.address());
    let answered = async { while !matches!(append_by(&mut peer).await, Some(Ok(_))) {} };
    timeout(Duration::from_secs(60), answered).await.unwrap();
    assert_eq!(sent.load(Ordering::Relaxed), 1, "the entries were sent once");
}

/// The follower refuses entries that would take too much memory when they are decoded.
#[tokio::test(start_paused = true)]
async fn entries_that_cannot_be_decoded_together_are_sent_in_smaller_batches() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    follower.on_call("raft/2/append", |_: Peer, _: [String; 3]| async {}).unwrap();
    let (answer, _) = append_to(&leader, &follower).await;
    let error = answer.expect("in time").unwrap_err();
    assert!(matches!(error, RPCError::PayloadTooLarge(_)), "{error:?}");
}

openraft::declare_raft_types!(
    /// The types of an older release, whose log entries differ.
    Older: D = [String; 9], R = ()
);

/// During an upgrade, a follower of the older release may not know an entry that the others have. It must not start an
/// election. If no follower accepts the entry, they must, because only another leader drops it.
#[tokio::test(start_paused = true)]
async fn a_follower_that_refuses_what_the_others_have_still_hears_its_leader() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let heard = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&heard);
    let append = move |_: Peer, heartbeat: AppendEntriesRequest<Older>| {
        assert_eq!(heartbeat.entries.len(), 0);
        count.fetch_add(1, Ordering::Relaxed);
        async { Ok::<_, RaftError<u64>>(AppendEntriesResponse::<u64>::Success) }
    };
    follower.on_call("raft/2/append", append).unwrap();
    let mut raft = RaftTransport::<TypeConfig>::new(&leader);
    let mut peer = raft.new_client(2, &BasicNode::new(follower.address())).await;
    let id = |n| LogId::new(CommittedLeaderId::new(1, 1), n);
    for (committed, expected) in [(6, 0), (7, 1), (8, 2)] {
        let write = Write { key: "color".into(), value: "red".into() };
        let request = AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(6)),
            entries: vec![Entry { log_id: id(7), payload: EntryPayload::Normal(write) }],
            leader_commit: Some(id(committed)),
        };
        let option = RPCOption::new(Duration::from_millis(200));
        let error = peer.append_entries(request, option).await.unwrap_err();
        assert!(error.to_string().contains("cannot decode"), "{error}");
        assert_eq!(heard.load(Ordering::Relaxed), expected);
    }
}

/// The rest of a large snapshot would only delay the next leader's.
#[tokio::test(start_paused = true)]
async fn a_snapshot_ends_early_if_its_follower_knows_a_later_leader() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    let later = Vote::new_committed(2, 3);
    let append = move |_: Peer, _: AppendEntriesRequest<TypeConfig>| async move {
        Ok::<_, RaftError<u64>>(AppendEntriesResponse::HigherVote(later))
    };
    follower.on_call("raft/2/append", append).unwrap();
    let never_read = |stream: ByteStream| async move {
        pending::<()>().await;
        drop(stream);
    };
    follower.on_stream("raft/2/snapshot", never_read).unwrap();
    let mut raft = RaftTransport::<TypeConfig>::new(&leader);
    let mut peer = raft.new_client(2, &BasicNode::new(follower.address())).await;
    let snapshot = Snapshot { meta: SnapshotMeta::default(), snapshot: Box::default() };
    let option = RPCOption::new(Duration::from_secs(200));
    let answer = peer.full_snapshot(Vote::new_committed(1, 1), snapshot, pending(), option);
    let answer = timeout(Duration::from_secs(1), answer).await.expect("in time");
    assert_eq!(answer.unwrap().vote, later);
}

/// openraft may turn to a snapshot instead.
#[tokio::test(start_paused = true)]
async fn entries_that_nobody_asks_for_again_are_given_up_in_time() {
    let network = InProcessNetwork::new();
    let (leader, follower) = (start(&network, "a"), start(&network, "b"));
    follower.on_call_bytes("raft/2/append", |_, _| pending::<Result<Bytes, String>>()).unwrap();
    let (answer, _peer) = append_to(&leader, &follower).await;
    assert!(answer.is_none(), "{answer:?}");
    let under_way = || leader.peer_stats(follower.address()).unwrap().calls.under_way;
    assert_eq!(under_way(), 1);
    sleep(Duration::from_secs(61)).await;
    assert_eq!(under_way(), 0);
}
