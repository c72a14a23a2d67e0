//! [`RaftPeer`]: sends openraft's messages to one other node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::error::{
    Fatal, Infallible, InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError,
    RemoteError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetwork};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{ErrorSubject, ErrorVerb, NodeId, RaftTypeConfig, Snapshot, StorageError, Vote};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};
use tokio::task::coop;
use tokio::time::sleep;

use super::ask::{Asked, Unanswered, ask};
use super::entries::Entries;
use super::{Names, snapshot};
use crate::adapters::raft::needs_smaller_batch;
use crate::error::CallError;
use crate::peer::Peer;
use crate::util::text::escape;

/// How long to leave an unreachable node alone, until openraft has told its heartbeat interval.
const BACKOFF: Duration = Duration::from_millis(50);

/// Sends openraft's messages to one other node. [`RaftTransport`](super::RaftTransport) makes it.
pub struct RaftPeer<C: RaftTypeConfig> {
    target: C::NodeId,
    /// An error if the node's address could never be used.
    peer: Result<Peer, Unreachable>,
    find: Find,
    interval: Interval,
    names: Names,
    entries: Entries<C>,
}

/// Looks up where the node is.
pub(super) type Find = Box<dyn Fn() -> Result<Peer, Unreachable> + Send + Sync>;

/// How often openraft sends heartbeats, which is also how long it waits for an answer. All clients share it, because
/// openraft sends snapshots through clients of their own, which it never tells.
#[derive(Clone)]
pub(super) struct Interval(Arc<AtomicU64>);

impl Default for Interval {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(BACKOFF.as_millis() as u64)))
    }
}

impl Interval {
    fn get(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

/// Why a node has not answered. `E` is the node's own error.
type Failed<C, E = Infallible> = RPCError<
    <C as RaftTypeConfig>::NodeId,
    <C as RaftTypeConfig>::Node,
    RaftError<<C as RaftTypeConfig>::NodeId, E>,
>;

impl<C: RaftTypeConfig> fmt::Debug for RaftPeer<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RaftPeer({} at {:?})", self.target, self.peer)
    }
}

impl<C: RaftTypeConfig> RaftPeer<C> {
    pub(super) fn new(target: C::NodeId, find: Find, interval: Interval, names: Names) -> Self {
        let peer = find();
        if let Err(error) = &peer {
            let error = escape(&error.to_string());
            tracing::warn!(%target, %error, "this Raft node cannot be reached");
        }
        Self { target, peer, find, interval, names, entries: Entries::default() }
    }

    /// Asks the application each time where the node is, because it may have moved.
    fn look_up(&mut self) {
        let Ok(found) = (self.find)() else { return };
        if self.peer.as_ref().ok() != Some(&found) {
            self.entries = Entries::default();
        }
        self.peer = Ok(found);
    }

    /// openraft sends a follower no heartbeat while a snapshot is in flight. Without any, the follower would take its
    /// leader for dead. Returns the vote of a later leader, if the follower knows one.
    async fn send_heartbeats(&self, vote: &Vote<C::NodeId>) -> Vote<C::NodeId> {
        let heartbeat = AppendEntriesRequest::<C> {
            vote: vote.clone(),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        loop {
            let interval = self.interval.get();
            let asked: Asked<C::NodeId, _> =
                ask(&self.peer, &self.names.append, &heartbeat, interval, interval).await;
            if let Ok(Ok(AppendEntriesResponse::HigherVote(later))) = asked {
                return later;
            }
            sleep(interval).await;
        }
    }

    /// Turns an answer into what openraft expects.
    #[allow(clippy::result_large_err, reason = "the type is openraft's")]
    fn result<A>(
        &self,
        asked: Asked<C::NodeId, A>,
        own: &Vote<C::NodeId>,
        action: RPCTypes,
        limit: Duration,
    ) -> Result<A, Failed<C>> {
        match asked {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(RaftError::Fatal(error))) => {
                Err(RemoteError::new(self.target.clone(), RaftError::Fatal(escaped(error))).into())
            }
            Ok(Err(error)) => Err(RemoteError::new(self.target.clone(), error).into()),
            Err(Unanswered::Address(error)) => Err(error.into()),
            Err(Unanswered::Call(CallError::DeadlinePassed | CallError::TooMany)) => {
                let id = own.leader_id().voted_for().unwrap_or_else(|| self.target.clone());
                Err(Timeout { action, id, target: self.target.clone(), timeout: limit }.into())
            }
            Err(Unanswered::Call(error @ CallError::ConnectionLost(_))) => {
                Err(NetworkError::new(&error).into())
            }
            Err(Unanswered::Call(error)) => Err(Unreachable::new(&error).into()),
        }
    }
}

impl<C: RaftTypeConfig> RaftNetwork<C> for RaftPeer<C>
where
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<C::NodeId>, Failed<C>> {
        coop::consume_budget().await;
        self.look_up();
        let interval = option.hard_ttl();
        self.interval.0.store(interval.as_millis() as u64, Ordering::Relaxed);
        let entries = request.entries.len() as u64;
        let asked = if entries == 0 {
            ask(&self.peer, &self.names.append, &request, interval, interval).await
        } else {
            self.entries.send(&self.peer, &self.names.append, &request, interval).await
        };
        if let Err(Unanswered::Call(error)) = &asked
            && needs_smaller_batch(error)
            && entries > 1
        {
            return Err(PayloadTooLarge::new_entries_hint(entries / 2).into());
        }
        self.result(asked, &request.vote, RPCTypes::AppendEntries, interval)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C::NodeId>,
        option: RPCOption,
    ) -> Result<VoteResponse<C::NodeId>, Failed<C>> {
        coop::consume_budget().await;
        self.look_up();
        let limit = option.hard_ttl();
        let asked = ask(&self.peer, &self.names.vote, &request, limit, limit).await;
        self.result(asked, &request.vote, RPCTypes::Vote, limit)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<C::NodeId>,
        snapshot: Snapshot<C>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C::NodeId>, StreamingError<C, Fatal<C::NodeId>>> {
        coop::consume_budget().await;
        self.look_up();
        let peer = self.peer.as_ref().map_err(Clone::clone)?;
        let answer = tokio::select! {
            answer = snapshot::send(peer, &self.names.snapshot, &vote, snapshot) => answer?,
            closed = cancel => return Err(closed.into()),
            // The follower would refuse the snapshot at its end.
            later = self.send_heartbeats(&vote) => return Ok(SnapshotResponse::new(later)),
        };
        let vote = answer.map_err(|error| RemoteError::new(self.target.clone(), escaped(error)))?;
        Ok(SnapshotResponse::new(vote))
    }

    /// openraft calls this only from its own `full_snapshot`, which is replaced above.
    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<C>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<C::NodeId>, Failed<C, InstallSnapshotError>> {
        coop::consume_budget().await;
        Err(Unreachable::new(&CallError::Unsupported).into())
    }

    /// One heartbeat interval: a longer pause might last until the node has come back and misses its leader.
    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.interval.get()))
    }
}

/// openraft logs a peer's storage error as it is. Its fields are private, so one whose text needs escaping is wrapped
/// in a new one.
fn escaped<N: NodeId>(error: Fatal<N>) -> Fatal<N> {
    let raw = error.to_string();
    let text = escape(&raw);
    if text == raw {
        return error;
    }
    StorageError::from_io_error(ErrorSubject::Store, ErrorVerb::Write, std::io::Error::other(text))
        .into()
}
