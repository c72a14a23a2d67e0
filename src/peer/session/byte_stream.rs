//! Opens byte streams over one connection, and passes those that the peer opens to their handlers.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tracing::Instrument;

use super::Shared;
use super::two_way::receive;
use crate::error::StreamError;
use crate::link::{Link, ReceiveHalf, SendHalf};
use crate::peer::Peer;
use crate::peer::byte_stream::{ByteStream, Halves};
use crate::peer::inbound::Fault;
use crate::wire::two_way::{MAX_OPENING, NO_HANDLER, SHUTTING_DOWN, TOO_MANY, read_opening};

/// Opens a stream that begins with `opening`.
pub(super) async fn open<L: Link>(link: &L, mut opening: Bytes) -> Result<Halves, StreamError> {
    let opened = link.open_two_way().await;
    let (mut out, arriving) = opened.map_err(StreamError::ConnectionLost)?;
    out.yield_to_calls();
    while !opening.is_empty() {
        // If this fails, the caller learns why from the stream itself.
        if poll_fn(|cx| out.poll_write(cx, &mut opening)).await.is_err() {
            break;
        }
    }
    Ok((Box::new(out), Box::new(arriving)))
}

/// Passes a stream to its handler. The first message of the stream has `len` more bytes.
pub(super) async fn accept<L: Link>(
    shared: &Shared<L>,
    mut out: L::SendHalf,
    mut arriving: L::ReceiveHalf,
    len: usize,
) {
    out.yield_to_calls();
    if len > MAX_OPENING {
        return;
    }
    let Ok(fields) = receive(&mut arriving, len).await else { return };
    let Some(name) = read_opening(&fields) else { return };
    let handler = match shared.handlers.streams.get_for_path(&name) {
        _ if !shared.peer.node.is_running() => Err(SHUTTING_DOWN),
        None => Err(NO_HANDLER),
        Some(handler) => Ok(handler),
    };
    let handler = match handler {
        Ok(handler) => handler,
        Err(refusal) => {
            out.reset(refusal);
            arriving.stop(refusal);
            return;
        }
    };
    let Some(place) = shared.peer.calls().accepted.try_place() else {
        out.reset(TOO_MANY);
        arriving.stop(TOO_MANY);
        return;
    };
    let peer = Peer::new(Arc::clone(&shared.peer));
    let halves: Halves = (Box::new(out), Box::new(arriving));
    // Closes when the stream is dropped.
    let (open, mut dropped) = mpsc::channel::<()>(1);
    let kept = Arc::new((open, shared.users.subscribe()));
    let stream = ByteStream::new(halves, name.as_str().into(), &peer, kept);
    // In a task of its own, because it may still read what has arrived after the connection has ended.
    let link = shared.link.clone();
    let handling = async move {
        let mut handling = pin!(async {
            if let Some(error) = handler.handle(stream).await {
                peer.0.report(Fault::Stream { name, error });
            }
            // The handler may have passed the stream on.
            dropped.recv().await;
        });
        tokio::select! {
            biased;
            () = peer.0.inbound.over() => return,
            () = &mut handling => return,
            _ = link.closed() => {}
        }
        // The next connection needs the place. Handlers of ended connections have places of their own, because a
        // peer may connect again and again.
        let left = peer.0.calls().left.try_place();
        drop(place);
        let Some(_left) = left else { return };
        tokio::select! {
            biased;
            () = peer.0.inbound.over() => {}
            () = handling => {}
        }
    };
    tokio::spawn(handling.in_current_span());
}
