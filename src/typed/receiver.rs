//! [`ItemReceiver`]: the items that arrive on a stream or subscription.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use serde::de::DeserializeOwned;
use tokio::task::coop;

use super::MethodError;
use super::ending::Ending;
use super::open_stream::OpenStream;
use super::watch::Watch;
use crate::error::{CallError, Limit};
use crate::messaging::rpc::typed_stream::frames::FrameReader;
use crate::node_state::NodeState;
use crate::payload::cbor;
use crate::peer::pipeline::stats::Measured;
use crate::util::yielding::SerdeTurn;
use crate::wire::address::Address;
use crate::wire::items::{Frame, Kind};

/// A copy in bulk is at least so many times faster than serde.
const BULK_SPEEDUP: usize = 8;

/// Makes the errors of one stream. It has no bounds on `E`, because a released type has none.
pub(super) struct Errors<E> {
    pub(super) name: &'static str,
    decode: fn(&[u8]) -> Result<E, String>,
    /// `None` if it had ended.
    node: Option<Arc<NodeState>>,
    peer: Address,
}

impl<E> Clone for Errors<E> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), peer: self.peer.clone(), ..*self }
    }
}

impl<E> Errors<E> {
    pub(super) fn new(name: &'static str, node: Option<Arc<NodeState>>, peer: &Address) -> Self
    where
        E: DeserializeOwned,
    {
        Self { name, decode: cbor::decode, node, peer: peer.clone() }
    }

    pub(super) fn of(&self, ending: impl Into<Ending>) -> MethodError<E> {
        let (error, limit) = match ending.into() {
            Ending::TooMany(limit) => (CallError::TooMany, Some(limit)),
            Ending::Call(CallError::TooMany) => (CallError::TooMany, Some(Limit::PeerStreams)),
            Ending::Call(error) => (error, None),
            Ending::Application(encoded) => match (self.decode)(&encoded) {
                Ok(error) => return MethodError::Application(error),
                Err(error) => (CallError::Decode(error), None),
            },
        };
        MethodError::new(self.name, error, limit, self.node.as_deref(), Some(&self.peer))
    }
}

/// Encoded items. After their end it holds nothing of the connection.
pub(super) struct Inflow {
    open: Option<(FrameReader, Watch)>,
    pub(super) measured: Measured,
    /// Lets a group count the stream as its member's load, and learn how it ends.
    pub(super) load: Option<OpenStream>,
    node: Arc<NodeState>,
}

impl Inflow {
    pub(super) fn new(reader: FrameReader, watch: Watch, node: &Arc<NodeState>) -> Self {
        let (measured, node) = (Measured::default(), Arc::clone(node));
        Self { open: Some((reader, watch)), measured, load: None, node }
    }

    /// The next item, if it is [borrowed](crate::wire::items::Run::inner_item) and needs no [`poll`](Self::poll).
    #[inline]
    fn buffered_item(&mut self) -> Option<&[u8]> {
        let (reader, _) = self
            .open
            .as_mut()
            .filter(|(reader, watch)| !watch.is_expired() && reader.taken.is_none())?;
        reader.count_read();
        reader.run.inner_item()
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Ending>> {
        let Some((reader, watch)) = &mut self.open else { return Poll::Ready(Ok(None)) };
        let end = match ready!(watch.poll(cx, |cx| reader.poll(cx))) {
            Ok(Ok(Some(Frame { kind: Kind::Item, body, .. }))) => {
                self.load.iter_mut().for_each(OpenStream::on_item);
                return Poll::Ready(Ok(Some(body)));
            }
            Ok(Ok(None)) => Ok(None),
            Ok(Ok(Some(frame))) => Err(frame.into()),
            Ok(Err(error)) | Err(error) => Err(Ending::Call(error)),
        };
        self.open = None;
        if let Some(load) = self.load.take() {
            load.end(end.as_ref().err());
        }
        self.measured.end(end.as_ref().map(drop).map_err(Ending::failure));
        Poll::Ready(end)
    }
}

/// The items that the other side of an [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex) sends, as a `Stream`.
///
/// The stream ends without an error only if the sender has finished. If one item cannot be decoded, you get an error for that
/// item, and the stream continues. Any other error ends the stream.
///
/// Dropping the receiver makes the other side's later sends fail.
#[must_use = "dropping it stops the sender"]
pub struct ItemReceiver<T, E = String> {
    pub(super) inflow: Inflow,
    pub(super) errors: Errors<E>,
    turn: SerdeTurn,
    types: PhantomData<fn(T)>,
}

impl<T, E> ItemReceiver<T, E> {
    pub(super) fn new(inflow: Inflow, errors: Errors<E>) -> Self {
        Self { inflow, errors, turn: SerdeTurn::default(), types: PhantomData }
    }

    /// Waits until this node begins to [shut down](crate::ClusterTransport::shutdown). Cancel-safe.
    ///
    /// A shutdown waits for open streams, so end a long-lived stream when this future completes, as the example of
    /// [`Duplex`](crate::Duplex) does. The future does not borrow the receiver.
    pub fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<T, E> {
        self.inflow.node.shutting_down()
    }
}

impl<T: DeserializeOwned, E> ItemReceiver<T, E> {
    /// Waits for the next item, as `StreamExt::next` does. Returns `None` when the stream has ended. Cancel-safe.
    pub async fn recv(&mut self) -> Option<Result<T, MethodError<E>>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl<T: DeserializeOwned, E> Stream for ItemReceiver<T, E> {
    type Item = Result<T, MethodError<E>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        ready!(self.turn.poll_proceed(cx));
        let budget = ready!(coop::poll_proceed(cx));
        let Self { inflow, turn, errors, .. } = &mut *self;
        let mut decode = |item: &[u8]| {
            let mut copied = 0;
            let value = cbor::decode_counting(item, &mut copied);
            turn.add(item.len().saturating_sub(copied) + copied / BULK_SPEEDUP);
            value.map_err(|error| errors.of(CallError::Decode(error)))
        };
        if let Some(item) = inflow.buffered_item() {
            budget.made_progress();
            return Poll::Ready(Some(decode(item)));
        }
        let next = ready!(inflow.poll(cx));
        budget.made_progress();
        let next = next.map_err(|ending| errors.of(ending)).transpose();
        Poll::Ready(next.map(|item| decode(&item?)))
    }
}

impl<T, E> fmt::Debug for ItemReceiver<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ItemReceiver({})", self.errors.name)
    }
}
