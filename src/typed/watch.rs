//! Ends the waits of a stream or subscription: at its deadline, or if it fails fast and the peer is unreachable.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::time::Instant;

use crate::error::CallError;
use crate::peer::Peer;
use crate::peer::status::Choice;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, has_passed, until};

#[derive(Default)]
pub(crate) struct Watch {
    deadline: Option<Instant>,
    /// The token has the connection probed while it is quiet.
    failing_fast: Option<(Peer, Arc<()>)>,
    choice: Choice,
    /// Whether the stream is open.
    on_link: bool,
    /// Whether work that is ready counts after the deadline too.
    ready_wins: bool,
    /// The mutex only makes it `Sync`.
    armed: Option<Mutex<BoxFuture<'static, CallError>>>,
}

impl Watch {
    pub(super) fn new(
        deadline: Option<Instant>,
        failing_fast: Option<&Peer>,
        on_link: bool,
    ) -> Self {
        let watched = |peer: &Peer| (peer.clone(), Arc::clone(&peer.core.limits().failing_fast));
        Self { deadline, failing_fast: failing_fast.map(watched), on_link, ..Self::default() }
    }

    /// For a request that is not sent yet.
    pub(super) fn sending(failing_fast: Option<&Peer>, choice: Choice) -> Self {
        Self { choice, ..Self::new(None, failing_fast, false) }
    }

    /// For the acceptance of a stream, which may have come long before its owner polls it.
    pub(crate) fn acceptance(by: Option<Instant>, failing_fast: Option<&Peer>) -> Self {
        Self { ready_wins: true, ..Self::new(by, failing_fast, true) }
    }

    #[inline]
    pub(super) fn is_expired(&self) -> bool {
        !self.ready_wins && has_passed(self.deadline)
    }

    /// Polls `work`, unless the deadline has passed. While that is pending, an unreachable peer is an error too.
    #[inline]
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        work: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<Result<T, CallError>> {
        if self.is_expired() {
            return Poll::Ready(Err(CallError::DeadlinePassed));
        }
        match work(cx) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending if self.deadline.is_none() && self.failing_fast.is_none() => {
                Poll::Pending
            }
            Poll::Pending => self.poll_armed(cx).map(Err),
        }
    }

    pub(super) async fn run<F: Future>(&mut self, work: F) -> Result<F::Output, CallError> {
        let mut work = pin!(work);
        poll_fn(|cx| self.poll(cx, |cx| work.as_mut().poll(cx))).await
    }

    fn poll_armed(&mut self, cx: &mut Context<'_>) -> Poll<CallError> {
        let armed = self.armed.get_or_insert_with(|| {
            let (deadline, peer, sent) = (self.deadline, self.failing_fast.clone(), self.on_link);
            let choice = self.choice;
            let unreachable = async move {
                let Some((peer, _)) = peer else { return pending().await };
                CallError::Unreachable { reason: peer.core.unreachable(sent, choice).await, sent }
            };
            let ended = async move { until(deadline, pin!(unreachable)).await };
            Mutex::new(Box::pin(async { ended.await.unwrap_or(CallError::DeadlinePassed) }))
        });
        let polled = armed.get_mut().as_mut().poll(cx);
        if polled.is_ready() {
            self.armed = None;
        }
        polled
    }
}
