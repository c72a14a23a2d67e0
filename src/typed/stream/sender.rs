//! [`ItemSender`]: sends the items of a typed stream.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{FutureExt, OptionFuture};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::task;
use tokio::time::sleep;

use crate::admission::DEFAULT_TIMEOUT;
use crate::backend::StreamMonitor;
use crate::typed::MethodError;
use crate::typed::open_stream::LastSend;
use crate::typed::outflow::Outflow;
use crate::typed::receiver::Errors;

/// Sends items to the other side of a [`Duplex`](crate::Duplex).
///
/// **The caller** must end its items with [`finish`](Self::finish). If it drops its sender without that, the handler gets an
/// error instead of the end of the stream.
///
/// **The handler's** items end when it returns. If another task sends with its sender or drops that, the items must also
/// end with `finish`. So the caller gets an error if the task returns early, panics or is aborted.
#[must_use = "dropping it without `finish` cancels the stream"]
pub struct ItemSender<T, E = String> {
    outflow: Outflow,
    errors: Errors<E>,
    of_handler: Option<Report>,
    pub(in crate::typed) last_send: Option<LastSend>,
    types: PhantomData<fn(T)>,
}

/// Tells a handler's task when its sender is gone. It sends only if the items are complete.
struct Report {
    complete: Option<oneshot::Sender<()>>,
    /// The handler's task, whose result says whether the items are complete. `None` if only `finish` may say so.
    handler: Option<task::Id>,
}

impl Report {
    fn finish(&mut self) {
        self.complete.take().map(|complete| complete.send(()));
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if self.handler.is_some() && self.handler == task::try_id() && !std::thread::panicking() {
            self.finish();
        }
    }
}

pub(super) struct Dropped(oneshot::Receiver<()>);

impl Dropped {
    /// Waits until the sender is gone. Call this when the handler has returned `Ok`.
    ///
    /// Gives up soon after the stream has ended, because the application may keep the sender for ever.
    pub(super) async fn ends_cleanly(self, monitor: Option<Arc<dyn StreamMonitor>>) -> bool {
        let ends = OptionFuture::from(monitor.map(StreamMonitor::ends));
        tokio::select! {
            biased;
            end = self.0 => end.is_ok(),
            () = ends.then(|_| sleep(DEFAULT_TIMEOUT)) => true,
        }
    }
}

impl<T, E> ItemSender<T, E> {
    pub(super) fn new(outflow: Outflow, errors: Errors<E>) -> Self {
        Self { outflow, errors, of_handler: None, last_send: None, types: PhantomData }
    }

    /// Call this in the handler's task.
    pub(super) fn of_handler(outflow: Outflow, errors: Errors<E>) -> (Self, Dropped) {
        let (report, dropped) = oneshot::channel();
        let of_handler = Some(Report { complete: Some(report), handler: task::try_id() });
        (Self { of_handler, ..Self::new(outflow, errors) }, Dropped(dropped))
    }

    /// Makes the items end with an error if even the handler itself drops its sender without [`finish`](Self::finish), and then
    /// returns `Ok`. Use it if the sender belongs to a future that the handler may cancel, as in `select!`.
    pub fn fail_on_drop(mut self) -> Self {
        self.of_handler.iter_mut().for_each(|report| report.handler = None);
        self
    }

    /// Waits until this node begins to [shut down](crate::ClusterTransport::shutdown). Cancel-safe.
    ///
    /// A shutdown waits for open streams, so end a long-lived stream when this future completes. The future does not borrow the
    /// sender.
    pub fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<T, E> {
        self.outflow.writer.node.shutting_down()
    }

    /// Sends an item. Applies backpressure: it waits while the other side reads too slowly.
    ///
    /// Cancel-safe: a cancelled send has sent nothing. After `Ok`, the item is transmitted without any further call, so you
    /// need not flush.
    ///
    /// # Errors
    /// Fails if the item cannot be encoded, or the stream has ended. [`CallError::Cancelled`](crate::CallError::Cancelled) means that the other side has
    /// stopped reading. If it did so because of an error, your receiver may return that error.
    pub fn send(
        &mut self,
        item: &T,
    ) -> impl Future<Output = Result<(), MethodError<E>>> + Send + use<'_, T, E>
    where
        T: Serialize,
    {
        let frame = self.outflow.encode(item);
        async {
            if let Some(report) = &mut self.of_handler {
                // Another task may fail, and leave the sender to the handler.
                report.handler.take_if(|handler| task::try_id() != Some(*handler));
            }
            let sent = async {
                let sent = self.outflow.send(frame?).await;
                self.last_send.iter().for_each(|last| last.set(sent.is_ok()));
                sent
            }
            .await;
            sent.map_err(|error| self.errors.of(error))
        }
    }

    /// Ends this side's items.
    ///
    /// On the caller's side, this waits until the other node has received all items. That does not mean that the handler has
    /// succeeded: for that, read your receiver until it ends without an error.
    ///
    /// In a handler, this returns at once. The end of the stream carries the handler's result, so it is sent only after the
    /// handler has returned.
    ///
    /// # Errors
    /// Fails if the stream ends before the other node has received all items.
    pub async fn finish(mut self) -> Result<(), MethodError<E>> {
        if let Some(report) = &mut self.of_handler {
            report.finish();
            return Ok(());
        }
        self.outflow.finish(Bytes::new()).await.map_err(|error| {
            self.last_send.iter().for_each(|last| last.set(false));
            self.errors.of(error)
        })
    }

    /// Ends this side's items with the application's error. The other side gets the error after all earlier items.
    ///
    /// # Errors
    /// Fails if `error` cannot be encoded, or the stream has already ended.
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
