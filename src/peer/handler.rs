//! The user's handlers for tells: an `async fn`, a blocking function, a channel, or a [`RemoteMessageSink`].
//! [`CallHandler`] is a handler for calls, and [`StreamHandler`] one for byte streams.
//!
//! A handler is called in the task that receives its tells. While it is busy, only its lane waits. If a handler
//! does not finish at once, the rest runs in a task of its own. A handler that blocks runs on a thread of its
//! own.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use tokio::sync::{SetOnce, mpsc, oneshot};

use crate::peer::inbound::activity::{Activity, HANDLING};
use crate::sink::{GossipReceiver, RemoteMessageSink};

mod call;
mod hand_over;
mod named;
mod received;
mod stream;
#[cfg(test)]
mod tests;
mod threads;

pub(crate) use call::CallHandler;
pub(crate) use hand_over::HandOver;
pub(crate) use named::Named;
pub(crate) use received::Unread;
pub use received::{Outcome, Received, Tells};
pub(crate) use stream::StreamHandler;
pub(crate) use threads::Threads;

/// The node's handlers. Users set each of them once; there is one for each name of a call or a byte stream.
#[derive(Default)]
pub(crate) struct Handlers {
    pub(crate) tells: SetOnce<Handler>,
    /// The lock is empty once the node has ended, so that whoever reads the inbox learns of it.
    pub(crate) gossip: SetOnce<Mutex<Option<Arc<dyn GossipReceiver>>>>,
    pub(crate) calls: Named<CallHandler>,
    pub(crate) streams: Named<StreamHandler>,
}

impl Handlers {
    /// Drops the inbox for gossip, because the node has ended.
    pub(crate) fn end(&self) {
        if let Some(inbox) = self.gossip.get() {
            inbox.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
    }

    /// Whether the peer may open more than one bidirectional stream.
    pub(crate) fn accept_bidi(&self) -> bool {
        !(self.calls.is_empty() && self.streams.is_empty())
    }
}

/// A user's handler for tells.
pub(crate) struct Handler {
    take: Box<dyn Fn(HandOver) -> Handling + Send + Sync>,
    /// The type name of the user's handler, for the log.
    pub(crate) name: &'static str,
}

/// Handles the tells that were received together.
pub(crate) type Handling = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Handler {
    fn new<H>(take: impl Fn(HandOver) -> Handling + Send + Sync + 'static) -> Self {
        Self { take: Box::new(take), name: std::any::type_name::<H>() }
    }

    /// Passes `tells` to the handler, one after another.
    pub(crate) fn take(&self, tells: HandOver) -> Handling {
        (self.take)(tells)
    }

    /// For an `async fn`, or a closure that returns a future.
    pub(crate) fn from_async<F, R>(handler: F) -> Self
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let handler = Arc::new(handler);
        Self::new::<F>(move |tells| {
            let (handler, mut tells) = (Arc::clone(&handler), tells.for_long());
            in_task(tells.activity(), async move {
                while let Some(tell) = tells.next().await {
                    // Within `finish`, because making the error's text may panic too.
                    let failure = finish(|| async { handler(tell).await.error() }).await;
                    tells.handled(failure.unwrap_or_else(|| Some(PANICKED.into())));
                }
            })
        })
    }

    /// For a function that may block. It is called on `threads`.
    pub(crate) fn from_blocking<F, R>(handler: F, threads: Threads) -> Self
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Outcome,
    {
        let handler = Arc::new(handler);
        Self::new::<F>(move |tells| {
            let (handler, mut tells) = (Arc::clone(&handler), tells.for_long());
            on_thread(threads, tells.activity(), move || {
                while let Some(tell) = tells.try_next() {
                    let Some(tell) = tell else { continue };
                    let outcome = catch_unwind(AssertUnwindSafe(|| handler(tell).error()));
                    tells.handled(outcome.unwrap_or_else(|_| Some(PANICKED.into())));
                }
            })
        })
    }

    /// For a sink. It is called where its tells are received, or on `threads` if there are some.
    pub(crate) fn from_sink(
        sink: Arc<dyn RemoteMessageSink>,
        name: &'static str,
        threads: Option<Threads>,
    ) -> Self {
        let take = move |mut tells: HandOver| -> Handling {
            match &threads {
                None => {
                    let sink = Arc::clone(&sink);
                    in_task(tells.activity(), async move {
                        while tells.pass_few(&*sink) {
                            tells.pause().await;
                        }
                    })
                }
                Some(threads) => {
                    let (sink, mut tells) = (Arc::clone(&sink), tells.for_long());
                    on_thread(*threads, tells.activity(), move || while tells.pass_few(&*sink) {})
                }
            }
        };
        Self { take: Box::new(take), name }
    }

    /// For a channel that the application reads.
    pub(crate) fn from_channel(channel: mpsc::UnboundedSender<Unread>) -> Self {
        Self::new::<Tells>(move |tells| {
            let (channel, mut tells) = (channel.clone(), tells.for_long());
            in_task(tells.activity(), async move {
                while let Some(tell) = tells.next().await {
                    let (done, finished) = oneshot::channel();
                    let _ = channel.send(Unread { tell, done });
                    // Fails if the tell went down with the channel, or with a task that has panicked.
                    let read = finished.await.is_ok();
                    tells.handled((!read).then(|| UNREAD.into()));
                }
            })
        })
    }
}

/// Runs `work` as the handler of `lane`, so that the deadlock detector can attribute its waits.
fn in_task(lane: Arc<Activity>, work: impl Future<Output = ()> + Send + 'static) -> Handling {
    Box::pin(HANDLING.scope(lane, work))
}

/// Like [`in_task`], for work that may block.
fn on_thread(
    threads: Threads,
    lane: Arc<Activity>,
    work: impl FnOnce() + Send + 'static,
) -> Handling {
    Box::pin(threads.run(move || HANDLING.sync_scope(lane, work)))
}

const PANICKED: &str = "the handler panicked";
const UNREAD: &str = "nobody reads the channel of `tell_channel`, or its reader panicked";

/// Calls an asynchronous handler and waits until it has finished. `None` if it panics.
async fn finish<R: Future>(handler: impl FnOnce() -> R) -> Option<R::Output> {
    let mut handling = pin!(catch_unwind(AssertUnwindSafe(handler)).ok()?);
    std::future::poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| handling.as_mut().poll(context)));
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
    .await
}
