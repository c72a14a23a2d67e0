//! Asks a node over a call.

use std::pin::Pin;
use std::time::Duration;

use openraft::NodeId;
use openraft::error::{RaftError, Unreachable};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::adapters::raft::call;
use crate::error::CallError;
use crate::peer::Peer;

/// A node's answer or its own error, or why there is neither.
pub(super) type Asked<N, A> = Result<Result<A, RaftError<N>>, Unanswered>;

/// Waits for an answer.
pub(super) type Asking<N, A> = Pin<Box<dyn Future<Output = Asked<N, A>> + Send>>;

/// Why there is no answer.
pub(super) enum Unanswered {
    /// The node's address cannot be used.
    Address(Unreachable),
    Call(CallError),
}

/// Makes a [`call`], if the node has a usable address.
pub(super) fn ask<N: NodeId, A: DeserializeOwned + 'static>(
    peer: &Result<Peer, Unreachable>,
    name: &str,
    request: &impl Serialize,
    patience: Duration,
    within: Duration,
) -> Asking<N, A> {
    let peer = peer.as_ref().map_err(Clone::clone);
    let response = peer.map(|peer| call(peer, name, request, patience, within));
    Box::pin(async move { response.map_err(Unanswered::Address)?.await.map_err(Unanswered::Call) })
}
