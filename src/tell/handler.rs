//! The user's handlers for tells: an `async fn`, a blocking function, a channel, or a [`RemoteMessageSink`].
//! [`CallHandler`] is a handler for calls, and [`StreamHandler`] one for byte streams.
//!
//! A handler is called in the task that receives its tells. While it is busy, only its lane waits. If a handler
//! does not finish at once, the rest runs in a task of its own. A handler that blocks runs on a thread of its
//! own.

use std::any::type_name;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::{SetOnce, mpsc, oneshot};

use super::hand_over::HandOver;
use super::received::{Outcome, Received, Tells, Unread};
use super::routes::{self, Route};
use super::threads::Threads;
use crate::peer::dyn_link::BoxFuture;
use crate::peer::inbound::activity::{Activity, HANDLING};
use crate::request::intercept::Interceptor;
use crate::request::stats::MethodStats;
use crate::request::table::{Named, Slot};
use crate::rpc::call::handler::CallHandler;
use crate::rpc::stream::handler::StreamHandler;
use crate::sink::{GossipReceiver, RemoteMessageSink};
use crate::wire::frame::Tell;

/// The node's handlers and interceptors.
#[derive(Default)]
pub(crate) struct Handlers {
    /// Set when tells, calls and streams may go to them.
    pub(crate) serving: SetOnce<()>,
    pub(crate) tells: Slot<Handler>,
    pub(crate) tells_since: SetOnce<tokio::time::Instant>,
    /// It is empty once the node has ended, so that whoever reads the inbox learns of it.
    pub(crate) gossip: Slot<Box<dyn GossipReceiver>>,
    pub(crate) has_gossip: SetOnce<()>,
    /// By the prefix of the target path. They come before `tells`.
    pub(crate) routes: Named<Route>,
    pub(crate) routed_since: SetOnce<tokio::time::Instant>,
    pub(crate) topics: Named<routes::TopicHandler>,
    pub(crate) has_topics: SetOnce<()>,
    pub(crate) calls: Named<CallHandler>,
    pub(crate) streams: Named<StreamHandler>,
    pub(crate) incoming: Slot<Interceptor>,
    pub(crate) outgoing: Slot<Interceptor>,
    pub(crate) stats: MethodStats,
}

impl Handlers {
    /// Drops the inbox for gossip, because the node has ended.
    pub(crate) fn end(&self) {
        self.gossip.remove();
    }

    /// Whether the peer may open more than one bidirectional stream.
    pub(crate) fn accept_bidi(&self) -> bool {
        !(self.calls.is_empty() && self.streams.is_empty() && self.serving.initialized())
    }
}

/// A user's handler for tells.
pub(crate) struct Handler {
    take: Box<dyn Fn(HandOver) -> Handling + Send + Sync>,
    /// For a lane whose tells go to several handlers. Returns the error, if any.
    pub(crate) take_one: TakeOne,
    /// The type name of the user's handler, for the log.
    pub(crate) name: &'static str,
}

type TakeOne =
    Box<dyn Fn(Received, Arc<Activity>) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// Handles the tells that were received together.
pub(crate) type Handling = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Handler {
    fn new<F>(
        name: &'static str,
        take_one: impl Fn(Received, Arc<Activity>) -> F + Send + Sync + 'static,
        take: impl Fn(HandOver) -> Handling + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Option<String>> + Send + 'static,
    {
        Self {
            take: Box::new(take),
            take_one: Box::new(move |tell, lane| Box::pin(take_one(tell, lane))),
            name,
        }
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
        let shared = Arc::clone(&handler);
        let one = move |tell, _| {
            let handler = Arc::clone(&shared);
            async move { handle(&*handler, tell).await }
        };
        Self::new(type_name::<F>(), one, move |tells| {
            let (handler, mut tells) = (Arc::clone(&handler), tells.for_long());
            in_task(tells.activity(), async move {
                while let Some(tell) = tells.next().await {
                    let failure = handle(&*handler, tell).await;
                    tells.handled(failure);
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
        let shared = Arc::clone(&handler);
        let one = move |tell, lane| {
            let handler = Arc::clone(&shared);
            once(Some(threads), lane, move || handler(tell).error())
        };
        Self::new(type_name::<F>(), one, move |tells| {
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
        let shared = Arc::clone(&sink);
        let one = move |tell: Received, lane| {
            let sink = Arc::clone(&shared);
            once(threads, lane, move || {
                sink.try_deliver(tell.peer().address(), tell.as_tell()).err()
            })
        };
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
        Self::new(name, one, take)
    }

    /// For a channel that the application reads.
    pub(crate) fn from_channel(channel: mpsc::UnboundedSender<Unread>) -> Self {
        let shared = channel.clone();
        Self::new(
            type_name::<Tells>(),
            move |tell, _| lend(&shared, tell),
            move |tells| {
                let (channel, mut tells) = (channel.clone(), tells.for_long());
                in_task(tells.activity(), async move {
                    while let Some(tell) = tells.next().await {
                        let failure = lend(&channel, tell).await;
                        tells.handled(failure);
                    }
                })
            },
        )
    }
}

/// Calls an asynchronous handler of tells, and returns its error.
async fn handle<R: Future<Output: Outcome>>(
    handler: &impl Fn(Received) -> R,
    tell: Received,
) -> Option<String> {
    // Within `finish`, because making the error's text may panic too.
    finish(|| async { handler(tell).await.error() }).await.unwrap_or_else(|| Some(PANICKED.into()))
}

/// Puts a tell into the application's channel, and waits until it is dropped.
fn lend(
    channel: &mpsc::UnboundedSender<Unread>,
    tell: Received,
) -> impl Future<Output = Option<String>> + use<> {
    let (done, finished) = oneshot::channel();
    let _ = channel.send(Unread { tell, done });
    // Fails if the tell went down with the channel, or with a task that has panicked.
    async { finished.await.err().map(|_| UNREAD.into()) }
}

/// Calls a synchronous handler for one tell, and returns its error.
async fn once(
    threads: Option<Threads>,
    lane: Arc<Activity>,
    handler: impl FnOnce() -> Option<String> + Send + 'static,
) -> Option<String> {
    let (done, failure) = oneshot::channel();
    let work = move || drop(catch_unwind(AssertUnwindSafe(|| done.send(handler()))));
    match threads {
        Some(threads) => on_thread(threads, lane, work).await,
        None => work(),
    }
    failure.await.unwrap_or_else(|_| Some(PANICKED.into()))
}

/// Runs `work` as the handler of `lane`, so that the deadlock detector can attribute its waits.
pub(crate) fn in_task(
    lane: Arc<Activity>,
    work: impl Future<Output = ()> + Send + 'static,
) -> Handling {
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

pub(crate) const PANICKED: &str = "the handler panicked";
const UNREAD: &str = "the receiver of `tell_channel` was dropped, or its task panicked";

/// Calls an asynchronous handler and waits until it has finished. `None` if it panics.
pub(crate) async fn finish<R: Future>(handler: impl FnOnce() -> R) -> Option<R::Output> {
    let mut handling = pin!(catch_unwind(AssertUnwindSafe(handler)).ok()?);
    std::future::poll_fn(|context| {
        let polled = catch_unwind(AssertUnwindSafe(|| handling.as_mut().poll(context)));
        polled.map_or(Poll::Ready(None), |polled| polled.map(Some))
    })
    .await
}
