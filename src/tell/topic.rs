//! Passes a topic's messages to its handler.

use std::future::poll_fn;
use std::pin::pin;

use super::hand_over::HandOver;
use super::handler::{PANICKED, finish};
use super::received::{Outcome, Received};
use super::routes::{Missed, Route};
use crate::peer::Peer;
use crate::peer::dyn_link::BoxFuture;
use crate::request::intercept::Failure;

/// Says whether a handler may still get messages without being looked up again.
type IsCurrent<'a> = &'a (dyn Fn() -> bool + Sync);

/// Runs the application's code, so it must be [`caught`].
type Delivery<'a> = BoxFuture<'a, Option<Missed>>;

/// A topic's handler, without its types.
pub(crate) trait TopicRoute: Send + Sync {
    fn name(&self) -> &'static str;

    fn deliver(&self, tell: Received) -> Delivery<'_>;

    /// Delivers the [plain messages](HandOver::next_of_topic) that come next, with no allocation or copy for each. Stops at
    /// one that is missed, which the caller must report.
    fn deliver_run<'a>(
        &'a self,
        tells: &'a mut HandOver,
        is_current: IsCurrent<'a>,
    ) -> Delivery<'a>;
}

impl Route {
    pub(crate) fn topic<T, A: Future<Output: Outcome> + Send + 'static>(
        name: &'static str,
        decode: impl Fn(&[u8]) -> Result<T, String> + Send + Sync + 'static,
        handler: impl Fn(Peer, T) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::Topic(Box::new(Typed { name, decode, handler }))
    }
}

struct Typed<D, H> {
    name: &'static str,
    decode: D,
    handler: H,
}

impl<T, D, H, A> TopicRoute for Typed<D, H>
where
    D: Fn(&[u8]) -> Result<T, String> + Send + Sync,
    H: Fn(Peer, T) -> A + Send + Sync,
    A: Future<Output: Outcome> + Send + 'static,
{
    fn name(&self) -> &'static str {
        self.name
    }

    fn deliver(&self, tell: Received) -> Delivery<'_> {
        Box::pin(async move {
            let handling = pin!(match (self.decode)(tell.payload()) {
                Ok(message) => (self.handler)(tell.peer().clone(), message),
                Err(error) => return Some(undecodable(self.name, &error)),
            });
            drop(tell);
            handling.await.error().map(|error| failed(self.name, &error))
        })
    }

    fn deliver_run<'a>(
        &'a self,
        tells: &'a mut HandOver,
        is_current: IsCurrent<'a>,
    ) -> Delivery<'a> {
        Box::pin(async move {
            while is_current() {
                // The future is dropped before the message counts as handled, because that may panic too.
                {
                    let mut handling = pin!(match (self.decode)(tells.next_of_topic(self.name)?) {
                        Ok(message) => (self.handler)(tells.sender(), message),
                        Err(error) => return Some(undecodable(self.name, &error)),
                    });
                    let handled = poll_fn(|cx| {
                        let polled = handling.as_mut().poll(cx);
                        if polled.is_pending() {
                            tells.compact();
                        }
                        polled.map(Outcome::error)
                    });
                    if let Some(error) = handled.await {
                        return Some(failed(self.name, &error));
                    }
                }
                tells.handled(None);
                tells.pause().await;
            }
            None
        })
    }
}

/// Turns a panic into the failure of one message. It takes the box, because each move of a large future needs stack in a debug build.
pub(super) async fn caught(topic: &str, delivery: Delivery<'_>) -> Option<Missed> {
    finish(|| delivery).await.unwrap_or_else(|| Some(failed(topic, PANICKED)))
}

fn failed(topic: &str, error: &str) -> Missed {
    Missed::Failed(format!("`{topic}`: {error}"))
}

fn undecodable(topic: &str, error: &str) -> Missed {
    Missed::Unhandled(Failure::UNDECODABLE, format!("`{topic}`: {error}"))
}
