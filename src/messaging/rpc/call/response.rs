//! Sends and receives a response that has a stream of its own, whether its call came alone or in a batch.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::admission::held::Held;
use crate::admission::response::claiming_turn;
use crate::backend::{BidiError, ReceiveHalf, SendHalf};
use crate::error::AssociationError;
use crate::messaging::rpc::messages::{keeping, parts_of, read_exact, receive_message, write_all};
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::peer::caller_link::DynCallerLink;
use crate::util::tasks::until;
use crate::wire::bidi::announced;
use crate::wire::frame::{CHUNK, PREFIX};

/// A large response is written in at least so many pieces, whose acknowledgements show its progress.
pub(crate) const MIN_PIECES: usize = 8;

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
    let _memory = peer.memory.admit_response(len).await;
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

/// Subtracts its bytes from a count when the transport drops it, which is when the peer has them.
struct Unacknowledged(Arc<AtomicUsize>, usize);

impl Drop for Unacknowledged {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

/// Sends a response on a stream of its own, and waits until the caller has it.
pub(crate) async fn send_response(
    out: &mut impl SendHalf,
    mut response: Held,
    deadline: Option<Instant>,
    node: &NodeState,
) -> Result<(), BidiError> {
    let transfer = response.transfer.take();
    let parts = parts_of(response, node);
    let Some(transfer) = transfer else {
        return send(out, parts, deadline).await;
    };
    let missing = Arc::new(AtomicUsize::new(transfer.len));
    let piece_len = CHUNK.min(transfer.len.div_ceil(MIN_PIECES));
    let pieces = parts.flat_map(|part| {
        (0..part.len())
            .step_by(piece_len)
            .map(move |at| part.slice(at..part.len().min(at + piece_len)))
    });
    let pieces = pieces.map(|piece| {
        let count = Unacknowledged(Arc::clone(&missing), piece.len());
        keeping(piece, count)
    });
    Box::pin(
        transfer
            .watch(|| missing.load(Relaxed), claiming_turn(&transfer, send(out, pieces, deadline))),
    )
    .await
}

async fn send(
    out: &mut impl SendHalf,
    parts: impl Iterator<Item = Bytes>,
    deadline: Option<Instant>,
) -> Result<(), BidiError> {
    let writing = async {
        for part in parts {
            write_all(out, part).await?;
        }
        Ok(())
    };
    // A caller that neither reads nor cancels must not keep the response's capacity.
    until(deadline, pin!(writing)).await.unwrap_or(Ok(()))?;
    out.finish();
    poll_fn(|cx| out.poll_done(cx)).await
}
