//! Notes what a node sends to the others.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::Instant;

use crate::store::{Snapshot, SnapshotData, TypeConfig, Vote};

/// What a leader has sent.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    /// To which node each heartbeat went, and how long it took until it was answered. A heartbeat times out after one interval.
    pub(crate) heartbeats: Vec<(u64, Duration)>,
    /// How often a node asked another one for its vote.
    pub(crate) votes: usize,
}

/// Notes what goes through a network.
pub(crate) struct Noted<N> {
    pub(crate) network: N,
    pub(crate) to: u64,
    pub(crate) sent: Arc<Mutex<Sent>>,
}

impl<F: RaftNetworkFactory<TypeConfig>> RaftNetworkFactory<TypeConfig> for Noted<F>
where
    F::Network: RaftNetworkV2<TypeConfig, SnapshotData = SnapshotData>,
{
    type Network = Noted<F::Network>;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Self::Network {
        let network = self.network.new_client(target, node).await;
        Noted { network, to: target, sent: Arc::clone(&self.sent) }
    }
}

/// Notes how long a heartbeat took, also if openraft gives it up.
struct Heartbeat {
    to: u64,
    begin: Instant,
    sent: Arc<Mutex<Sent>>,
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        self.sent.lock().unwrap().heartbeats.push((self.to, self.begin.elapsed()));
    }
}

impl<N: RaftNetworkV2<TypeConfig, SnapshotData = SnapshotData>> RaftNetworkV2<TypeConfig>
    for Noted<N>
{
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let heartbeat = request.entries.is_empty().then(|| Heartbeat {
            to: self.to,
            begin: Instant::now(),
            sent: Arc::clone(&self.sent),
        });
        let answer = self.network.append_entries(request, option).await;
        drop(heartbeat);
        answer
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.sent.lock().unwrap().votes += 1;
        self.network.vote(request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.network.full_snapshot(vote, snapshot, cancel, option).await
    }
}
