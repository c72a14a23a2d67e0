//! The handlers on the receiving node.

use std::cmp::Ordering;
use std::io;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::vote::RaftVote;
use openraft::{Raft, RaftTypeConfig, Snapshot};
use tokio::io::{AsyncSeek, AsyncSeekExt, AsyncWrite};

use super::Names;
use super::rejection::Rejection;
use super::snapshot::{Latest, TransferError, read_data, read_head, respond};
use crate::error::{HandlerExists, HandlerId};
use crate::messaging::rpc::call::handler::CallHandler;
use crate::messaging::rpc::stream::ByteStream;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::transport::ClusterTransport;

/// Lets `raft` respond to the other nodes. Call it once, right after [`Raft::new`].
///
/// `new_snapshot` creates an empty buffer or file for each incoming snapshot. The adapter writes the whole snapshot into it, seeks
/// back to the start, and then passes it to the state machine. If the transfer fails, the adapter drops the buffer or file.
///
/// The transport keeps `raft` alive until [`stop_serving`]. Shut down `raft` before the transport.
///
/// # Errors
/// [`HandlerExists`]: the transport already serves a `Raft` with this id. If a node has several groups, use [`serve_group`].
pub fn serve<C, S, F>(
    transport: &ClusterTransport,
    raft: &Raft<C, S>,
    new_snapshot: impl Fn() -> F + Send + Sync + 'static,
) -> Result<(), HandlerExists>
where
    C: RaftTypeConfig,
    S: RaftStateMachine<C, SnapshotData: AsyncWrite + AsyncSeek + Unpin>,
    F: Future<Output = io::Result<S::SnapshotData>> + Send + 'static,
{
    serve_group(transport, "", raft, new_snapshot)
}

/// Like [`serve`], for one of several Raft [groups](super::RaftTransport::group) on the same nodes.
///
/// # Errors
/// [`HandlerExists`]: the transport serves a `Raft` of this group with this id already.
pub fn serve_group<C, S, F>(
    transport: &ClusterTransport,
    group: &str,
    raft: &Raft<C, S>,
    new_snapshot: impl Fn() -> F + Send + Sync + 'static,
) -> Result<(), HandlerExists>
where
    C: RaftTypeConfig,
    S: RaftStateMachine<C, SnapshotData: AsyncWrite + AsyncSeek + Unpin>,
    F: Future<Output = io::Result<S::SnapshotData>> + Send + 'static,
{
    let names = Names::new(group, raft.node_id());
    macro_rules! forward {
        ($name:ident, $method:ident $(, $convert:expr)?) => {{
            let raft = raft.clone();
            let handler = CallHandler::from_fallible(move |_from, request| {
                let raft = raft.clone();
                async move { raft.$method(request).await$(.map($convert))? }
            });
            serve_call(transport, &names.$name, handler)
        }};
    }
    forward!(append, append_entries, |result| result.map_err(Rejection::new))?;
    forward!(vote, vote)?;
    forward!(pre_vote, pre_vote)?;
    forward!(transfer, handle_transfer_leader)?;
    let shared = Arc::new((raft.clone(), Latest::default(), new_snapshot));
    transport.on_stream(&names.snapshot, move |mut stream| {
        let shared = Arc::clone(&shared);
        async move {
            let (raft, latest, new_snapshot) = &*shared;
            let vote = install(raft, latest, async { new_snapshot().await }, &mut stream).await;
            respond(stream, &vote.map_err(|error| error.to_string())).await
        }
    })
}

/// Removes the handlers that [`serve`] or [`serve_group`] has set, so that another `Raft` can replace this one. To undo [`serve`],
/// pass an empty `group`.
pub fn stop_serving<C: RaftTypeConfig, S: RaftStateMachine<C>>(
    transport: &ClusterTransport,
    group: &str,
    raft: &Raft<C, S>,
) {
    let Names { append, vote, pre_vote, transfer, snapshot } = Names::new(group, raft.node_id());
    for name in &[append, vote, pre_vote, transfer] {
        transport.remove_handler(HandlerId::Call(name));
    }
    transport.remove_handler(HandlerId::ByteStream(&snapshot));
}

/// Sets the handler of one of Raft's calls. It only passes messages to Raft's own task, so busy handlers of the application do not
/// delay it under `Runtime::Isolated`.
fn serve_call(
    transport: &ClusterTransport,
    name: &str,
    handler: CallHandler,
) -> Result<(), HandlerExists> {
    let entry = Entry::new(RequestKind::Call, Some(name), handler);
    transport.handlers().calls.insert(name, Entry { runs_on_transport: true, ..entry })
}

/// Installs the stream's snapshot, unless this node knows a later leader. Returns this node's vote.
async fn install<C, S>(
    raft: &Raft<C, S>,
    latest: &Latest,
    new_snapshot: impl Future<Output = io::Result<S::SnapshotData>>,
    stream: &mut ByteStream,
) -> io::Result<C::Vote>
where
    C: RaftTypeConfig,
    S: RaftStateMachine<C, SnapshotData: AsyncWrite + AsyncSeek + Unpin>,
{
    let (vote, meta): (C::Vote, SnapshotMetaOf<C>) = read_head(stream).await?;
    let own =
        raft.with_raft_state(|state| state.vote_ref().clone()).await.map_err(io::Error::other)?;
    if RaftVote::partial_cmp(&vote, &own) == Some(Ordering::Less) {
        return Ok(own);
    }
    let installing = async {
        let mut snapshot = new_snapshot.await?;
        let read = read_data(stream, &mut snapshot).await;
        read.map_err(|(TransferError::Storage(error) | TransferError::Stream(error))| error)?;
        snapshot.rewind().await?;
        let response = raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await;
        Ok(response.map_err(io::Error::other)?.vote)
    };
    latest.run(installing).await
}
