//! Sends the items of one subscription, until its stream or the node ends.

use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_core::Stream;
use futures_util::StreamExt;
use futures_util::future::Either;
use serde::Serialize;
use tokio::task::{coop, yield_now};
use tokio::time::Instant;

use super::batch::Batch;
use super::demand::Demand;
use super::source::Source;
use crate::error::CallError;
use crate::messaging::rpc::typed_stream::writer::FrameWriter;
use crate::node_state::{Load, NodeState, OpenSubscription, SMALL_BATCH_BYTES};
use crate::peer::pipeline::intercept::Failure;
use crate::util::tasks::BoxFuture;
use crate::util::yielding::{TURN, after_ready_tasks};
use crate::wire::frame::PIECE;
use crate::wire::items::{Frame, HEADER, Kind};

/// Returns how the items have ended, or else the error that is still to be sent.
pub(crate) type Handling = BoxFuture<'static, Result<Result<(), Failure>, CallError>>;

/// How many bytes the last items may take, because an endless stream may always be ready.
const GRACE_BYTES: u64 = 1 << 20;
/// A batch ends after a [`TURN`], because the handler's stream may compute each item. After so many items, the clock is read only
/// once in as many.
const ITEMS_PER_CLOCK: u32 = 16;

/// The sending side of one subscription.
pub(crate) struct Out {
    pub(crate) node: Arc<NodeState>,
    pub(crate) writer: FrameWriter,
    /// The cost of all items so far.
    used: u64,
    /// `None` for the rest of a gRPC response, whose client does not say which stream it reads.
    pub(super) demand: Option<Demand>,
    /// The number of items so far, if the feed is counted.
    pub(super) yielded: Option<Arc<AtomicU64>>,
    is_finite: bool,
    /// The length of the last batch. The next one is likely to be the same.
    batch_len: usize,
    /// Whether the last batch has ended because the stream was pending.
    is_pending: bool,
    /// Whether the stream was pending before the first item of this batch.
    was_pending: bool,
    /// Whether the subscription is new, or has waited for the first item of this batch.
    was_idle: bool,
    /// Whether the stream has taken more than a [`TURN`] for the first item of this batch.
    is_slow: bool,
    /// Whether it has spent that time on the CPU.
    computes: bool,
    /// Whether the next batch had to wait for its turn, if it has one already.
    turn: Option<bool>,
    /// When the task last let the runtime poll for IO.
    turn_began: Instant,
    outcome: Result<(), Failure>,
}

/// The shutdown has ended a subscription before its stream did.
struct Interrupted;

/// Whether a [`Handling`] that has `ended` so was [`Interrupted`].
pub(crate) fn is_interrupted(ended: &Result<Result<(), Failure>, CallError>) -> bool {
    *ended == Ok(Err(Failure::from(&CallError::ShuttingDown)))
}

impl Out {
    /// Boxed, because each future that takes a value holds it twice.
    pub(crate) fn new(writer: FrameWriter) -> Box<Self> {
        Box::new(Self {
            node: Arc::clone(writer.node.public()),
            writer,
            used: 0,
            demand: None,
            yielded: None,
            is_finite: false,
            batch_len: 0,
            is_pending: false,
            was_pending: false,
            was_idle: true,
            is_slow: false,
            computes: false,
            turn: None,
            turn_began: Instant::now(),
            outcome: Ok(()),
        })
    }

    /// Sends what `handler` returns. `split` tells an item from an error that ends them.
    pub(crate) async fn serve<S: Stream, T: Serialize, E: Serialize>(
        mut self: Box<Self>,
        handler: impl Future<Output = Result<S, E>>,
        split: impl Fn(S::Item) -> Result<T, E>,
        finite: bool,
    ) -> Result<(), Failure> {
        let open = OpenSubscription::new(&self.node, finite);
        self.is_finite = finite;
        let mut stop = pin!(match finite {
            true => Either::Left(pending()),
            false => Either::Right(self.node.shutting_down()),
        });
        let served = async {
            let items = tokio::select! {
                biased;
                items = handler => items,
                () = &mut stop => return Err(Interrupted),
            };
            match items {
                Ok(items) => {
                    let yielded = self.yielded.take();
                    let items = items.map(move |item| {
                        split(item)
                            .inspect(|_| yielded.iter().for_each(|n| _ = n.fetch_add(1, Relaxed)))
                    });
                    self.forward(Source::new(pin!(items)), stop).await?;
                }
                Err(error) => {
                    self.outcome = Err(Failure::APPLICATION);
                    if let Some(mut batch) = Batch::new(&self.writer, 0).await {
                        self.node.as_origin(|| batch.push_value(Kind::Error, &error));
                    }
                }
            }
            Ok(())
        };
        if served.await.is_err() {
            open.interrupt();
            return Err(Failure::from(&CallError::ShuttingDown));
        }
        self.outcome
    }

    async fn forward<S: Stream<Item = Result<T, E>>, T: Serialize, E: Serialize>(
        &mut self,
        mut items: Source<'_, S>,
        mut stop: Pin<&mut impl Future<Output = ()>>,
    ) -> Result<(), Interrupted> {
        // If this fails, so does the first batch.
        let _ = self.writer.send(Frame::encode(Kind::Accepted, &[])).await;
        // Lets that leave first, because the first item may take long to compute.
        after_ready_tasks().await;
        loop {
            let next = async {
                self.flow_permits().await;
                self.take_turn().await;
                self.memory_permits().await;
                self.next_item(Pin::new(&mut items)).await
            };
            // Sending is outside of this, so that no item is dropped.
            let next = tokio::select! {
                biased;
                () = &mut stop => break,
                next = next => next,
            };
            if !self.send_batch(next, Pin::new(&mut items), u64::MAX).await? {
                return Ok(());
            }
        }
        Box::pin(self.forward_ready_items(items)).await
    }

    /// During a shutdown, sends the items that the stream has ready.
    async fn forward_ready_items<S: Stream<Item = Result<T, E>>, T: Serialize, E: Serialize>(
        &mut self,
        mut items: Source<'_, S>,
    ) -> Result<(), Interrupted> {
        let limit = self.used + GRACE_BYTES;
        items.on_shutdown();
        loop {
            if self.used >= limit {
                return Err(Interrupted);
            }
            items.within_allowance(self.flow_permits()).await.ok_or(Interrupted)?;
            self.take_turn().await;
            items.within_allowance(self.memory_permits()).await.ok_or(Interrupted)?;
            let next = loop {
                match poll_once(Pin::new(&mut items)).await {
                    Poll::Ready(next) => break next,
                    // Without a budget, even a full channel is pending.
                    Poll::Pending if !coop::has_budget_remaining() => after_ready_tasks().await,
                    Poll::Pending => break items.hidden_item().await.ok_or(Interrupted)?,
                }
            };
            if !self.send_batch(next, Pin::new(&mut items), limit).await? {
                return Ok(());
            }
        }
    }

    /// Waits until flow control permits another item. A pending stream may be making one, and may hold the application's locks
    /// until it is polled again. So that item is permitted in any case.
    async fn flow_permits(&mut self) {
        if !self.is_pending && !self.writer.may_join(self.batch_len) {
            drop(self.writer.vacancy().await);
        }
    }

    /// Lets an item that is ready wait for its turn in the stream, because its memory is counted only once it is encoded.
    async fn take_turn(&mut self) {
        if !self.is_pending {
            self.was_idle = self.used == 0;
            self.turn = Some(self.node.feed_turns.wait(self.load(), self.batch_len).await);
        }
    }

    /// Waits while another item would exceed the total, unless the stream is pending.
    async fn memory_permits(&mut self) {
        let may_be_large =
            !self.is_pending && (self.used == 0 || self.batch_len > SMALL_BATCH_BYTES);
        if let Some(demand) = &mut self.demand {
            demand.permit_item(&self.writer, may_be_large).await;
        }
    }

    fn load(&self) -> Load {
        if self.is_pending && self.batch_len <= SMALL_BATCH_BYTES && !self.computes {
            Load::Light
        } else if self.was_idle {
            Load::Quiet
        } else {
            Load::Busy
        }
    }

    /// Waits for the first item of a batch, and notes how soon it has come.
    async fn next_item<S: Stream>(&mut self, mut items: Pin<&mut S>) -> Option<S::Item> {
        let asked = Instant::now();
        (self.was_idle, self.was_pending) = (self.used == 0, false);
        let mut polling = Duration::ZERO;
        let next = poll_fn(|cx| {
            let begun = Instant::now();
            let polled = items.as_mut().poll_next(cx);
            polling += begun.elapsed();
            if polled.is_pending() {
                (self.was_idle, self.was_pending, self.turn) = (true, true, None);
            }
            polled
        })
        .await;
        self.is_slow = asked.elapsed() > TURN;
        self.computes = polling > TURN;
        next
    }

    /// Sends `next`, and the items that are ready while the cost of all is below `limit`. Returns whether the subscription
    /// goes on.
    async fn send_batch<S: Stream<Item = Result<T, E>>, T: Serialize, E: Serialize>(
        &mut self,
        mut next: Option<S::Item>,
        mut items: Pin<&mut S>,
        limit: u64,
    ) -> Result<bool, Interrupted> {
        let load = self.load();
        let mut is_last = self.demand.as_mut().is_some_and(Demand::on_item);
        let has_waited = match self.turn.take() {
            Some(has_waited) => has_waited,
            None => self.node.feed_turns.wait(load, self.batch_len).await,
        };
        let max_len = Batch::max_len(&self.writer, self.batch_len);
        let capacity = if max_len > SMALL_BATCH_BYTES { self.batch_len } else { 0 };
        let Some(mut batch) = Batch::new(&self.writer, capacity).await else {
            return Ok(false);
        };
        self.is_pending = false;
        let begun = Instant::now();
        let mut resumed = begun;
        for count in 1.. {
            let header = match next {
                Some(Ok(item)) => {
                    match (batch.push_value(Kind::Item, &item), &mut self.demand) {
                        (Some(header), Some(demand))
                            if header.len > SMALL_BATCH_BYTES
                                && demand.holds_back(header.len, self.was_pending) =>
                        {
                            // The value may be shared, so that only its encodings would exceed the total.
                            batch.pop(header);
                            drop(batch);
                            let permit =
                                demand.permit_encoding(&self.writer, header.len, self.is_finite);
                            if !Box::pin(permit).await {
                                return Err(Interrupted);
                            }
                            let Some(next) = Batch::new(&self.writer, 0).await else {
                                return Ok(false);
                            };
                            (batch, is_last) = (next, true);
                            batch.push_value(Kind::Item, &item)
                        }
                        (header, _) => header,
                    }
                }
                Some(Err(error)) => {
                    self.node.as_origin(|| batch.push_value(Kind::Error, &error));
                    self.outcome = Err(Failure::APPLICATION);
                    return Ok(false);
                }
                None => {
                    batch.push_empty(Kind::End);
                    return Ok(false);
                }
            };
            let Some(header) = header else {
                self.outcome = Err(Failure::FAILED);
                return Ok(false);
            };
            self.used += header.cost();
            if max_len == 0 {
                // The item has gone beyond flow control, so its length must not let further ones follow.
                self.batch_len = self.batch_len.max(batch.len()).min(PIECE);
                break;
            }
            self.batch_len = batch.len().min(PIECE);
            let is_due = count < ITEMS_PER_CLOCK || count % ITEMS_PER_CLOCK == 0;
            let is_late = is_due && resumed.elapsed() > TURN;
            // The next item is likely to be as long as this one.
            let is_full = batch.len() + HEADER + header.len > max_len;
            if self.used >= limit || is_full || is_late || is_last {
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
                Poll::Pending => {
                    self.is_pending = true;
                    break;
                }
            }
        }
        drop(batch);
        self.demand.iter_mut().for_each(Demand::on_encoded);
        // For a broadcast of small items, taking turns would cost more than encoding them.
        let is_free = self.was_idle && self.batch_len <= SMALL_BATCH_BYTES;
        let _permit = (!is_free).then(|| self.node.feed_turns.count(load, self.batch_len));
        // Gossip may need this thread. But a yield lets the connection run dry, so each batch would end in a short system call.
        if self.turn_began.elapsed() > TURN {
            yield_now().await;
            self.turn_began = Instant::now();
        } else {
            after_ready_tasks().await;
        }
        Ok(true)
    }
}

fn poll_once<S: Stream>(mut items: Pin<&mut S>) -> impl Future<Output = Poll<Option<S::Item>>> {
    poll_fn(move |cx| {
        // A poll without a budget would only defer the stream's wakers, for which a shutdown then has to wait.
        let has_budget = coop::has_budget_remaining();
        Poll::Ready(if has_budget { items.as_mut().poll_next(cx) } else { Poll::Pending })
    })
}
