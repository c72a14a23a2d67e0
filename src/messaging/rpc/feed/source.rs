//! Wraps a handler's stream, to tell at a shutdown whether it has more items ready.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use futures_util::StreamExt;
use tokio::task::coop;
use tokio::time::Instant;

use super::slow_polls::SlowPolls;
use crate::node_state::NodeState;
use crate::util::preemption::ThreadUsage;

/// A handler's stream.
pub(super) struct Source<'a, S> {
    items: Pin<&'a mut S>,
    /// Whether a poll has used up tokio's budget since the last item. tokio then defers the wakers of the stream's channels, and
    /// merged channels look empty until they are woken.
    has_deferred_wakers: bool,
}

impl<'a, S> Source<'a, S> {
    pub(super) fn new(items: Pin<&'a mut S>) -> Self {
        Self { items, has_deferred_wakers: false }
    }
}

impl<S: Stream> Stream for Source<'_, S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let next = self.items.as_mut().poll_next(cx);
        self.has_deferred_wakers =
            next.is_pending() && (self.has_deferred_wakers || !coop::has_budget_remaining());
        next
    }
}

/// A handler's stream during a shutdown. One that yields between its items, or computes them, never runs out. So after the deadline
/// either makes this pending for good.
pub(super) struct LastItems<'a, S> {
    source: Source<'a, S>,
    node: Arc<NodeState>,
    deadline: Instant,
    slow_polls: SlowPolls,
    is_over: bool,
}

impl<'a, S> LastItems<'a, S> {
    pub(super) fn new(source: Source<'a, S>, node: Arc<NodeState>, deadline: Instant) -> Self {
        Self { source, node, deadline, slow_polls: SlowPolls::default(), is_over: false }
    }

    /// Whether the stream may have items ready, although it is pending.
    pub(super) fn may_hide_items(&self) -> bool {
        self.source.has_deferred_wakers && !self.is_over
    }

    pub(super) fn computing_time(&self) -> Duration {
        self.slow_polls.excess()
    }
}

impl<S: Stream> Stream for LastItems<'_, S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        if self.is_over {
            return Poll::Pending;
        }
        // A stream without slow polls is spared this cost.
        let usage = if self.slow_polls.is_empty() { None } else { ThreadUsage::now() };
        let asked = Instant::now();
        let next = self.source.poll_next_unpin(cx);
        let now = Instant::now();
        let computed = self.slow_polls.on_poll(now - asked, || usage?.cpu_time_if_preempted());
        self.node.subscriptions.add_computing_time(computed);
        let has_paused = next.is_pending() && !self.source.has_deferred_wakers;
        let is_computing = self.slow_polls.is_computing(self.node.subscriptions.computing_time());
        self.is_over = now >= self.deadline && (has_paused || is_computing);
        next
    }
}
