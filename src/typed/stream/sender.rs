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
///
/// A handler may pass its sender to a task and return. Then the items end when that task drops the sender. They end with an error if
/// it does so in a panic, or after a cancelled [`send`](Self::send), because that is how an abort looks. Call `finish` to end cleanly
/// after a cancelled send. If the task may be aborted elsewhere, or shares the sender, use [`fail_on_drop`](Self::fail_on_drop).
#[must_use = "dropping it without `finish` cancels the stream"]
pub struct ItemSender<T, E = String> {
    outflow: Outflow,
    errors: Errors<E>,
    of_handler: Option<Report>,
    types: PhantomData<fn(T)>,
}

/// What it means if a handler's sender is dropped now.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Clean,
    /// Its last send was cancelled, as when its task is aborted there.
    Interrupted,
    Broken,
}

/// Tells a handler's task when its sender is gone, and how.
struct Report(End, Option<oneshot::Sender<End>>);

impl Drop for Report {
    fn drop(&mut self) {
        let end = if std::thread::panicking() { End::Broken } else { self.0 };
        self.1.take().map(|report| report.send(end));
    }
}

pub(super) struct Dropped(oneshot::Receiver<End>);

impl Dropped {
    /// Waits until the sender is gone. Call this when the handler has returned `Ok`, which covers any send that it has cancelled.
    pub(super) async fn ends_cleanly(mut self) -> bool {
        match self.0.try_recv() {
            Ok(end) => end != End::Broken,
            Err(_) => self.0.await == Ok(End::Clean),
        }
    }
}

impl<T, E> ItemSender<T, E> {
    pub(super) fn new(outflow: Outflow, errors: Errors<E>) -> Self {
        Self { outflow, errors, of_handler: None, types: PhantomData }
    }

    pub(super) fn of_handler(outflow: Outflow, errors: Errors<E>) -> (Self, Dropped) {
        let (report, dropped) = oneshot::channel();
        (
            Self {
                of_handler: Some(Report(End::Clean, Some(report))),
                ..Self::new(outflow, errors)
            },
            Dropped(dropped),
        )
    }

    fn set_end(&mut self, end: End, unless: Option<End>) {
        self.of_handler
            .iter_mut()
            .filter(|report| Some(report.0) != unless)
            .for_each(|report| report.0 = end);
    }

    /// Makes a handler's sender end the items with an error, unless you call [`finish`](Self::finish). Use it in a task that may be
    /// aborted, because an abort drops the sender just as the task's normal end does. A caller's sender always behaves like this.
    pub fn fail_on_drop(mut self) -> Self {
        self.set_end(End::Broken, None);
        self
    }

    /// See [`ItemReceiver::shutting_down`](crate::ItemReceiver::shutting_down).
    pub fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<T, E> {
        self.outflow.writer.node.shutting_down()
    }

    /// Sends an item, and waits while the other side reads slowly. Cancel-safe: a cancelled send has sent nothing, and after `Ok` the
    /// item leaves by itself.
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
            self.set_end(End::Interrupted, Some(End::Broken));
            let sent = async { self.outflow.send(frame?).await }.await;
            self.set_end(End::Clean, Some(End::Broken));
            sent.map_err(|error| self.errors.of(error))
        }
    }

    /// Ends the items, and waits until the other node has received them. Only the end of your receiver shows that the handler has
    /// succeeded. In a handler this does not wait, because the end carries the handler's result.
    ///
    /// # Errors
    /// The stream has ended before that.
    pub async fn finish(mut self) -> Result<(), MethodError<E>> {
        if self.of_handler.is_some() {
            self.set_end(End::Clean, None);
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
        let (frame, sender) =
            (super::encode_error(&self.outflow.writer.node, error), self.fail_on_drop());
        async move {
            let Self { outflow, errors, of_handler: _alive, .. } = sender;
            async { outflow.finish(frame?).await }.await.map_err(|error| errors.of(error))
        }
    }
}

impl<T, E> fmt::Debug for ItemSender<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ItemSender({})", self.errors.name)
    }
}
