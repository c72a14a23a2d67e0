//! The sending side of a stream: writes within its window, at the priority that the ledger assigns.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, Bytes};
use quinn::{SendStream, StoppedError, VarInt, WriteError};
use tokio::sync::{Notify, SetOnce};

use super::account::Stream;
use super::receive::Inbound;
use super::shares::{Class, Policy, Priority};
use super::state::{Flow, FlowTask, Job};
use super::stop::{StopWatcher, Watched};
use crate::backend::{BidiError, SendHalf, Traffic, Waiting};
use crate::error::AssociationError;
use crate::node_state::decisions::{log_decision, logs_decisions};
use crate::util::sync::Mutex;
use crate::wire::flow::Message;
use crate::wire::frame::CHUNK;

/// A message up to this length gets no account while the link is idle, because that would cost a tenth of its CPU time.
const TINY: usize = 256;

/// Writes a stream. Dropping it resets the stream, unless it is finished and its end was awaited.
pub(crate) struct Sender {
    outbound: Arc<Outbound>,
    policy: Policy,
    /// How many bytes were written without an account in the ledger; `None` once there is one.
    unbooked: Option<usize>,
    /// While this is pending, quinn has a record of the stream, which a reset would [leak](super::stop).
    stopped: Option<Stopped>,
    /// Whether the flow task has taken over the stream and its account.
    is_detached: bool,
}

type Stopped = Waiting<Result<Option<VarInt>, StoppedError>>;

/// What a stream's writer shares with the flow task.
pub(in crate::backend::quic) struct Outbound {
    flow: Arc<Flow>,
    id: u64,
    /// `None` after the end.
    stream: Mutex<Option<Open>>,
    /// Set when nothing more can be sent.
    end: SetOnce<Result<(), BidiError>>,
    /// Tells its watcher that the end is near.
    ending: Notify,
}

struct Open {
    stream: SendStream,
    priority: Priority,
    finished: bool,
    /// The writer that quinn has blocked last.
    writer: Option<Waker>,
    /// The other direction, until the stream has a [`StopWatcher`].
    reverse: Option<Arc<Inbound>>,
    /// Held here, so that a stream that has ended does not keep the connection and its socket open.
    _task: Arc<FlowTask>,
}

impl Open {
    /// If the stream is queued in quinn, this takes effect after its next packet.
    fn set(&mut self, priority: Priority) {
        if std::mem::replace(&mut self.priority, priority) != priority {
            let _ = self.stream.set_priority(priority as i32);
        }
    }
}

/// A piece of a stream that quinn holds until it is acknowledged.
struct Piece {
    bytes: Bytes,
    flow: Arc<Flow>,
    id: u64,
    range: Range<u64>,
    /// Of the connection's credit.
    spent: u64,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        self.flow.ledger().release(self.id, &self.range, self.spent);
    }
}

impl Sender {
    /// `reverse` is the other direction of a bidirectional stream.
    pub(in crate::backend::quic) fn new(
        task: &Arc<FlowTask>,
        stream: SendStream,
        reverse: Option<Arc<Inbound>>,
    ) -> Self {
        let outbound = Arc::new(Outbound {
            flow: Arc::clone(&task.flow),
            id: stream.id().into(),
            stream: Mutex::new(Some(Open {
                stream,
                priority: Priority::Shared,
                finished: false,
                writer: None,
                reverse,
                _task: Arc::clone(task),
            })),
            end: SetOnce::new(),
            ending: Notify::new(),
        });
        Self {
            outbound,
            policy: Traffic::Call.into(),
            unbooked: Some(0),
            stopped: None,
            is_detached: false,
        }
    }

    pub(in crate::backend::quic) fn shared(&self) -> Arc<Outbound> {
        Arc::clone(&self.outbound)
    }

    fn open_account(&mut self) {
        if let Some(offset) = self.unbooked.take() {
            let stream = Arc::downgrade(&self.outbound);
            let flow = &self.outbound.flow;
            let memory = flow.memory().filter(|_| self.policy.class() == Some(Class::ByteStreams));
            let memory = memory.map(|memory| memory.send_buffers.charge(0));
            flow.ledger().insert(self.outbound.id, stream, offset as u64, memory);
        }
    }

    /// Lets the flow task see a finished stream to its end. What is left is within its credit, so it is soon acknowledged.
    fn detach(&mut self, mut stream: SendStream, stopped: Stopped) {
        self.is_detached = true;
        let _ = self.outbound.end.set(Ok(()));
        let outbound = Arc::clone(&self.outbound);
        self.outbound.flow.spawn(async move {
            if stopped.await != Ok(None) {
                // quinn would keep the pieces, and the capacity that they hold, until the connection's last handle is dropped.
                let _ = stream.reset(VarInt::from_u32(0));
            }
            outbound.flow.ledger().remove(outbound.id);
        });
    }
}

impl SendHalf for Sender {
    fn set_traffic(&mut self, traffic: Traffic) {
        self.policy = traffic.into();
        if traffic == Traffic::ByteStream
            && let Some(Open { reverse: Some(reverse), .. }) = &*self.outbound.stream.lock()
        {
            reverse.announces_stop.store(true, Ordering::Relaxed);
        }
        // A batch may be tiny, as a call may.
        if traffic != Traffic::Batch {
            self.open_account();
        }
    }

    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, BidiError>> {
        self.open_account();
        let mut ledger = self.outbound.flow.ledger();
        let capacity = ledger.poll_capacity(self.outbound.id, cx);
        if capacity.is_ready() {
            return capacity.map(|capacity| capacity.or_else(|error| self.outbound.fail(error)));
        }
        let needs_credit = ledger.on_blocked(self.outbound.id);
        let shortage =
            if logs_decisions!() { ledger.describe_shortage(self.outbound.id) } else { None };
        drop(ledger);
        if let Some(state) = shortage {
            log_decision!(state, "holding a stream to its initial window for lack of memory");
        }
        if needs_credit {
            self.outbound.flow.submit(Job::RenewCredit);
        }
        // A peer that has stopped the stream returns no credit.
        if self.stopped.is_some() || self.outbound.is_lane() {
            ready!(self.poll_done(cx))?;
        } else {
            self.outbound.watch();
            let Some(end) = self.outbound.end.get() else { return Poll::Pending };
            end.clone()?;
        }
        Poll::Ready(Err(BidiError::Reset(0)))
    }

    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>> {
        if let Some(offset) = self.unbooked.map(|offset| offset + bytes.len())
            && offset <= TINY
            && self.outbound.flow.ledger().is_idle()
        {
            let written = self.outbound.write(&mut self.outbound.stream.lock(), cx, bytes);
            self.unbooked = Some(offset - bytes.len());
            return written;
        }
        let capacity = ready!(self.poll_capacity(cx))?;
        let len = if bytes.len() > capacity { capacity.min(CHUNK) } else { bytes.len() };
        let (flow, id) = (&self.outbound.flow, self.outbound.id);
        let mut stream = self.outbound.stream.lock();
        let Some(booking) = flow.ledger().book(id, self.policy, len as u64) else {
            return Poll::Ready(self.outbound.fail(BidiError::Reset(0)));
        };
        if booking.contended {
            flow.submit(Job::Schedule);
        }
        if booking.needs_credit {
            flow.submit(Job::RenewCredit);
        }
        if booking.tight {
            flow.submit(Job::Tune(id));
        }
        if let Some(out) = &mut *stream {
            out.set(booking.priority);
        }
        let piece = Piece {
            bytes: bytes.slice(..len),
            flow: Arc::clone(flow),
            id,
            range: booking.range,
            spent: booking.spent,
        };
        let mut piece = Bytes::from_owner(piece);
        let written = self.outbound.write(&mut stream, cx, &mut piece);
        if !piece.is_empty() {
            flow.ledger().unbook(id, piece.len() as u64);
        }
        bytes.advance(len - piece.len());
        written
    }

    fn finish(&mut self) {
        if let Some(out) = &mut *self.outbound.stream.lock() {
            out.finished = true;
            let _ = out.stream.finish();
        }
        if self.unbooked.is_none() {
            self.outbound.flow.ledger().finish(self.outbound.id);
            self.outbound.ending.notify_one();
        }
    }

    fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BidiError>> {
        if self.stopped.is_none() {
            let stream = self.outbound.stream.lock();
            self.stopped = stream.as_ref().map(|out| Box::pin(out.stream.stopped()) as _);
        }
        if let Some(stopped) = &mut self.stopped {
            self.outbound.on_stopped(ready!(Pin::new(stopped).poll(cx)));
            self.stopped = None;
        }
        Poll::Ready(self.outbound.outcome())
    }

    fn reset(&mut self, code: u64) {
        if let Some(stopped) = self.stopped.take() {
            let finished = self.outbound.stream.lock().take_if(|out| out.finished);
            if let Some(out) = finished {
                return self.detach(out.stream, stopped);
            }
        }
        self.outbound.close(Ok(()), code);
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        // quinn would finish the stream, and the peer would take a truncated message for a whole one.
        self.reset(0);
        if self.unbooked.is_none() && !self.is_detached {
            self.outbound.flow.ledger().remove(self.outbound.id);
        }
    }
}

impl Outbound {
    /// Waits until nothing more can be sent. An error if the peer has stopped the stream, or the connection has ended.
    pub(in crate::backend::quic) async fn end(self: &Arc<Self>) -> Result<(), BidiError> {
        self.watch();
        self.end.wait().await.clone()
    }

    pub(in crate::backend::quic) fn set_read_ahead(&self, bytes: u64) {
        self.flow.ledger().set_read_ahead(self.id, bytes);
    }

    pub(in crate::backend::quic) fn lift_window(&self) {
        self.flow.ledger().lift_window(self.id);
    }

    pub(in crate::backend::quic) async fn ended(&self) {
        self.end.wait().await;
    }

    pub(in crate::backend::quic) fn send_verdict(&self, verdict: Result<(), u64>) {
        self.flow.send(Message::Verdict { stream: self.id, verdict });
    }

    pub(in crate::backend::quic) async fn verdict(&self) -> Result<(), BidiError> {
        poll_fn(|cx| self.flow.ledger().poll_verdict(self.id, cx)).await
    }

    fn write(
        &self,
        stream: &mut Option<Open>,
        cx: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>> {
        let Some(out) = stream else {
            return Poll::Ready(self.fail(BidiError::Reset(0)));
        };
        // quinn remembers the waker, so the future may be dropped.
        let written = pin!(out.stream.write_chunks(std::slice::from_mut(bytes))).poll(cx);
        out.writer = written.is_pending().then(|| cx.waker().clone());
        let error = match ready!(written) {
            Ok(_) => return Poll::Ready(Ok(())),
            Err(WriteError::ConnectionLost(e)) => BidiError::Link(self.flow.closing.error(&e)),
            Err(WriteError::Stopped(code)) => BidiError::Reset(code.into()),
            Err(_) => BidiError::Reset(0),
        };
        let _ = self.end.set(Err(error.clone()));
        Poll::Ready(Err(error))
    }

    /// Lanes are few, so their records in quinn do not matter. Bit 1 of an id marks them.
    fn is_lane(&self) -> bool {
        self.id & 2 != 0
    }

    /// Starts the stream's watcher, unless it has one.
    fn watch(self: &Arc<Self>) {
        let reverse = self.stream.lock().as_mut().and_then(|out| out.reverse.take());
        if let Some(reverse) = reverse {
            let is_announced = reverse.announces_stop.load(Ordering::Relaxed);
            let outbound = Arc::<Self>::clone(self);
            self.flow.submit(Job::Watch(StopWatcher { outbound, is_announced }));
        }
    }

    fn on_stopped(&self, stopped: Result<Option<VarInt>, StoppedError>) {
        let end = match stopped {
            Ok(None) => {
                // The peer has everything, so there is nothing to reset.
                let _ = self.end.set(Ok(()));
                return drop(self.stream.lock().take());
            }
            Ok(Some(code)) => Err(BidiError::Reset(code.into())),
            Err(StoppedError::ConnectionLost(e)) => {
                Err(BidiError::Link(self.flow.closing.error(&e)))
            }
            Err(_) => Err(BidiError::Reset(0)),
        };
        self.close(end, 0);
    }

    /// Frees the stream in quinn. The reset has no effect if the peer has received everything.
    fn close(&self, end: Result<(), BidiError>, code: u64) {
        let mut stream = self.stream.lock();
        let Some(mut out) = stream.take() else { return };
        let failed = end.is_err();
        let _ = self.end.set(end);
        let _ = out.stream.reset(VarInt::try_from(code).unwrap_or(VarInt::MAX));
        if failed {
            // Its writer may wait for credit, or in quinn. It may also never look again.
            self.flow.ledger().remove(self.id);
            out.writer.into_iter().for_each(Waker::wake);
        }
    }

    /// The error with which the stream has ended, or else `error`.
    fn fail<T>(&self, error: BidiError) -> Result<T, BidiError> {
        self.outcome().and(Err(error))
    }

    fn outcome(&self) -> Result<(), BidiError> {
        self.end.get().cloned().unwrap_or(Ok(()))
    }
}

impl Stream for Outbound {
    fn expect_stop(self: Arc<Self>) {
        self.ending.notify_one();
        self.watch();
    }

    fn reprioritize(&self) {
        let mut stream = self.stream.lock();
        let priority = self.flow.ledger().priority(self.id);
        if let (Some(out), Some(priority)) = (&mut *stream, priority) {
            out.set(priority);
        }
    }
}

impl Watched for Outbound {
    fn end_signal(&self) -> &SetOnce<Result<(), BidiError>> {
        &self.end
    }

    fn ending(&self) -> &Notify {
        &self.ending
    }

    fn probe(&self, suspicion: bool) -> bool {
        let over = match &mut *self.stream.lock() {
            // quinn forgets an acknowledged stream, and refuses a second `finish` unless the stream was stopped.
            Some(out) if out.finished => {
                Poll::Ready(out.stream.priority().is_err() || out.stream.finish().is_ok())
            }
            Some(out) if suspicion => {
                // quinn keeps one waker for each stream.
                let cx = &mut Context::from_waker(out.writer.as_ref().unwrap_or(Waker::noop()));
                Pin::new(&mut out.stream).poll_write(cx, &[]).map(|written| written.is_err())
            }
            _ => Poll::Ready(false),
        };
        if over == Poll::Ready(true) {
            self.settle();
        }
        over.is_ready()
    }

    fn settle(&self) {
        let Some(stopped) = self.stream.lock().as_ref().map(|out| out.stream.stopped()) else {
            return;
        };
        if let Poll::Ready(stopped) = pin!(stopped).poll(&mut Context::from_waker(Waker::noop())) {
            self.on_stopped(stopped);
        }
    }

    fn abandon(&self) {
        if !self.end.initialized() {
            self.close(Err(BidiError::Link(AssociationError::ShuttingDown)), 0);
        }
    }
}
