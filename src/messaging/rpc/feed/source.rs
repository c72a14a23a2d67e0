//! Wraps a handler's stream, to limit how long a shutdown waits for its last items.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_util::StreamExt;
use tokio::task::coop;
use tokio::time::{Instant, timeout};

/// How long a shutdown waits for one subscription: for its stream and for its subscriber together. The time that the server spends on
/// other work does not count, or a busy host would lose items.
const ALLOWANCE: Duration = Duration::from_millis(250);

/// A handler's stream. It is pending for good when it has used up its allowance.
pub(super) struct Source<'a, S> {
    items: Pin<&'a mut S>,
    /// Whether a poll has used up tokio's budget since the last item. tokio then defers the wakers of the stream's channels, and
    /// merged channels look empty until they are woken.
    has_deferred_wakers: bool,
    /// What is left of the [`ALLOWANCE`]. `None` before the shutdown.
    allowance: Option<Duration>,
    /// It does not count, because the host may have paused the thread in it.
    longest_poll: Duration,
    /// When the shutdown began for this subscription. A stream that yields between its items never runs out, so it may do that only for
    /// the [`ALLOWANCE`] after this.
    shutdown_at: Option<Instant>,
}

impl<'a, S: Stream> Source<'a, S> {
    pub(super) fn new(items: Pin<&'a mut S>) -> Self {
        Self {
            items,
            has_deferred_wakers: false,
            allowance: None,
            longest_poll: Duration::ZERO,
            shutdown_at: None,
        }
    }

    pub(super) fn on_shutdown(&mut self) {
        (self.allowance, self.shutdown_at) = (Some(ALLOWANCE), Some(Instant::now()));
    }

    /// Waits for the subscriber during the shutdown. `None` if the allowance is used up first.
    pub(super) async fn within_allowance<T>(&mut self, wait: impl Future<Output = T>) -> Option<T> {
        let (allowance, begun) = (self.allowance?, Instant::now());
        let output = timeout(allowance, wait).await.ok()?;
        self.allowance = Some(allowance.saturating_sub(begun.elapsed()));
        Some(output)
    }

    /// The next item of a stream that is pending during the shutdown, if it had that ready all the same.
    pub(super) async fn hidden_item(&mut self) -> Option<Option<S::Item>> {
        if !self.has_deferred_wakers {
            return None;
        }
        let (allowance, begun) = (self.allowance?, Instant::now());
        let next = timeout(allowance, self.next()).await.ok()?;
        self.allowance = Some(allowance.saturating_sub(begun.elapsed()));
        Some(next)
    }

    fn poll_items(&mut self, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let next = self.items.as_mut().poll_next(cx);
        self.has_deferred_wakers =
            next.is_pending() && (self.has_deferred_wakers || !coop::has_budget_remaining());
        next
    }
}

impl<S: Stream> Stream for Source<'_, S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let Some(allowance) = self.allowance else { return self.poll_items(cx) };
        if allowance.is_zero() {
            return Poll::Pending;
        }
        let asked = Instant::now();
        let next = self.poll_items(cx);
        let now = Instant::now();
        let took = now - asked;
        self.allowance = Some(allowance.saturating_sub(took.min(self.longest_poll)));
        self.longest_poll = self.longest_poll.max(took);
        let has_paused = next.is_pending() && !self.has_deferred_wakers;
        if has_paused && self.shutdown_at.is_some_and(|at| now - at >= ALLOWANCE) {
            self.allowance = Some(Duration::ZERO);
        }
        next
    }
}
