//! The user's handlers for byte streams, and the verdict on a stream.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::{ByteStream, Ties};
use crate::error::CallError;
use crate::peer::Peer;
use crate::peer::caller_link::RawStream;
use crate::peer::inbound::Fault;
use crate::peer::pipeline::Pipeline;
use crate::peer::pipeline::intercept::Outcome;
use crate::peer::pipeline::table::{Entry, RequestKind, Table};
use crate::util::tasks::BoxFuture;
use crate::wire::bidi::{NO_HANDLER, NO_MEMORY, REFUSED, SHUTTING_DOWN, TOO_MANY};

/// Its future returns the error's text if the handler fails.
pub(crate) struct StreamHandler(
    Box<dyn Fn(ByteStream) -> BoxFuture<'static, Option<String>> + Send + Sync>,
);

impl StreamHandler {
    pub(crate) fn new<F, R>(handler: F) -> Self
    where
        F: Fn(ByteStream) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        Self(Box::new(move |stream| {
            let handling = handler(stream);
            Box::pin(async { handling.await.error() })
        }))
    }
}

/// A stream from the peer that waits for its verdict.
pub(crate) struct Unaccepted {
    pub(crate) raw: RawStream,
    pub(super) ties: Ties,
    pub(crate) name: Box<str>,
    pub(crate) from: Peer,
    /// Counts the reads from a buffer above the backend, which show that the application makes progress.
    pub(crate) reads: Arc<AtomicU64>,
}

impl Unaccepted {
    pub(crate) fn accept(self: Box<Self>) -> ByteStream {
        self.raw.monitor.send_verdict(Ok(()));
        ByteStream::new(self.raw, self.ties, self.name, self.from.for_handler())
    }

    pub(crate) fn refuse(self: Box<Self>, error: &CallError) {
        let code = match error {
            CallError::NoHandler => NO_HANDLER,
            CallError::ShuttingDown => SHUTTING_DOWN,
            CallError::Refused(_) => REFUSED,
            _ => TOO_MANY,
        };
        self.reset(code);
    }

    pub(super) fn refuse_for_memory(self: Box<Self>) {
        self.reset(NO_MEMORY);
    }

    fn reset(mut self: Box<Self>, code: u64) {
        self.raw.monitor.send_verdict(Err(code));
        self.raw.send.reset(code);
        self.raw.receive.stop(code);
    }

    /// Passes the stream to one of the application's `handlers`.
    pub(crate) async fn serve(
        self: Box<Self>,
        pipeline: &Pipeline,
        handlers: &Table<StreamHandler>,
    ) {
        let (name, peer, mut waiting) = (self.name.to_string(), self.from.clone(), Some(self));
        let run = |entry: Arc<Entry<StreamHandler>>, from| {
            let handling = waiting.take().map(|mut stream| {
                stream.from = from;
                (entry.handler.0)(stream.accept())
            });
            async {
                let error = async { handling?.await }.await;
                error.map_or(Ok(()), |error| Err(CallError::Failed(error)))
            }
        };
        let (from, lookup) =
            (peer.clone().for_handler(), || handlers.get_for_path(&name, |_| true));
        let served =
            pipeline.serve((RequestKind::ByteStream, &name), from, lookup, run, |()| Ok(()));
        match (served.await, waiting) {
            (Err(error), Some(stream)) => stream.refuse(&error),
            (Err(CallError::Failed(error)), None) => {
                peer.core.report(Fault::Stream { name, error })
            }
            _ => {}
        }
    }
}
