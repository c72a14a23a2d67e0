//! Opens one subscription, and keeps it open.

use std::future::pending;
use std::sync::Arc;

use futures_util::FutureExt;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout_at;

use crate::error::CallError;
use crate::messaging::rpc::feed::{demand, taken};
use crate::messaging::rpc::typed_stream::Request;
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::node_state::OpenSubscription;
use crate::peer::pipeline::nesting;
use crate::wire::bidi::Tier;

/// Sends `request`. Dropping the result cancels the subscription.
///
/// A task opens the subscription, and later ends it for a shutdown, whether the application polls it or not.
pub(crate) async fn subscribe(
    request: Request,
    is_finite: bool,
    is_counted: bool,
) -> Result<FrameReader, CallError> {
    let node = request.peer.core.node.public();
    // A shutdown waits for running handlers, and so for the finite feeds that they read.
    let is_drained = is_finite && nesting::enter() != Some(Tier::OUTERMOST);
    if !node.is_running() && !is_drained {
        return Err(CallError::ShuttingDown);
    }
    let (mut opened, opening) = oneshot::channel();
    node.runtime.clone().spawn(async move {
        let node = Arc::clone(&request.peer.core.node);
        let sent = tokio::select! {
            biased;
            () = opened.closed() => return,
            sent = send(request).boxed() => sent,
            () = node.shutting_down(), if !is_drained => Err(CallError::ShuttingDown),
        };
        let (mut reader, writer) = match sent {
            Ok((reader, writer)) => (reader.of_subscription(&node), writer),
            Err(error) => return drop(opened.send(Err(error))),
        };
        let (reading, dropped) = oneshot::channel();
        let pauses = Arc::new(Semaphore::new(0));
        (reader.open, reader.pauses) = (Some(reading), Some(Arc::clone(&pauses)));
        reader.taken = is_counted.then(Arc::default);
        let counted = reader.taken.clone().map(|taken| (taken, node.public().subscriptions.hold()));
        let (Ok(()), Some(monitor)) = (opened.send(Ok(reader)), &writer.monitor) else { return };
        // The server counts a subscription to its own node, and ends it after its last items.
        let open = node.parent.is_none().then(|| OpenSubscription::new(&node, is_finite));
        let interrupted = async {
            if is_finite || open.is_none() {
                pending::<()>().await;
            }
            node.shutting_down().await;
        };
        tokio::select! {
            biased;
            _ = dropped => {}
            _ = Arc::clone(monitor).ends() => return,
            () = demand::respond(&pauses, &writer) => {}
            () = interrupted => open.into_iter().for_each(OpenSubscription::interrupt),
        }
        if let Some((count, _delays_shutdown)) = counted {
            taken::report(&count, &writer).boxed().await;
        }
    });
    opening.await.unwrap_or(Err(CallError::ShuttingDown))
}

async fn send(request: Request) -> Result<(FrameReader, FrameWriter), CallError> {
    let (peer, send_by) = (request.peer.clone(), request.send_by);
    timeout_at(send_by, request.send()).await.unwrap_or_else(|_| match peer.is_connected() {
        true => Err(CallError::TooMany),
        false => Err(CallError::NotConnected(peer.core.status().why_not_connected())),
    })
}
