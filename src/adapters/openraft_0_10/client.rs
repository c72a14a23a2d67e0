//! The sending side.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{BasicNode, ErrorSubject, ErrorVerb, RaftTypeConfig, Snapshot, StorageError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncSeek};
use tokio::task::coop;
use tokio::time::timeout;

use super::Names;
use super::refused::{RefusedEntries, is_refusal};
use super::rejection::{AppendResponse, Rejection};
use super::snapshot::{self, TransferError};
use crate::error::{CallError, StreamError};
use crate::payload::cbor::Oversize;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::util::sync::Mutex;
use crate::util::text::escape;

/// How long a call that carries entries may take.
const ENTRIES_TIMEOUT: Duration = Duration::from_secs(60);

/// Finds the peer that runs a Raft node.
type Find<C> = dyn Fn(&<C as RaftTypeConfig>::NodeId, &<C as RaftTypeConfig>::Node) -> Result<Peer, Unreachable<C>>
    + Send
    + Sync;

/// openraft's network over a [`ClusterTransport`]: pass it to `Raft::new`. `D` is the state machine's `SnapshotData`.
///
/// It does not keep the transport alive. When the transport has ended, all other nodes are unreachable.
pub struct RaftTransport<C: RaftTypeConfig, D> {
    find: Arc<Find<C>>,
    group: String,
    refused: Arc<Mutex<RefusedEntries<C>>>,
    data: PhantomData<fn(D)>,
}

impl<C: RaftTypeConfig, D> fmt::Debug for RaftTransport<C, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RaftTransport({:?})", self.group)
    }
}

impl<C: RaftTypeConfig<Node = BasicNode>, D> RaftTransport<C, D> {
    /// Reaches the other nodes at the addresses in their [`BasicNode`]s.
    pub fn new(transport: &ClusterTransport) -> Self {
        Self::with_addresses(transport, |_, node| node.addr.clone())
    }
}

impl<C: RaftTypeConfig, D> RaftTransport<C, D> {
    /// Reaches each node at the address that `addresses` returns: `host:port`, or a full [`Address`](crate::Address) as text.
    /// `addresses` is called before each message, so a node's address may change. The function must not block.
    pub fn with_addresses(
        transport: &ClusterTransport,
        addresses: impl Fn(&C::NodeId, &C::Node) -> String + Send + Sync + 'static,
    ) -> Self {
        let transport = transport.downgrade();
        let find = Arc::new(move |id: &C::NodeId, node: &C::Node| {
            let transport = transport.upgrade().ok_or_else(|| Unreachable::new(&Ended))?;
            transport.peer_at(&addresses(id, node)).map_err(|error| Unreachable::new(&error))
        });
        let refused = Arc::new(Mutex::new(RefusedEntries::new()));
        Self { find, group: String::new(), refused, data: PhantomData }
    }

    /// Names the Raft group, if several groups run on the same nodes. Serve that group with [`serve_group`](super::serve_group).
    pub fn group(self, name: &str) -> Self {
        Self { group: name.to_owned(), ..self }
    }
}

impl<C: RaftTypeConfig, D> RaftNetworkFactory<C> for RaftTransport<C, D>
where
    D: AsyncRead + AsyncSeek + Unpin + Send + 'static,
{
    type Network = RaftPeer<C, D>;

    async fn new_client(&mut self, target: C::NodeId, node: &C::Node) -> RaftPeer<C, D> {
        RaftPeer {
            names: Names::new(&self.group, &target),
            target,
            node: node.clone(),
            find: Arc::clone(&self.find),
            peer: None,
            max_batch: usize::MAX,
            refused: Arc::clone(&self.refused),
            data: PhantomData,
        }
    }
}

/// Sends openraft's messages to one other node. [`RaftTransport`] creates it.
pub struct RaftPeer<C: RaftTypeConfig, D> {
    target: C::NodeId,
    node: C::Node,
    find: Arc<Find<C>>,
    /// The last peer that was found.
    peer: Option<Peer>,
    names: Names,
    /// The most entries in one call. It halves when a batch is too large, and grows by one with each full batch that succeeds.
    max_batch: usize,
    refused: Arc<Mutex<RefusedEntries<C>>>,
    data: PhantomData<fn(D)>,
}

impl<C: RaftTypeConfig, D> fmt::Debug for RaftPeer<C, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RaftPeer({} at {:?})", self.target, self.peer)
    }
}

impl<C: RaftTypeConfig, D> RaftPeer<C, D> {
    /// Asks the application for the address. If that is unusable, the last one stays.
    async fn look_up(&mut self) -> Result<Peer, Unreachable<C>> {
        // openraft may retry an immediate failure without yielding.
        coop::consume_budget().await;
        match (self.find)(&self.target, &self.node) {
            Ok(peer) => Ok(self.peer.insert(peer).clone()),
            Err(error) => self.peer.clone().ok_or(error),
        }
    }

    async fn rpc<A: DeserializeOwned + 'static>(
        &mut self,
        name: fn(&Names) -> &str,
        request: &impl Serialize,
        own: &C::Vote,
        action: RPCTypes,
        limit: Duration,
    ) -> Result<A, RPCError<C>> {
        let peer = self.look_up().await?;
        let response =
            call(&peer, name(&self.names), request, Oversize::Compress, limit, limit).await;
        response.map_err(|error| self.rpc_error(&error, own, action, limit))
    }

    fn rpc_error(
        &self,
        error: &CallError,
        own: &C::Vote,
        action: RPCTypes,
        timeout: Duration,
    ) -> RPCError<C> {
        match error {
            CallError::DeadlinePassed | CallError::TooMany => {
                let id = own.leader_id().node_id().clone();
                Timeout { action, id, target: self.target.clone(), timeout }.into()
            }
            CallError::ConnectionLost(_) => NetworkError::new(error).into(),
            CallError::NoHandler => Unreachable::new(&NotServed).into(),
            _ => Unreachable::new(error).into(),
        }
    }

    /// A failure of the stream or of the follower is `Unreachable`, after which openraft backs off.
    async fn send_snapshot(
        &mut self,
        vote: C::Vote,
        snapshot: SnapshotOf<C, D>,
    ) -> Result<C::Vote, StreamingError<C>>
    where
        D: AsyncRead + AsyncSeek + Unpin + Send + 'static,
    {
        let Snapshot { meta, snapshot: data } = snapshot;
        let stream = self.look_up().await?.open_stream(&self.names.snapshot).await;
        let stream = stream.map_err(|error| Unreachable::new(&error))?;
        let error =
            match snapshot::send::<Result<C::Vote, String>>(stream, &(vote, &meta), data).await {
                Ok(Ok(vote)) => return Ok(vote),
                Ok(Err(reason)) => Unreachable::new(&CallError::Failed(escape(&reason))),
                Err(TransferError::Stream(error)) => {
                    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                        Some(StreamError::NoHandler) => Unreachable::new(&NotServed),
                        _ => Unreachable::new(&error),
                    }
                }
                Err(TransferError::Storage(error)) => {
                    let subject = ErrorSubject::Snapshot(Some(meta.signature()));
                    return Err(StorageError::from_io_error(subject, ErrorVerb::Read, error).into());
                }
            };
        Err(error.into())
    }
}

/// Calls a node, which has `within` to respond. The call does not wait for the application's calls.
///
/// openraft counts it as failed after `patience`. So this stops waiting for a connection before that, and says why there is
/// none.
fn call<A: DeserializeOwned + 'static>(
    peer: &Peer,
    name: &str,
    request: &impl Serialize,
    oversize: Oversize,
    patience: Duration,
    within: Duration,
) -> Pin<Box<dyn Future<Output = Result<A, CallError>> + Send>> {
    let (peer, call) =
        (peer.clone(), peer.call_or(oversize, name, request).within(within).reserved());
    Box::pin(async move {
        match timeout(patience * 3 / 4, peer.connect()).await {
            Ok(Ok(())) => call.await,
            Ok(Err(_)) => Err(CallError::ShuttingDown),
            Err(_) => Err(CallError::NotConnected(peer.core.status().why_not_connected())),
        }
    })
}

/// Whether fewer entries might succeed. A link may also be too slow for all of them.
fn needs_smaller_batch(error: &CallError) -> bool {
    is_refusal(error) || matches!(error, CallError::DeadlinePassed)
}

#[derive(Debug, thiserror::Error)]
#[error("the local node has shut down")]
struct Ended;

#[derive(Debug, thiserror::Error)]
#[error("the peer does not serve this Raft id and group, or runs another version of openraft")]
struct NotServed;

impl<C: RaftTypeConfig, D> RaftNetworkV2<C> for RaftPeer<C, D>
where
    D: AsyncRead + AsyncSeek + Unpin + Send + 'static,
{
    type SnapshotData = D;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let peer = self.look_up().await?;
        let interval = option.hard_ttl();
        let offered = request.entries.len();
        if offered == 0 {
            let checked = self.refused.lock().check_heartbeat(&self.target, &request);
            checked.map_err(|error| Unreachable::new(&error))?;
        }
        let limit = if offered == 0 { interval } else { ENTRIES_TIMEOUT };
        loop {
            request.entries.truncate(self.max_batch);
            let sent = request.entries.len();
            let oversize = if sent > 1 { Oversize::Refuse } else { Oversize::Compress };
            let name = &self.names.append;
            match call::<AppendResponse<C>>(&peer, name, &request, oversize, interval, limit).await
            {
                // The response names the last entry that was sent, so openraft offers the others again.
                Ok(response) => {
                    if sent > 0 && response.is_ok() {
                        self.refused.lock().on_accepted(&self.target);
                    }
                    self.max_batch += usize::from(response.is_ok() && sent < offered);
                    return Ok(response.map_err(Rejection::into_error));
                }
                Err(error) if sent > 1 && needs_smaller_batch(&error) => self.max_batch = sent / 2,
                Err(error) => {
                    if is_refusal(&error) {
                        self.refused.lock().on_refused(&self.target, &request);
                    }
                    return Err(self.rpc_error(
                        &error,
                        &request.vote,
                        RPCTypes::AppendEntries,
                        limit,
                    ));
                }
            }
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.rpc(|n| &n.vote, &request, &request.vote, RPCTypes::Vote, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<C>,
        option: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        self.rpc(|n| &n.pre_vote, &request, &request.vote, RPCTypes::PreVote, option.hard_ttl())
            .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<C>, RPCError<C>> {
        let own = request.from_leader();
        self.rpc(|n| &n.transfer, &request, own, RPCTypes::TransferLeader, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: C::Vote,
        snapshot: SnapshotOf<C, D>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        tokio::select! {
            vote = self.send_snapshot(vote, snapshot) => vote.map(SnapshotResponse::new),
            closed = cancel => Err(closed.into()),
        }
    }
}
