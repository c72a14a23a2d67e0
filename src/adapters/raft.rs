//! What the adapters for openraft 0.9 and 0.10 share: names, calls and the snapshot stream.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::error::{CallError, HandlerExists};
use crate::messaging::rpc::call::handler::CallHandler;
use crate::peer::Peer;
use crate::peer::pipeline::table::{Entry, RequestKind};
use crate::transport::ClusterTransport;

pub(crate) mod snapshot;

/// The prefix of openraft 0.9's names.
pub(crate) const PROTOCOL_0_9: &str = "raft";

/// How long entries may take.
pub(crate) const ENTRIES_TIMEOUT: Duration = Duration::from_secs(60);

/// Names a Raft node's call or stream. `group` is empty if there is only one.
///
/// The name contains the node's id: if another node has taken over its address, that one must not vote for it.
pub(crate) fn name(protocol: &str, group: &str, id: &impl fmt::Display, rpc: &str) -> String {
    match group {
        "" => format!("{protocol}/{id}/{rpc}"),
        group => format!("{protocol}/{group}/{id}/{rpc}"),
    }
}

/// Sets the handler of one of Raft's calls. It only passes messages to Raft's own task, so busy handlers of the application do not
/// delay it under `Runtime::Isolated`.
pub(crate) fn serve(
    transport: &ClusterTransport,
    name: &str,
    handler: CallHandler,
) -> Result<(), HandlerExists> {
    let entry = Entry::new(RequestKind::Call, Some(name), handler);
    transport.handlers().calls.insert(name, Entry { runs_on_transport: true, ..entry })
}

#[derive(Debug, thiserror::Error)]
#[error("the local node has shut down")]
pub(crate) struct Ended;

/// Calls a node, which has `within` to respond. The call does not wait for the application's calls.
///
/// openraft may cancel it after `patience`. So this stops waiting for a connection before that, and says why there is
/// none.
pub(crate) fn call<A: DeserializeOwned + 'static>(
    peer: &Peer,
    name: &str,
    request: &impl Serialize,
    patience: Duration,
    within: Duration,
) -> Pin<Box<dyn Future<Output = Result<A, CallError>> + Send>> {
    let (peer, call) = (peer.clone(), peer.call(name, request).within(within).reserved());
    Box::pin(async move {
        match timeout(patience * 3 / 4, peer.connect()).await {
            Ok(Ok(())) => call.await,
            Ok(Err(_)) => Err(CallError::ShuttingDown),
            Err(_) => Err(CallError::NotConnected(peer.0.status().why_not_connected())),
        }
    })
}

/// Whether fewer entries might succeed. A node also refuses what takes too much memory when decoded, and a link may
/// be too slow.
pub(crate) fn needs_smaller_batch(error: &CallError) -> bool {
    matches!(
        error,
        CallError::TooLarge { .. } | CallError::QuestionRefused(_) | CallError::DeadlinePassed
    )
}
