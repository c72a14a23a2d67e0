//! Typed streams: an [`Upload`] or a [`Duplex`] has a byte stream of its own, with the frames of a feed.

mod duplex;
mod sender;
mod upload;

use std::future::poll_fn;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::opening::{Opened, Opening, Shape};
use super::receiver::{Errors, Inflow, Source};
use super::watch::Watch;
use super::{ItemReceiver, serving};
use crate::address::Address;
use crate::cbor;
use crate::context::CallContext;
use crate::error::{CallError, HandlerExists, HandlerId};
use crate::link::{BidiError, Ends};
use crate::peer::Peer;
use crate::peer::limits::DEFAULT_TIMEOUT;
use crate::request::intercept::{Failure, RequestKind};
use crate::request::nesting;
use crate::rpc::call::unsendable;
use crate::rpc::frame::{Frame, Kind};
use crate::rpc::stream::ByteStream;
use crate::rpc::stream::handler::StreamHandler;
use crate::rpc::typed_stream::frames::{FrameReader, FrameWriter};
use crate::transport::{ClusterTransport, WeakTransport};
use crate::wire::bidi::Tier;
pub use duplex::Duplex;
pub use sender::ItemSender;
pub(super) use sender::Outflow;
pub use upload::{Upload, Uploading};

/// The name of the byte stream for a declaration's name.
pub(super) fn path(name: &str) -> String {
    format!("cluster-quic/streams/{name}")
}

fn opening<O, E: DeserializeOwned>(
    name: &'static str,
    to: (WeakTransport, &Address),
    request: &impl Serialize,
    wrap: fn(Opened, Errors<E>) -> O,
) -> Opening<O, E> {
    let mut encoded = bytes::BytesMut::new();
    let request = cbor::encode(request, &mut encoded).map(|()| encoded.freeze());
    Opening::new(Errors::new(name), Shape::Stream, to, request.map_err(unsendable), wrap)
}

pub(super) async fn open(
    peer: &Peer,
    name: &str,
    context: CallContext,
    by: Instant,
) -> Result<(FrameReader, FrameWriter), CallError> {
    // A node that drains refuses new streams from itself too, unless a handler opens them.
    let drains = peer.0.node.parent.as_ref().is_some_and(|own| !own.is_running());
    if drains && nesting::enter() == Some(Tier::OUTERMOST) {
        return Err(CallError::ShuttingDown);
    }
    let (reader, writer) = peer.open_with(&path(name), context, by).await?.into_split();
    Ok((FrameReader::new(reader), FrameWriter::new(writer)))
}

/// When a handler is cancelled whose caller has sent everything and no longer listens.
#[derive(Clone, Copy, PartialEq)]
enum Cancel {
    AtOnce,
    AfterReading,
}

/// Sets a handler, whose future returns the last frame.
fn serve<Q, T, E, F, A>(
    node: &ClusterTransport,
    name: &'static str,
    cancel: Cancel,
    handler: F,
) -> Result<(), HandlerExists>
where
    Q: DeserializeOwned + Send + 'static,
    T: 'static,
    E: DeserializeOwned + 'static,
    F: Fn(Peer, Q, ItemReceiver<T, E>, Outflow) -> A + Send + Sync + 'static,
    A: Future<Output = Last> + Send + 'static,
{
    let (handler, own) = (Arc::new(handler), Arc::clone(node.node()));
    let serve = move |stream: ByteStream| {
        let (handler, drained) = (Arc::clone(&handler), own.subscriptions.hold());
        async move {
            serve_one(stream, name, cancel, &*handler).await;
            drop(drained);
        }
    };
    node.start_loopback();
    let id = |_| HandlerId::TypedStream(name);
    node.handlers().streams.set(&path(name), id, StreamHandler::new(serve).carrier())
}

/// What ends a handler's items, and how it has fared.
struct Last(Bytes, Result<(), Failure>);

impl Last {
    fn of<R: Serialize>(result: Result<Option<R>, impl Serialize>) -> Self {
        let (frame, outcome) = match result {
            Ok(None) => (Ok(Bytes::new()), Ok(())),
            Ok(Some(response)) => (Frame::encode_value(Kind::Item, &response), Ok(())),
            Err(error) => (Frame::encode_value(Kind::Error, &error), Err(Failure::APPLICATION)),
        };
        match frame {
            Ok(frame) => Self(frame, outcome),
            Err(error) => Self::text(
                Kind::Failed,
                &format!("cannot encode the response: {error}"),
                Failure::FAILED,
            ),
        }
    }

    fn text(kind: Kind, text: &str, failure: Failure) -> Self {
        Self(Frame::encode(kind, text.as_bytes()), Err(failure))
    }
}

async fn serve_one<Q, T, E, A>(
    stream: ByteStream,
    name: &'static str,
    cancel: Cancel,
    handler: &impl Fn(Peer, Q, ItemReceiver<T, E>, Outflow) -> A,
) where
    Q: DeserializeOwned,
    E: DeserializeOwned,
    A: Future<Output = Last>,
{
    let (from, is_own) = (stream.peer().clone(), stream.name() == path(name));
    let (reader, writer) = stream.into_split();
    let (ends, (open, reading)) = (reader.ends(), oneshot::channel());
    let (mut reader, writer) = (FrameReader::new(reader), &FrameWriter::new(writer));
    reader.open = Some(open);
    let response = &OnceLock::new();
    let handle = |from| async move {
        let request = match poll_fn(|cx| reader.poll(cx)).await {
            Ok(Some(Frame { kind: Kind::Subscribe, body, .. })) => cbor::decode(&body),
            _ => return Err(Failure::CANCELLED),
        };
        let Last(last, outcome) = match request {
            Ok(request) => {
                writer
                    .send(Frame::encode(Kind::Accepted, &[]))
                    .await
                    .map_err(|e| Failure::from(&e))?;
                let inflow = Inflow::new(Source::Stream(reader), Watch::default());
                let outflow = Outflow::new(writer.clone(), Watch::default());
                handler(from, request, ItemReceiver::new(inflow, Errors::new(name)), outflow).await
            }
            Err(error) => Last::text(Kind::Undecodable, &error, Failure::UNDECODABLE),
        };
        let _ = response.set(last);
        outcome
    };
    let served = async {
        let refusal = match is_own {
            true => serving::serve((RequestKind::TypedStream, name), from, handle).await,
            // The stream is for another declaration below this one.
            false => Some((Kind::NoHandler, String::new())),
        };
        let refusal = refusal.map(|(kind, text)| Frame::encode(kind, text.as_bytes()));
        if let Some(last) = refusal.or_else(|| response.get().cloned()) {
            // This fails if the handler has sent an error itself, or the caller has left.
            let _ = writer.finish(last).await;
        }
    };
    let cancelled = async {
        match ends.await {
            Ends { sending: Ok(()), .. } => {}
            Ends { sending: Err(BidiError::Reset(_)), receiving: Ok(()) }
                if cancel == Cancel::AfterReading =>
            {
                let _ = reading.await;
            }
            _ => return,
        }
        // The handler has all that it will get, and may still have to store it.
        sleep(DEFAULT_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = served => {}
        () = cancelled => {}
    }
}
