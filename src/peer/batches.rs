//! The batches of calls that this node sends to a peer: which one is open, how large it may get, and who waits for each response.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::caller_link::DynCallerLink;
use crate::admission::held::Held;
use crate::admission::permits::Permit;
use crate::error::{AssociationError, CallError};
use crate::telemetry::stats::LinkStats;
use crate::util::sync::Mutex;
use crate::wire::batch::{BatchId, Index, MAX_CALLS, MAX_REQUESTS};
use crate::wire::bidi::Tier;
use crate::wire::call::{is_success, set_time_left};

/// A batch takes at most so long at the connection's rate. On a slow path the link is the limit, and not the CPU.
const MAX_DURATION: Duration = Duration::from_micros(500);
/// A batch may have so many bytes for each packet since the last loss. So about one batch in a hundred meets a loss.
const BYTES_PER_CLEAN_PACKET: u64 = 12;
/// A path that suits no batch of two packets gets none.
const MIN_SIZE: usize = 2400;

#[derive(Default)]
pub(crate) struct Batches(Mutex<State>);

#[derive(Default)]
struct State {
    /// The newest batch, which calls may join until it is sealed.
    newest: Weak<Batch>,
    by_id: foldhash::HashMap<BatchId, Weak<Batch>>,
    next_id: BatchId,
    sizer: Sizer,
}

/// Decides how many bytes of requests and expected responses may share a stream. A lost packet delays all calls behind it.
#[derive(Default)]
struct Sizer {
    lost: u64,
    /// How many packets were sent when `lost` last changed.
    clean_since: u64,
}

pub(crate) struct Batch {
    pub(crate) id: BatchId,
    pub(crate) link: Arc<dyn DynCallerLink>,
    calls: Mutex<Calls>,
    /// Notified when a call is cancelled, or its response has moved.
    pub(crate) changed: Notify,
}

struct Calls {
    /// Empty once the batch is sealed.
    requests: Vec<Held>,
    /// How many more bytes may join.
    room: usize,
    waiting: Vec<Option<Waiting>>,
    /// Those of which the peer does not know yet.
    cancelled: Vec<Index>,
}

/// What a batch knows of a call. It ends the call by itself, because the call's owner need not poll it.
pub(crate) struct Terms {
    pub(crate) permit: Permit,
    pub(crate) tier: Tier,
    pub(crate) typed: bool,
    /// Whether its owner runs on another thread than the batch, so that waking it is costly.
    pub(crate) is_across_runtimes: bool,
    pub(crate) deadline: Instant,
}

/// A call that waits for its reply.
pub(crate) struct Waiting {
    pub(crate) terms: Terms,
    pub(crate) owner: oneshot::Sender<Reply>,
}

/// The response without its prefix, or why there is none.
pub(crate) type Reply = Result<Bytes, CallError>;

/// A call's place in a batch. Dropping it before the reply cancels the call.
pub(crate) struct Ticket {
    /// Weak, because a batch keeps its connection open.
    batch: Weak<Batch>,
    index: Index,
    reply: oneshot::Receiver<Reply>,
}

impl Sizer {
    fn size(&mut self, path: &LinkStats) -> usize {
        if path.lost_packets != self.lost || path.sent_packets < self.clean_since {
            (self.lost, self.clean_since) = (path.lost_packets, path.sent_packets);
        }
        let clean = (path.sent_packets - self.clean_since).saturating_mul(BYTES_PER_CLEAN_PACKET);
        let by_loss = if self.lost == 0 { u64::MAX } else { clean };
        let by_rate = (u128::from(path.congestion_window) * MAX_DURATION.as_micros())
            .checked_div(path.rtt.as_micros())
            .unwrap_or(u128::MAX);
        let size = by_rate.min(by_loss.into()).min(MAX_REQUESTS as u128) as usize;
        if size < MIN_SIZE { 0 } else { size }
    }
}

impl Batches {
    /// The latest batch, unless it has ended.
    pub(crate) fn newest(&self) -> Option<Arc<Batch>> {
        self.0.lock().newest.upgrade()
    }

    /// How many bytes a batch on `link` may have now.
    pub(crate) fn size(&self, link: &dyn DynCallerLink) -> usize {
        let path = link.backend().stats();
        let size = self.0.lock().sizer.size(&path);
        if size > 0 && link.backend().is_backlogged() { 0 } else { size }
    }

    /// Begins a batch with one call, and with `room` for further bytes.
    pub(crate) fn begin(
        &self,
        link: &Arc<dyn DynCallerLink>,
        room: usize,
        call: (Held, Terms),
    ) -> (Arc<Batch>, Ticket) {
        let (requests, waiting) = (Vec::with_capacity(MAX_CALLS), Vec::with_capacity(MAX_CALLS));
        let mut calls = Calls { requests, room, waiting, cancelled: Vec::new() };
        let (index, reply) = calls.push(call);
        let calls = Mutex::new(calls);
        let mut state = self.0.lock();
        let (id, link) = (state.next_id, Arc::clone(link));
        let batch = Arc::new(Batch { id, link, calls, changed: Notify::new() });
        if state.by_id.len() == state.by_id.capacity() {
            state.by_id.retain(|_, batch| batch.strong_count() > 0);
            let len = state.by_id.len();
            state.by_id.reserve(len + 1);
        }
        state.by_id.insert(id, Arc::downgrade(&batch));
        (state.newest, state.next_id) = (Arc::downgrade(&batch), id + 1);
        let ticket = Ticket { batch: Arc::downgrade(&batch), index, reply };
        (batch, ticket)
    }

    /// How many batches have begun.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().next_id
    }

    pub(crate) fn get(&self, id: BatchId) -> Option<Arc<Batch>> {
        self.0.lock().by_id.get(&id)?.upgrade()
    }
}

impl Calls {
    fn push(&mut self, (request, terms): (Held, Terms)) -> (Index, oneshot::Receiver<Reply>) {
        let (owner, reply) = oneshot::channel();
        self.requests.push(request);
        self.waiting.push(Some(Waiting { terms, owner }));
        (self.waiting.len() as Index - 1, reply)
    }
}

impl Batch {
    /// Adds the `call` of `cost` bytes. Does not ask for it if the batch is full or sealed.
    pub(crate) fn join(
        self: &Arc<Self>,
        cost: usize,
        call: impl FnOnce() -> Option<(Held, Terms)>,
    ) -> Option<Ticket> {
        let mut calls = self.calls.lock();
        let is_open = (1..MAX_CALLS).contains(&calls.requests.len());
        let room = calls.room.checked_sub(cost).filter(|_| is_open)?;
        let (index, reply) = calls.push(call()?);
        calls.room = room;
        Some(Ticket { batch: Arc::downgrade(self), index, reply })
    }

    /// Takes the requests, each with the time that it has left now. No call joins after this.
    pub(crate) fn seal(&self, now: Instant) -> Vec<Held> {
        let Calls { requests, waiting, .. } = &mut *self.calls.lock();
        for (request, call) in requests.iter_mut().zip(waiting) {
            let deadline = call.as_ref().map_or(now, |call| call.terms.deadline);
            set_time_left(&mut request.message.buf, deadline.saturating_duration_since(now));
        }
        std::mem::take(requests)
    }

    /// Takes a call out of the batch, unless it has ended.
    pub(crate) fn take(&self, index: Index) -> Option<Waiting> {
        self.calls.lock().waiting.get_mut(usize::from(index))?.take()
    }

    /// The same, and has the peer told to cancel it.
    fn cancel(&self, index: Index) -> Option<Waiting> {
        let call = self.take(index)?;
        self.calls.lock().cancelled.push(index);
        self.changed.notify_one();
        Some(call)
    }

    /// Fails the calls whose deadlines have passed, and returns the next deadline.
    pub(crate) fn expire(&self, now: Instant) -> Option<Instant> {
        loop {
            let calls = self.calls.lock();
            let deadlines = (0..)
                .zip(&calls.waiting)
                .filter_map(|(index, call)| Some((call.as_ref()?.terms.deadline, index)));
            let (deadline, index) = deadlines.min()?;
            drop(calls);
            if deadline > now {
                return Some(deadline);
            }
            self.cancel(index)
                .into_iter()
                .for_each(|call| call.end(Err(CallError::DeadlinePassed)));
        }
    }

    /// Seals the batch, and fails the calls that still wait.
    pub(crate) fn fail(&self, reason: &AssociationError) {
        drop(self.seal(Instant::now()));
        let waiting = std::mem::take(&mut self.calls.lock().waiting);
        waiting
            .into_iter()
            .flatten()
            .for_each(|call| call.end(Err(CallError::ConnectionLost(reason.clone()))));
    }

    /// Whether no call waits for a reply any more.
    pub(crate) fn is_over(&self) -> bool {
        self.calls.lock().waiting.iter().rev().all(Option::is_none)
    }

    pub(crate) fn take_cancelled(&self) -> Vec<Index> {
        std::mem::take(&mut self.calls.lock().cancelled)
    }
}

impl Waiting {
    pub(crate) fn end(self, reply: Reply) {
        self.conclude(reply)();
    }

    /// Ends the call, and returns the function that tells its owner.
    pub(crate) fn conclude(self, reply: Reply) -> impl FnOnce() + Send + use<> {
        let Self { terms: Terms { permit, typed, .. }, owner } = self;
        if let Ok(response) = &reply {
            permit.finish(is_success(response, typed));
        }
        drop(permit);
        move || drop(owner.send(reply))
    }
}

impl Future for Ticket {
    type Output = Reply;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reply> {
        let abandoned = |_| Err(CallError::ConnectionLost(AssociationError::ShuttingDown));
        Pin::new(&mut self.reply).poll(cx).map(|reply| reply.unwrap_or_else(abandoned))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.reply.is_terminated()
            && let Some(batch) = self.batch.upgrade()
        {
            batch.cancel(self.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(rtt_micros: u64, sent_packets: u64, lost_packets: u64) -> LinkStats {
        let rtt = Duration::from_micros(rtt_micros);
        LinkStats {
            rtt,
            congestion_window: 60_000,
            sent_packets,
            lost_packets,
            ..LinkStats::default()
        }
    }

    #[test]
    fn only_a_fast_path_gets_batches() {
        let sizes = [0, 200, 2000, 20_000].map(|rtt| Sizer::default().size(&path(rtt, 10, 0)));
        assert_eq!(sizes, [MAX_REQUESTS, MAX_REQUESTS, 15_000, 0]);
    }

    #[test]
    fn batches_pause_after_a_loss_and_then_grow() {
        let mut sizer = Sizer::default();
        let sizes = [1000, 1199, 1200, 2000, 9000].map(|sent| sizer.size(&path(200, sent, 1)));
        assert_eq!(sizes, [0, 0, 2400, 12_000, MAX_REQUESTS]);
        assert_eq!(sizer.size(&path(200, 20, 1)), 0, "another connection");
    }
}
