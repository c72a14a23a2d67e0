//! The user's handlers for tells: an `async fn`, a topic's handler, a blocking function, or a [`RemoteMessageSink`].
//!
//! A handler is called in the task that receives its tells. While it is busy, only its lane waits. If a handler
//! does not finish at once, the rest runs in a task of its own. A handler that blocks runs on a thread of its
//! own.

use std::any::type_name;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;

use super::hand_over::{HandOver, Then};
use super::received::Received;
use super::threads::Threads;
use crate::error::CallError;
use crate::messaging::sink::RemoteMessageSink;
use crate::peer::Peer;
use crate::peer::inbound::activity::HANDLING;
use crate::peer::pipeline::PANICKED;
use crate::peer::pipeline::intercept::Outcome;
use crate::util::tasks::BoxFuture;

/// A user's handler for tells.
pub(crate) struct Handler {
    take: Take,
    /// The type name of the user's handler, for the log.
    pub(super) name: &'static str,
    /// The name of the topic that it serves, if any.
    pub(super) topic: Option<&'static str>,
}

/// Handles the tells that a [`HandOver`] yields.
enum Take {
    InTask(Box<TakeInTask>),
    OnThread(Threads, Arc<dyn Fn(&mut HandOver) -> Then + Send + Sync>),
}

type TakeInTask = dyn Fn(&mut HandOver) -> BoxFuture<'_, ()> + Send + Sync;

impl Handler {
    fn in_task(
        name: &'static str,
        take: impl Fn(&mut HandOver) -> BoxFuture<'_, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { take: Take::InTask(Box::new(take)), name, topic: None }
    }

    fn on_thread(
        name: &'static str,
        threads: Threads,
        take: impl Fn(&mut HandOver) -> Then + Send + Sync + 'static,
    ) -> Self {
        Self { take: Take::OnThread(threads, Arc::new(take)), name, topic: None }
    }

    /// Passes tells to the handler, one after another. If this panics or is dropped, the caller must report the tell that was
    /// being handled.
    pub(super) async fn take(&self, held: &mut Option<HandOver>) {
        match (&self.take, held.as_mut()) {
            (Take::InTask(take), Some(tells)) => take(tells).await,
            (Take::OnThread(threads, take), _) => loop {
                let (take, Some(mut tells)) = (Arc::clone(take), held.take()) else { return };
                tells.compact();
                let work = move || {
                    let then = HANDLING.sync_scope(tells.activity(), || take(&mut tells));
                    (tells, then)
                };
                let Some((tells, then)) = Box::pin(threads.run(work)).await else { return };
                *held = Some(tells);
                let Then::Wait(wait) = then else { return };
                wait.await;
            },
            (_, None) => {}
        }
    }

    /// Nothing stops a thread.
    pub(super) fn is_cancellable(&self) -> bool {
        matches!(self.take, Take::InTask(_))
    }

    /// The text for the log, when the handler has failed with `error`.
    pub(super) fn explain(&self, error: &str) -> String {
        self.topic.map_or_else(|| error.into(), |topic| format!("`{topic}`: {error}"))
    }

    /// For an `async fn`, or a closure that returns a future.
    pub(crate) fn from_async<F, R>(handler: F) -> Self
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        let handler = Arc::new(handler);
        Self::in_task(type_name::<F>(), move |tells| {
            let handler = Arc::clone(&handler);
            tells.compact();
            Box::pin(async move {
                while let Some(tell) = tells.next() {
                    let error = handler(tell).await.error();
                    tells.handled(error);
                    tells.pause().await;
                }
            })
        })
    }

    /// For a topic. Most of its messages are decoded where they have arrived, with no allocation or copy for each.
    pub(crate) fn from_topic<T, A: Future<Output: Outcome> + Send + 'static>(
        topic: &'static str,
        decode: impl Fn(&[u8]) -> Result<T, String> + Send + Sync + 'static,
        handler: impl Fn(Peer, T) -> A + Send + Sync + 'static,
    ) -> Self {
        let shared = Arc::new((decode, handler));
        let handler = Self::in_task(type_name::<A>(), move |tells| {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (decode, handler) = &*shared;
                loop {
                    // The future is dropped before the message counts as handled, because that may panic too.
                    let error = {
                        let mut handling = pin!(match tells.next_of_topic(topic) {
                            Some(payload) => match decode(payload) {
                                Ok(message) => handler(tells.sender(), message),
                                Err(error) =>
                                    return tells.stopped(topic, CallError::QuestionRefused(error)),
                            },
                            None => match tells.next().map(|tell| (decode(tell.payload()), tell)) {
                                Some((Ok(message), tell)) => handler(tell.peer().clone(), message),
                                Some((Err(error), _)) =>
                                    return tells.stopped(topic, CallError::QuestionRefused(error)),
                                None => return,
                            },
                        });
                        let handled = poll_fn(|cx| {
                            let polled = handling.as_mut().poll(cx);
                            if polled.is_pending() {
                                tells.compact();
                            }
                            polled.map(Outcome::error)
                        });
                        handled.await
                    };
                    tells.handled(error.map(|error| format!("`{topic}`: {error}")));
                    tells.pause().await;
                }
            })
        });
        Self { topic: Some(topic), ..handler }
    }

    /// For a function that may block. It is called on `threads`.
    pub(crate) fn from_blocking<F, R>(handler: F, threads: Threads) -> Self
    where
        F: Fn(Received) -> R + Send + Sync + 'static,
        R: Outcome,
    {
        Self::on_thread(type_name::<F>(), threads, move |tells| {
            while let Some(tell) = tells.next() {
                let outcome = catch_unwind(AssertUnwindSafe(|| handler(tell).error()));
                tells.handled(outcome.unwrap_or_else(|_| Some(PANICKED.into())));
            }
            Then::Stop
        })
    }

    /// For a sink. It is called where its tells are received, or on `threads` if there are some.
    pub(crate) fn from_sink(
        sink: Arc<dyn RemoteMessageSink>,
        name: &'static str,
        threads: Option<Threads>,
    ) -> Self {
        if let Some(threads) = threads {
            return Self::on_thread(name, threads, move |tells| {
                loop {
                    match tells.pass_few(&*sink) {
                        Then::GoOn => {}
                        then => return then,
                    }
                }
            });
        }
        Self::in_task(name, move |tells| {
            let sink = Arc::clone(&sink);
            Box::pin(async move {
                loop {
                    match tells.pass_few(&*sink) {
                        Then::GoOn => tells.pause().await,
                        Then::Wait(wait) => wait.await,
                        Then::Stop => return,
                    }
                }
            })
        })
    }
}
