//! [`Turn`]: makes a stream yield that is always ready.
//!
//! tokio's budget counts reads and writes, and each of those may stand for a thousand messages. So a stream would encode or decode
//! a whole window at a time. Gossip would wait for that, and the congestion controller would take the delay for a queue.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::util::tasks::TURN;

#[derive(Default)]
pub(super) struct Turn {
    /// Since when the stream has been ready at every poll.
    began: Option<Instant>,
}

impl Turn {
    /// Polls a `step` of the stream, but yields first if the stream has not waited for a whole [`TURN`].
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        step: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let now = Instant::now();
        let began = self.began.take().unwrap_or(now);
        if now - began > TURN {
            ready!(pin!(yield_now()).poll(cx));
        }
        let output = ready!(step(cx));
        self.began = Some(began);
        Poll::Ready(output)
    }

    /// The same for a future.
    pub(super) async fn run<F: Future>(&mut self, step: F) -> F::Output {
        let mut step = pin!(step);
        poll_fn(|cx| self.poll(cx, |cx| step.as_mut().poll(cx))).await
    }
}
