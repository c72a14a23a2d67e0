//! Receives a response that has a stream of its own, whether its call came alone or in a batch.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::backend::{BidiError, ReceiveHalf};
use crate::error::AssociationError;
use crate::messaging::rpc::messages::{read_exact, receive_message};
use crate::node_state::memory::Class;
use crate::peer::PeerCore;
use crate::peer::caller_link::DynCallerLink;
use crate::wire::bidi::announced;
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::frame::PREFIX;

/// How long a peer that resets calls may take to close the connection as well. It does both when it ends.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

pub(super) async fn receive_response(
    arriving: &mut dyn ReceiveHalf,
    peer: &PeerCore,
) -> Result<Bytes, BidiError> {
    let prefix = read_prefix(arriving).await?;
    receive_after(prefix, arriving, peer).await
}

pub(super) async fn read_prefix(arriving: &mut dyn ReceiveHalf) -> Result<[u8; PREFIX], BidiError> {
    let mut prefix = [0; PREFIX];
    read_exact(arriving, &mut prefix[..]).await?;
    Ok(prefix)
}

/// Receives the response that begins with `prefix`.
pub(super) async fn receive_after(
    prefix: [u8; PREFIX],
    arriving: &mut dyn ReceiveHalf,
    peer: &PeerCore,
) -> Result<Bytes, BidiError> {
    let len = announced(prefix).ok_or(BidiError::Reset(0))?;
    let _memory = match len as u64 {
        ..=INITIAL_WINDOW => None,
        _ => Some(peer.memory.arriving.reserve(Class::Arriving, len).await),
    };
    receive_message(arriving, &[], len, &peer.node.buffers).await
}

/// Why a stream has ended before its response.
pub(super) async fn explain(error: BidiError, link: &dyn DynCallerLink) -> AssociationError {
    if let BidiError::Link(reason) = error {
        return reason;
    }
    let closed = Box::pin(timeout(CLOSE_GRACE, link.closed())).await;
    closed.unwrap_or_else(|_| AssociationError::Protocol("the peer reset a call".into()))
}
