//! Sends a snapshot as a stream, and receives it.

use std::io;

use openraft::error::{Fatal, StreamingError, Unreachable};
use openraft::{
    ErrorSubject, ErrorVerb, Raft, RaftTypeConfig, Snapshot, SnapshotMeta, StorageError, Vote,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite};

use crate::adapters::raft::snapshot::{self, Latest, TransferError};
use crate::messaging::rpc::stream::ByteStream;
use crate::peer::Peer;

/// What the follower must know before the snapshot.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct Head<C: RaftTypeConfig> {
    vote: Vote<C::NodeId>,
    meta: SnapshotMeta<C::NodeId, C::Node>,
}

impl<C: RaftTypeConfig> Head<C> {
    fn storage_error(&self, verb: ErrorVerb, error: io::Error) -> StorageError<C::NodeId> {
        StorageError::from_io_error(
            ErrorSubject::Snapshot(Some(self.meta.signature())),
            verb,
            error,
        )
    }
}

type Response<C> =
    Result<Vote<<C as RaftTypeConfig>::NodeId>, Fatal<<C as RaftTypeConfig>::NodeId>>;

/// Sends a snapshot, and waits until the follower has installed it.
pub(super) async fn send<C: RaftTypeConfig>(
    peer: &Peer,
    name: &str,
    vote: &Vote<C::NodeId>,
    snapshot: Snapshot<C>,
) -> Result<Response<C>, StreamingError<C, Fatal<C::NodeId>>>
where
    C::SnapshotData: AsyncRead + AsyncSeek + Unpin,
{
    let stream = peer.open_stream(name).await.map_err(|error| Unreachable::new(&error))?;
    let head = Head::<C> { vote: vote.clone(), meta: snapshot.meta };
    snapshot::send(stream, &head, snapshot.snapshot).await.map_err(|error| match error {
        TransferError::Storage(error) => head.storage_error(ErrorVerb::Read, error).into(),
        // openraft tries again at once after other errors.
        TransferError::Stream(error) => Unreachable::new(&error).into(),
    })
}

/// Receives snapshots.
pub(super) struct Receiver<C: RaftTypeConfig> {
    raft: Raft<C>,
    latest: Latest,
}

impl<C: RaftTypeConfig> Receiver<C>
where
    C::SnapshotData: AsyncRead + AsyncWrite + AsyncSeek + Unpin,
{
    pub(super) fn new(raft: Raft<C>) -> Self {
        Self { raft, latest: Latest::default() }
    }

    pub(super) async fn receive(&self, mut stream: ByteStream) -> io::Result<()> {
        let head: Head<C> = snapshot::read_head(&mut stream).await?;
        let response: Response<C> =
            match self.raft.with_raft_state(|state| state.vote_ref().clone()).await {
                Ok(own) if head.vote < own => Ok(own),
                Ok(_) => self.latest.run(self.install(head, &mut stream)).await?,
                Err(error) => Err(error),
            };
        snapshot::respond(stream, &response).await
    }

    async fn install(&self, head: Head<C>, stream: &mut ByteStream) -> io::Result<Response<C>> {
        let mut data = match self.raft.begin_receiving_snapshot().await {
            Ok(data) => data,
            Err(error) => return Ok(Err(error.into_fatal().unwrap_or(Fatal::Stopped))),
        };
        match snapshot::read_data(stream, &mut data).await {
            Ok(()) => {
                let snapshot = Snapshot { meta: head.meta, snapshot: data };
                let installed = self.raft.install_full_snapshot(head.vote, snapshot).await;
                Ok(installed.map(|response| response.vote))
            }
            Err(TransferError::Storage(error)) => {
                Ok(Err(head.storage_error(ErrorVerb::Write, error).into()))
            }
            Err(TransferError::Stream(error)) => Err(error),
        }
    }
}
