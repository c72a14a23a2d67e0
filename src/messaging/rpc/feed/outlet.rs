//! Sends the items of one subscription, until its stream or the node ends.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_core::Stream;
use futures_util::stream;
use serde::Serialize;
use tokio::task::{coop, yield_now};
use tokio::time::{Instant, timeout_at};

use super::batch::Batch;
use super::sink::Sink;
use crate::error::CallError;
use crate::node_state::{Load, NodeState, OpenSubscription};
use crate::payload::cbor::Arrays;
use crate::peer::pipeline::intercept::Failure;
use crate::util::tasks::{BoxFuture, TURN, after_ready_tasks};
use crate::wire::frame::PIECE;
use crate::wire::items::{Abort, Kind};

/// Returns how the items have ended, or else the error that is still to be sent.
pub(crate) type Handling = BoxFuture<'static, Result<Result<(), Failure>, CallError>>;

/// How long a shutdown waits for a slow subscriber. Items that flow control permits have no time limit, or a busy host would lose them.
const GRACE: Duration = Duration::from_millis(250);
/// How many bytes the last items may take, because an endless stream may always be ready.
const GRACE_BYTES: u64 = 1 << 20;
/// A batch ends after a [`TURN`], because the handler's stream may compute each item. After so many items, the clock is read only
/// once in as many.
const ITEMS_PER_CLOCK: u32 = 16;

/// The sending side of one subscription.
#[derive(Clone)]
pub(crate) struct Out {
    pub(crate) node: Arc<NodeState>,
    sink: Sink,
    /// The cost of all items so far.
    used: u64,
    arrays: Arrays,
    /// The length of the last batch. The next one is likely to be the same.
    batch_len: usize,
    load: Load,
    /// Whether the stream has taken more than a [`TURN`] for the first item of this batch.
    is_slow: bool,
    /// When the task last let the runtime poll for IO.
    turn_began: Instant,
    outcome: Result<(), Failure>,
}

/// The shutdown has ended a subscription before its stream did.
struct Interrupted;

impl Out {
    pub(crate) fn new(node: &Arc<NodeState>, sink: Sink, arrays: Arrays) -> Self {
        Self {
            node: Arc::clone(node),
            sink,
            used: 0,
            arrays,
            batch_len: 0,
            load: Load::Quiet,
            is_slow: false,
            turn_began: Instant::now(),
            outcome: Ok(()),
        }
    }

    /// Sends what `handler` returns. `split` tells an item from an error that ends them.
    pub(crate) async fn serve<S: Stream, T: Serialize, E: Serialize>(
        mut self,
        handler: impl Future<Output = Result<S, E>>,
        split: impl Fn(S::Item) -> Result<T, E> + Copy,
        finite: bool,
    ) -> Result<(), Failure> {
        let open = OpenSubscription::new(&self.node, finite);
        let _finite = self.sink.legacy().filter(|_| finite).map(|shared| shared.finite.upgrade());
        let shutting_down = self.node.shutting_down();
        let mut stop = pin!(async { if finite { pending().await } else { shutting_down.await } });
        let served = async {
            let items = tokio::select! {
                biased;
                items = handler => items,
                () = &mut stop => return Err(Interrupted),
            };
            match items {
                Ok(items) => self.forward(pin!(items), split, stop).await?,
                Err(error) => {
                    self.outcome = Err(Failure::APPLICATION);
                    if let Some(mut batch) = Batch::new(&self.sink, 0).await {
                        self.node.as_origin(|| batch.push_value(Kind::Error, &error, self.arrays));
                    }
                }
            }
            Ok(())
        };
        if served.await.is_err() {
            open.interrupt();
            // Otherwise the byte stream ends now, which every release takes for a lost connection.
            if self.sink.legacy().is_some_and(|shared| shared.finite.strong_count() > 1) {
                self.send_abort(&Abort::Interrupted).await;
            }
            return Err(Failure::from(&CallError::ShuttingDown));
        }
        self.outcome
    }

    async fn forward<S: Stream, T: Serialize, E: Serialize>(
        &mut self,
        mut items: Pin<&mut S>,
        split: impl Fn(S::Item) -> Result<T, E> + Copy,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), Interrupted> {
        self.sink.accept().await;
        // Lets that leave first, because the first item may take long to compute.
        after_ready_tasks().await;
        loop {
            let next = async {
                self.sink.ready(self.used, self.batch_len).await;
                self.next_item(items.as_mut()).await
            };
            // Sending is outside of this, so that no item is dropped.
            let next = tokio::select! {
                biased;
                () = &mut stop => break,
                next = next => next,
            };
            if !self.send_batch(next, items.as_mut(), split, u64::MAX).await {
                return Ok(());
            }
        }
        let (deadline, limit) = (Instant::now() + GRACE, self.used + GRACE_BYTES);
        // A stream that yields between its items is ready again after each batch. So after the deadline, its first pause is final.
        let mut has_paused = false;
        let mut items = pin!(stream::poll_fn(move |cx| {
            let next = if has_paused { Poll::Pending } else { items.as_mut().poll_next(cx) };
            has_paused |=
                next.is_pending() && coop::has_budget_remaining() && Instant::now() >= deadline;
            next
        }));
        loop {
            if self.used >= limit {
                return Err(Interrupted);
            }
            timeout_at(deadline, self.sink.ready(self.used, self.batch_len))
                .await
                .map_err(|_| Interrupted)?;
            let ready = poll_fn(|cx| match items.as_mut().poll_next(cx) {
                // Without a budget, even a full channel is pending.
                Poll::Pending if coop::has_budget_remaining() => Poll::Ready(Err(Interrupted)),
                Poll::Pending => {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
                Poll::Ready(next) => Poll::Ready(Ok(next)),
            });
            let next = ready.await?;
            if !self.send_batch(next, items.as_mut(), split, limit).await {
                return Ok(());
            }
        }
    }

    /// Waits for the first item of a batch, and notes how soon it has come.
    async fn next_item<S: Stream>(&mut self, mut items: Pin<&mut S>) -> Option<S::Item> {
        let asked = Instant::now();
        self.load = if self.used == 0 { Load::Quiet } else { Load::Busy };
        let next = poll_fn(|cx| {
            let polled = items.as_mut().poll_next(cx);
            if polled.is_pending() {
                self.load = Load::Quiet;
            }
            polled
        })
        .await;
        self.is_slow = asked.elapsed() > TURN;
        next
    }

    /// Sends `next`, and the items that are ready while the cost of all is below `limit`. Returns whether the subscription
    /// goes on.
    async fn send_batch<S: Stream, T: Serialize, E: Serialize>(
        &mut self,
        mut next: Option<S::Item>,
        mut items: Pin<&mut S>,
        split: impl Fn(S::Item) -> Result<T, E>,
        limit: u64,
    ) -> bool {
        let has_waited = self.node.feed_turns.wait(self.load, self.batch_len).await;
        let Some(mut batch) = Batch::new(&self.sink, self.batch_len).await else {
            return false;
        };
        let begun = Instant::now();
        let mut resumed = begun;
        let limit = self.sink.legacy().map_or(limit, |shared| limit.min(*shared.granted.borrow()));
        for count in 1.. {
            let header = match next.map(&split) {
                Some(Ok(item)) => batch.push_value(Kind::Item, &item, self.arrays),
                Some(Err(error)) => {
                    self.node.as_origin(|| batch.push_value(Kind::Error, &error, self.arrays));
                    self.outcome = Err(Failure::APPLICATION);
                    return false;
                }
                None => {
                    batch.push_empty(Kind::End);
                    return false;
                }
            };
            let Some(header) = header else {
                self.outcome = Err(Failure::FAILED);
                return false;
            };
            self.used += header.cost();
            self.batch_len = batch.len().min(PIECE);
            let is_due = count < ITEMS_PER_CLOCK || count % ITEMS_PER_CLOCK == 0;
            let is_late = is_due && resumed.elapsed() > TURN;
            if self.used >= limit || !batch.has_room(header.len) || is_late {
                break;
            }
            let mut polled = poll_once(items.as_mut()).await;
            // The next turn is far off, so a quick producer gets a chance to fill this one. A slow one would hold up the batch.
            if polled.is_pending() && has_waited && !self.is_slow && resumed - begun <= TURN {
                after_ready_tasks().await;
                resumed = Instant::now();
                polled = poll_once(items.as_mut()).await;
            }
            match polled {
                Poll::Ready(ready) => next = ready,
                // The stream may only have yielded, and be ready at the next poll.
                Poll::Pending => break,
            }
        }
        drop(batch);
        let _permit = self.node.feed_turns.count(self.load, self.batch_len);
        // Gossip may need this thread. But a yield lets the connection run dry, so each batch would end in a short system call.
        if self.turn_began.elapsed() > TURN {
            yield_now().await;
            self.turn_began = Instant::now();
        } else {
            after_ready_tasks().await;
        }
        true
    }

    pub(crate) async fn send_abort(&self, abort: &Abort) {
        if let Some(mut batch) = Batch::new(&self.sink, 0).await {
            batch.push_abort(abort);
        }
    }
}

fn poll_once<S: Stream>(mut items: Pin<&mut S>) -> impl Future<Output = Poll<Option<S::Item>>> {
    poll_fn(move |cx| Poll::Ready(items.as_mut().poll_next(cx)))
}
