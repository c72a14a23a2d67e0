//! Single RPCs and their responses.

use std::future::pending;
use std::io;
use std::time::Duration;

use cluster_quic::ClusterTransport;
use cluster_quic::openraft_0_10::{RaftPeer, RaftTransport, serve, serve_group, stop_serving};
use openraft::entry::RaftEntry;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use openraft::testing::log_id;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2, Snapshot, Vote};

use crate::cluster::{RaftNode, new_snapshot};
use crate::store::{Entry, SnapshotData, TypeConfig, Write};
use crate::uplinks::{RTT, Uplinks, uplink};

pub(crate) type Client = RaftPeer<TypeConfig, SnapshotData>;

pub(crate) fn option() -> RPCOption {
    RPCOption::new(Duration::from_secs(1))
}

pub(crate) async fn client(from: &ClusterTransport, id: u64, to: &ClusterTransport) -> Client {
    RaftTransport::new(from).new_client(id, &BasicNode::new(to.address())).await
}

async fn pair(world: &Uplinks) -> (ClusterTransport, Client, RaftNode) {
    let (from, to) = (world.node(1, uplink()), RaftNode::start(2, world.node(2, uplink())).await);
    let client = client(&from, 2, &to.transport).await;
    (from, client, to)
}

pub(crate) fn vote(term: u64) -> VoteRequest<TypeConfig> {
    VoteRequest::new(Vote::new(term, 1), None)
}

/// Entries of these sizes, from the beginning of the log.
pub(crate) fn entries(sizes: &[usize]) -> AppendEntriesRequest<TypeConfig> {
    let entry = |(index, size): (u64, &usize)| {
        let write = Write { key: String::new(), value: "x".repeat(*size) };
        Entry::new_normal(log_id::<TypeConfig>(1, 1, index), write)
    };
    let entries = (0..).zip(sizes).map(entry).collect();
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries,
        leader_commit: None,
    }
}

/// Sends a snapshot in term 1, and returns the follower's term.
async fn snapshot(
    client: &mut Client,
    cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
) -> Result<u64, StreamingError<TypeConfig>> {
    let snapshot =
        Snapshot { meta: Default::default(), snapshot: SnapshotData::new(vec![0; 20_000_000]) };
    let response =
        client.full_snapshot(Vote::new_committed(1, 1), snapshot, cancel, option()).await;
    Ok(response?.vote.leader_id.term)
}

#[track_caller]
pub(crate) fn assert_unreachable<T: std::fmt::Debug>(
    result: Result<T, impl ToString>,
    reason: &str,
) {
    let text = result.unwrap_err().to_string();
    assert!(text.contains("Unreachable") && text.contains(reason), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_vote_binds_the_receiver_and_a_pre_vote_does_not() {
    let world = Uplinks::new();
    let (_from, mut client, _to) = pair(&world).await;
    assert!(client.pre_vote(vote(9), option()).await.unwrap().vote_granted);
    assert!(client.vote(vote(5), option()).await.unwrap().vote_granted);
    assert!(!client.vote(vote(4), option()).await.unwrap().vote_granted);
    assert!(!client.pre_vote(vote(4), option()).await.unwrap().vote_granted);
    let response = client.append_entries(entries(&[1]), option()).await.unwrap();
    assert_eq!(response, Err(AppendError::HigherVote(vote(5).vote)));
    let refused = tokio::time::timeout(5 * RTT, snapshot(&mut client, pending())).await;
    assert_eq!(refused.expect("refused before the data"), Ok(5));
}

#[tokio::test(start_paused = true)]
async fn an_oversized_batch_is_split() {
    let world = Uplinks::new();
    let (_from, mut client, to) = pair(&world).await;
    let response = client.append_entries(entries(&[1, 1, 9 << 20, 9 << 20]), option()).await;
    assert_eq!(response, Ok(Ok(Some(log_id::<TypeConfig>(1, 1, 1)))));
    to.raft.wait(None).log_index(Some(1), "two entries").await.unwrap();
    assert_unreachable(
        client.append_entries(entries(&[128 << 20]), option()).await,
        "exceeds the limit",
    );
}

#[tokio::test(start_paused = true)]
async fn a_conflict_arrives_with_its_hint() {
    let world = Uplinks::new();
    let (_from, mut client, to) = pair(&world).await;
    client.append_entries(entries(&[1, 1]), option()).await.unwrap().unwrap();
    let ahead =
        AppendEntriesRequest { prev_log_id: Some(log_id::<TypeConfig>(1, 1, 9)), ..entries(&[]) };
    let expected = to.raft.append_entries(ahead.clone()).await.unwrap();
    assert!(matches!(expected, Err(AppendError::Conflict { hint: Some(_), .. })), "{expected:?}");
    assert_eq!(client.append_entries(ahead, option()).await, Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn errors_name_their_cause() {
    let world = Uplinks::new();
    let (from, mut client, to) = pair(&world).await;
    stop_serving(&to.transport, "", &to.raft);
    assert_unreachable(client.vote(vote(1), option()).await, "does not serve");
    serve(&to.transport, &to.raft, || async { Err(io::Error::other("disk\nfull")) }).unwrap();
    assert_unreachable(snapshot(&mut client, pending()).await, "disk\\nfull");
    let cancelled = snapshot(&mut client, async { ReplicationClosed::new("deposed") }).await;
    assert!(matches!(cancelled, Err(StreamingError::Closed(_))), "{cancelled:?}");
    to.raft.shutdown().await.unwrap();
    assert_unreachable(client.vote(vote(1), option()).await, "raft stopped");
    world.cut(2, true);
    let silent = client.append_entries(entries(&[]), option()).await;
    assert!(
        matches!(&silent, Err(RPCError::Timeout(e)) if (e.id, e.target) == (1, 2)),
        "{silent:?}"
    );
    from.peer_at(&to.transport.address().to_string()).unwrap().disconnect();
    tokio::time::sleep(option().hard_ttl() * 5).await;
    assert_unreachable(client.vote(vote(1), option()).await, "while connecting");
}

#[tokio::test(start_paused = true)]
async fn only_the_named_id_and_group_respond() {
    let world = Uplinks::new();
    let (from, _, to) = pair(&world).await;
    let mut network = RaftTransport::<TypeConfig, SnapshotData>::new(&from).group("orders");
    let node = BasicNode::new(to.transport.address());
    let mut ask = async |id| network.new_client(id, &node).await.vote(vote(1), option()).await;
    assert_unreachable(ask(2).await, "does not serve");
    serve_group(&to.transport, "orders", &to.raft, new_snapshot).unwrap();
    assert_unreachable(ask(3).await, "does not serve");
    assert!(ask(2).await.unwrap().vote_granted);
}
