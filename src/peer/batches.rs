//! The batches of calls that this node sends to a peer: which one is open, how large it may get, and who waits for each response.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Notify, oneshot};

use super::active_link::DynLink;
use super::limits::Held;
use crate::link::{BidiError, ReceiveHalf};
use crate::stats::LinkStats;
use crate::sync::Mutex;
use crate::wire::batch::{BatchId, Index, MAX_CALLS, MAX_REQUESTS};

/// A batch takes at most so long at the connection's rate. On a slow path the link is the limit, and not the CPU.
const MAX_DURATION: Duration = Duration::from_micros(500);
/// A batch may have so many bytes for each packet since the last loss. So about one batch in a hundred meets a loss.
const BYTES_PER_CLEAN_PACKET: u64 = 12;
/// A path that suits no batch of two packets gets none.
const MIN_SIZE: usize = 2400;

type Request = Held<BytesMut>;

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
    pub(crate) link: Arc<dyn DynLink>,
    calls: Mutex<Calls>,
    /// Notified when a call is cancelled, or its response has moved.
    pub(crate) changed: Notify,
}

struct Calls {
    /// Empty once the batch is sealed.
    requests: Vec<Request>,
    /// How many more bytes may join.
    room: usize,
    waiting: Vec<Option<oneshot::Sender<Reply>>>,
    /// Those of which the peer does not know yet.
    cancelled: Vec<Index>,
}

/// What becomes of a call in a batch.
pub(crate) enum Reply {
    /// The response, without its prefix.
    Message(Bytes),
    /// A large response follows on this stream.
    Moved(Box<dyn ReceiveHalf>),
    Failed(BidiError),
}

/// A call's place in a batch. Dropping it before the reply cancels the call.
pub(crate) struct Ticket {
    batch: Arc<Batch>,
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
    /// Adds a call of `cost` bytes to the open batch. Does not call `request` if there is none on `link`, or it is full.
    pub(crate) fn join(
        &self,
        link: &Arc<dyn DynLink>,
        cost: usize,
        request: impl FnOnce() -> Option<Request>,
    ) -> Option<Ticket> {
        let newest = self.0.lock().newest.upgrade();
        newest.filter(|batch| Arc::ptr_eq(&batch.link, link))?.join(cost, request)
    }

    /// How many bytes a batch on `link` may have now.
    pub(crate) fn size(&self, link: &dyn DynLink) -> usize {
        let path = link.stats();
        self.0.lock().sizer.size(&path)
    }

    /// Begins a batch with `request`, and with `room` for further bytes.
    pub(crate) fn begin(&self, link: &Arc<dyn DynLink>, room: usize, request: Request) -> Ticket {
        let (reply_to, reply) = oneshot::channel();
        let (mut requests, mut waiting) =
            (Vec::with_capacity(MAX_CALLS), Vec::with_capacity(MAX_CALLS));
        requests.push(request);
        waiting.push(Some(reply_to));
        let calls = Mutex::new(Calls { requests, room, waiting, cancelled: Vec::new() });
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
        Ticket { batch, index: 0, reply }
    }

    /// How many batches have begun.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().next_id
    }

    /// Passes the stream of a moved response to its call. Drops it if that call has ended.
    pub(crate) fn on_moved(&self, id: BatchId, index: Index, response: Box<dyn ReceiveHalf>) {
        let batch = self.0.lock().by_id.get(&id).and_then(Weak::upgrade);
        if let Some(batch) = batch {
            batch.reply(index, Reply::Moved(response));
            batch.changed.notify_one();
        }
    }
}

impl Batch {
    fn join(
        self: Arc<Self>,
        cost: usize,
        request: impl FnOnce() -> Option<Request>,
    ) -> Option<Ticket> {
        let mut calls = self.calls.lock();
        let index = calls.requests.len();
        let room = calls.room.checked_sub(cost).filter(|_| (1..MAX_CALLS).contains(&index))?;
        let (reply_to, reply) = oneshot::channel();
        calls.requests.push(request()?);
        calls.waiting.push(Some(reply_to));
        calls.room = room;
        drop(calls);
        Some(Ticket { batch: self, index: index as Index, reply })
    }

    /// Takes the requests. No call joins after this.
    pub(crate) fn seal(&self) -> Vec<Request> {
        std::mem::take(&mut self.calls.lock().requests)
    }

    /// Returns whether other calls still wait.
    pub(crate) fn reply(&self, index: Index, reply: Reply) -> bool {
        let mut calls = self.calls.lock();
        let waiting = &mut calls.waiting;
        let call = waiting.get_mut(usize::from(index)).and_then(Option::take);
        let others_wait = waiting.iter().rev().any(Option::is_some);
        drop(calls);
        if let Some(call) = call {
            let _ = call.send(reply);
        }
        others_wait
    }

    /// Seals the batch, and fails the calls that still wait.
    pub(crate) fn fail(&self, error: &BidiError) {
        drop(self.seal());
        let waiting = std::mem::take(&mut self.calls.lock().waiting);
        for call in waiting.into_iter().flatten() {
            let _ = call.send(Reply::Failed(error.clone()));
        }
    }

    /// Whether no call waits for a reply any more.
    pub(crate) fn is_over(&self) -> bool {
        self.calls.lock().waiting.iter().all(Option::is_none)
    }

    pub(crate) fn take_cancelled(&self) -> Vec<Index> {
        std::mem::take(&mut self.calls.lock().cancelled)
    }
}

impl Ticket {
    pub(crate) fn batch(&self) -> &Arc<Batch> {
        &self.batch
    }

    pub(crate) async fn reply(mut self) -> Reply {
        (&mut self.reply).await.unwrap_or(Reply::Failed(BidiError::Reset(0)))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.reply.is_terminated() {
            return;
        }
        let mut calls = self.batch.calls.lock();
        if let Some(_call) = calls.waiting.get_mut(usize::from(self.index)).and_then(Option::take) {
            calls.cancelled.push(self.index);
            drop(calls);
            self.batch.changed.notify_one();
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
