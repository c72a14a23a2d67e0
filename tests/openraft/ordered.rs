//! For comparison: Raft with a single ordered stream between two nodes, as over one TCP connection.
//!
//! Every message is a tell to the same target, so nothing overtakes anything.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use cluster_quic::{ClusterTransport, Peer, Received, RemoteTell};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::store::{LogId, Raft, Snapshot, SnapshotData, SnapshotMeta, TypeConfig, Vote};

/// Bytes of a snapshot in one message.
const PART: usize = 1 << 20;

/// The number of the next question, of whichever node.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// The questions of a node that wait for their answers.
#[derive(Clone, Default)]
pub(crate) struct Waiting(Arc<Mutex<HashMap<u64, oneshot::Sender<Vec<u8>>>>>);

/// Sends to other nodes over ordered streams.
pub(crate) struct Ordered {
    pub(crate) transport: ClusterTransport,
    pub(crate) waiting: Waiting,
}

pub(crate) struct OrderedPeer {
    peer: Peer,
    waiting: Waiting,
}

#[derive(Serialize, Deserialize)]
enum Question {
    Append(AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest<TypeConfig>),
    /// Follows the parts of the snapshot.
    Snapshot(Vote, SnapshotMeta),
}

#[derive(Serialize, Deserialize)]
enum Appended {
    Accepted(Option<LogId>),
    Conflict(LogId),
    HigherVote(Vote),
}

impl RaftNetworkFactory<TypeConfig> for Ordered {
    type Network = OrderedPeer;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> OrderedPeer {
        let peer = self.transport.peer(&node.addr.parse().unwrap()).unwrap();
        OrderedPeer { peer, waiting: self.waiting.clone() }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, bincode::config::standard()).unwrap()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    bincode::serde::decode_from_slice(bytes, bincode::config::standard()).unwrap().0
}

/// All messages have the same target, so they leave and arrive in the order of these calls.
async fn send(peer: &Peer, manifest: String, payload: Vec<u8>) {
    let _ = peer.tell_when_ready(RemoteTell::new("/raft", manifest, payload)).await;
}

impl OrderedPeer {
    async fn ask_in_time<A: DeserializeOwned>(
        &self,
        question: Question,
        option: RPCOption,
    ) -> Result<A, NetworkError<TypeConfig>> {
        let answer = timeout(option.hard_ttl(), self.ask(question)).await;
        answer.map_err(|error| NetworkError::new(&error))?
    }

    async fn ask<A: DeserializeOwned>(
        &self,
        question: Question,
    ) -> Result<A, NetworkError<TypeConfig>> {
        let (answer, answered) = oneshot::channel();
        let number = NEXT.fetch_add(1, Relaxed);
        self.waiting.0.lock().unwrap().insert(number, answer);
        send(&self.peer, format!("question {number}"), encode(&question)).await;
        let answer = answered.await.map_err(|error| NetworkError::new(&error))?;
        Ok(decode(&answer))
    }
}

/// Answers the other nodes, and receives their answers.
pub(crate) fn serve(transport: &ClusterTransport, raft: Raft, waiting: Waiting) {
    let snapshot = Arc::new(Mutex::new(Vec::new()));
    let handler = move |tell: Received| {
        let (kind, number) = tell.manifest().split_once(' ').unwrap();
        let (raft, peer, payload) = (raft.clone(), tell.peer().clone(), tell.payload().to_vec());
        if kind == "answer" {
            let waits = waiting.0.lock().unwrap().remove(&number.parse().unwrap());
            waits.map(|waits| waits.send(payload));
        } else if kind == "part" {
            let mut snapshot = snapshot.lock().unwrap();
            snapshot.truncate(number.parse::<usize>().unwrap() * PART);
            snapshot.extend(payload);
        } else {
            let snapshot = Arc::clone(&snapshot);
            let answer = format!("answer {number}");
            tokio::spawn(async move {
                let payload = match decode(&payload) {
                    Question::Append(request) => {
                        encode(&match raft.append_entries(request).await.unwrap() {
                            Ok(last) => Appended::Accepted(last),
                            Err(AppendError::Conflict { log_id, .. }) => Appended::Conflict(log_id),
                            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
                        })
                    }
                    Question::Vote(request) => encode(&raft.vote(request).await.unwrap()),
                    Question::Snapshot(vote, meta) => {
                        let snapshot = SnapshotData::new(snapshot.lock().unwrap().clone());
                        let installed =
                            raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
                        encode(&installed.unwrap().vote)
                    }
                };
                send(&peer, answer, payload).await;
            });
        }
        async {}
    };
    transport.on_tell(handler).unwrap();
}

impl RaftNetworkV2<TypeConfig> for OrderedPeer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(match self.ask_in_time(Question::Append(request), option).await? {
            Appended::Accepted(last) => Ok(last),
            Appended::Conflict(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        Ok(self.ask_in_time(Question::Vote(request), option).await?)
    }

    /// Hands over the whole snapshot at once, in parts.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let Snapshot { meta, snapshot } = snapshot;
        for (n, part) in snapshot.get_ref().chunks(PART).enumerate() {
            send(&self.peer, format!("part {n}"), part.to_vec()).await;
        }
        Ok(SnapshotResponse::new(self.ask(Question::Snapshot(vote, meta)).await?))
    }
}
