//! [`ItemSender`]: sends the items of a typed stream.

use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::error::CallError;
use crate::rpc::frame::{Frame, Kind};
use crate::rpc::typed_stream::frames::FrameWriter;
use crate::tasks::SerdeTurn;
use crate::typed::MethodError;
use crate::typed::receiver::Errors;
use crate::typed::watch::Watch;

pub(in crate::typed) struct Outflow {
    pub(in crate::typed) writer: FrameWriter,
    pub(in crate::typed) watch: Watch,
    turn: SerdeTurn,
}

impl Outflow {
    pub(in crate::typed) fn new(writer: FrameWriter, watch: Watch) -> Self {
        Self { writer, watch, turn: SerdeTurn::default() }
    }

    pub(super) async fn send(&mut self, frame: Bytes) -> Result<(), CallError> {
        poll_fn(|cx| self.turn.poll_proceed(cx)).await;
        self.turn.add(frame.len());
        self.watch.run(self.writer.send(frame)).await?
    }

    pub(super) async fn finish(mut self, last: Bytes) -> Result<(), CallError> {
        self.watch.run(self.writer.finish(last)).await?
    }
}

/// Sends items to the other side of a [`Duplex`](crate::Duplex).
///
/// If the caller drops its sender without [`finish`](Self::finish), the handler gets an error in place of the end. The handler's items
/// end when it returns.
#[must_use = "dropping it without `finish` cancels the stream"]
pub struct ItemSender<T, E = String> {
    outflow: Outflow,
    errors: Errors<E>,
    /// Tells a handler's task when its sender is gone.
    of_handler: Option<oneshot::Sender<()>>,
    types: PhantomData<fn(T)>,
}

impl<T, E> ItemSender<T, E> {
    pub(super) fn new(outflow: Outflow, errors: Errors<E>) -> Self {
        Self { outflow, errors, of_handler: None, types: PhantomData }
    }

    /// The receiver completes when the sender is dropped.
    pub(super) fn of_handler(outflow: Outflow, errors: Errors<E>) -> (Self, oneshot::Receiver<()>) {
        let (alive, dropped) = oneshot::channel();
        (Self { of_handler: Some(alive), ..Self::new(outflow, errors) }, dropped)
    }

    /// Sends an item, and waits while the other side reads slowly. If you cancel this, the item is sent whole or not at all.
    ///
    /// # Errors
    /// The item cannot be encoded, or the stream has ended. With [`CallError::Cancelled`] the other side has stopped reading, and
    /// your receiver may get its reason.
    pub fn send(
        &mut self,
        item: &T,
    ) -> impl Future<Output = Result<(), MethodError<E>>> + Send + use<'_, T, E>
    where
        T: Serialize,
    {
        let frame = Frame::encode_value(Kind::Item, item);
        async {
            let sent = async { self.outflow.send(frame?).await };
            sent.await.map_err(|error| self.errors.of(error))
        }
    }

    /// Ends the items, and waits until the other node has received them. Only the end of your receiver shows that the handler has
    /// succeeded. In a handler this is the same as dropping the sender, because the end carries the handler's result.
    ///
    /// # Errors
    /// The stream has ended before that.
    pub async fn finish(self) -> Result<(), MethodError<E>> {
        if self.of_handler.is_some() {
            return Ok(());
        }
        self.outflow.finish(Bytes::new()).await.map_err(|error| self.errors.of(error))
    }

    /// Ends the items with the application's error, which the other side gets after them.
    ///
    /// # Errors
    /// It cannot be encoded, or the stream has ended already.
    pub fn fail(
        self,
        error: &E,
    ) -> impl Future<Output = Result<(), MethodError<E>>> + Send + use<T, E>
    where
        E: Serialize,
    {
        let frame = Frame::encode_value(Kind::Error, error);
        async move {
            let Self { outflow, errors, of_handler: _alive, .. } = self;
            async { outflow.finish(frame?).await }.await.map_err(|error| errors.of(error))
        }
    }
}

impl<T, E> fmt::Debug for ItemSender<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ItemSender({})", self.errors.name)
    }
}
