//! The receiving side of a stream: drains it from quinn, and tells the peer how far the application has read.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::{BufMut, Bytes};
use quinn::{Dir, ReadError, RecvStream, VarInt};
use tokio::sync::SetOnce;

use super::buffer::Buffer;
use super::credit::MIN_WINDOW;
use super::reads::{End, read_all, read_unordered};
use super::reassembly::Reassembly;
use super::state::{Drained, Flow, FlowTask, Job, Terms};
use crate::backend::{BidiError, ReceiveHalf};
use crate::error::AssociationError;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Charge;
use crate::util::sync::Mutex;
use crate::wire::flow::{INITIAL_WINDOW, Message};

/// The read offset is reported in steps of this fraction of the window.
const REPORT_STEPS: u64 = 8;

/// However many windows others have, a stream may get one byte of window for so many that were read.
const READ_PER_WINDOW: u64 = 4;

/// A stream that may have more bytes than this in flight gets a [`Reassembly`]. Ordered reads cost less CPU time.
const MAX_ORDERED_WINDOW: u64 = 1024 * 1024;

/// Reads a stream. Dropping it before the end tells the peer to stop.
pub(crate) struct Receiver {
    inbound: Arc<Inbound>,
}

/// What a stream's reader shares with the flow task. It is also the waker that quinn holds for the stream.
pub(in crate::backend::quic) struct Inbound {
    flow: Arc<Flow>,
    id: u64,
    /// Whether the flow task is going to drain the stream.
    queued: AtomicBool,
    /// Set for a byte stream whose two sides send [`Message::Stopped`].
    pub(super) announces_stop: AtomicBool,
    state: Mutex<State>,
    /// Set when nothing more will arrive.
    end: SetOnce<Result<(), BidiError>>,
}

#[derive(Default)]
struct State {
    /// `None` after the end.
    stream: Option<RecvStream>,
    /// Held as long as `stream`, so that unread bytes do not keep the connection and its socket open.
    task: Option<Arc<FlowTask>>,
    buffer: Buffer,
    /// Whether the bytes that have arrived before a reset are still read.
    keeps_unread: bool,
    /// Stays until the end, because quinn cannot return to ordered reads.
    reassembly: Option<Reassembly>,
    /// Whether the first bytes are to be read unordered, which alone makes quinn shrink the stream's index of chunks. It passes
    /// that on from one bidirectional stream to another, so hundreds of them would each grow to the longest burst ever.
    shrinks: bool,
    /// How many bytes the application has read, and how many of them the peer knows of.
    consumed: u64,
    reported: u64,
    reader: Option<Waker>,
    /// The window beyond the base. `None` until the stream is registered for requests.
    extra: Option<Charge>,
    /// The unread bytes that neither the stream's first window nor `extra` covers.
    backlog: Option<Charge>,
    /// Those in its first window. `None` while somebody holds a reservation for that.
    unreserved: Option<Charge>,
    /// Whether the reader has run out of bytes since the peer's last request for a window.
    has_waited: bool,
}

impl Receiver {
    pub(in crate::backend::quic) fn new(task: &Arc<FlowTask>, stream: RecvStream) -> Self {
        let (id, shrinks) = (stream.id().into(), stream.id().dir() == Dir::Bi);
        let inbound = Arc::new(Inbound {
            flow: Arc::clone(&task.flow),
            id,
            queued: AtomicBool::new(false),
            announces_stop: AtomicBool::new(false),
            state: Mutex::new(State {
                stream: Some(stream),
                task: Some(Arc::clone(task)),
                shrinks,
                ..State::default()
            }),
            end: SetOnce::new(),
        });
        inbound.fill(&mut inbound.state.lock());
        Self { inbound }
    }

    pub(in crate::backend::quic) fn shared(&self) -> Arc<Inbound> {
        Arc::clone(&self.inbound)
    }

    /// Whether the peer's tells may take so many `bytes` more.
    pub(in crate::backend::quic) fn may_read(&self, bytes: usize) -> bool {
        self.inbound.flow.memory().is_none_or(|memory| memory.tells.has_room(bytes as u64))
    }

    /// Waits for bytes, and passes up to `max` of them to `take`. Returns `false` at the end of the stream.
    pub(in crate::backend::quic) fn poll_chunks(
        &mut self,
        cx: &Context<'_>,
        max: usize,
        mut take: impl FnMut(Bytes),
    ) -> Poll<Result<bool, BidiError>> {
        let inbound = &self.inbound;
        let mut state = inbound.state.lock();
        if state.buffer.len() == 0 {
            if let Some(end) = inbound.end.get() {
                return Poll::Ready(end.clone().map(|()| false));
            }
            state.reader = Some(cx.waker().clone());
            state.has_waited = true;
            return Poll::Pending;
        }
        let mut left = max;
        while left > 0
            && let Some(chunk) = state.buffer.pop(left)
        {
            left -= chunk.len();
            take(chunk);
        }
        state.consumed += (max - left) as u64;
        inbound.charge_backlog(&mut state);
        let due = state.consumed - state.reported >= inbound.report_step(&state);
        if due && state.stream.is_some() {
            state.reported = state.consumed;
            inbound.flow.consumed(inbound.id, state.consumed);
            inbound.register(&mut state);
        }
        Poll::Ready(Ok(true))
    }
}

impl ReceiveHalf for Receiver {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut dyn BufMut,
    ) -> Poll<Result<(), BidiError>> {
        if buf.remaining_mut() == 0 {
            return Poll::Ready(Ok(()));
        }
        self.poll_chunks(cx, buf.remaining_mut(), |chunk| buf.put_slice(&chunk)).map_ok(drop)
    }

    fn poll_slices(
        &mut self,
        cx: &mut Context<'_>,
        max: usize,
        take: &mut dyn FnMut(Bytes),
    ) -> Poll<Result<bool, BidiError>> {
        self.poll_chunks(cx, max, take)
    }

    fn keep_unread(&mut self) {
        self.inbound.state.lock().keeps_unread = true;
    }

    fn stop(&mut self, code: u64) {
        let mut state = self.inbound.state.lock();
        state.buffer = Buffer::default();
        state.reassembly = None;
        state.backlog = None;
        state.unreserved.iter_mut().for_each(|charge| charge.set(0));
        self.inbound.unregister(&mut state);
        if state.reported > 0 {
            self.inbound.flow.offsets.lock().remove(&self.inbound.id);
        }
        if let Some(mut stream) = state.stream.take() {
            let _ = stream.stop(VarInt::try_from(code).unwrap_or(VarInt::MAX));
            let _ = self.inbound.end.set(Ok(()));
            if self.inbound.announces_stop.load(Ordering::Relaxed) {
                self.inbound.flow.send(Message::Stopped { stream: self.inbound.id });
            }
            state.task = None;
        }
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.stop(0);
    }
}

impl Inbound {
    /// Waits until nothing more will arrive. An error if the peer has reset the stream, or the connection has ended.
    pub(in crate::backend::quic) async fn ended(&self) -> Result<(), BidiError> {
        self.end.wait().await.clone()
    }

    pub(in crate::backend::quic) fn unread(&self) -> usize {
        self.state.lock().buffer.len()
    }

    pub(in crate::backend::quic) fn charge_unread(&self) {
        let mut state = self.state.lock();
        state.unreserved = self.flow.memory().map(|memory| memory.unread.charge(0));
        if state.stream.is_none() {
            // The application may keep these bytes for long, and they need no window any more.
            self.unregister(&mut state);
            state.buffer.compact();
        }
        self.charge_backlog(&mut state);
    }

    /// The window that costs the peer no credit.
    fn window(state: &State) -> u64 {
        INITIAL_WINDOW + state.extra.as_ref().map_or(0, Charge::bytes)
    }

    /// A peer that leaves more bytes unread has broken the protocol.
    fn limit(&self, state: &State) -> u64 {
        // Only the sender knows which bytes have cost credit. But no share is as large as half of the total, and a byte counts at
        // most twice: as unread, and as credit that is not settled yet.
        let is_within_credit =
            |terms: &&Terms| terms.memory.read_ahead.held() <= terms.memory.account.total();
        let with_credit = self.flow.terms.get().filter(is_within_credit);
        Self::window(state).max(with_credit.map_or(0, |terms| terms.max_window + MIN_WINDOW))
    }

    fn report_step(&self, state: &State) -> u64 {
        // With credit the window is much larger, but the peer may run out of it.
        let with_credit = self.flow.terms.get().map_or(0, |terms| terms.max_window / REPORT_STEPS);
        // Small steps behind a long backlog would make the peer send small packets (the silly window syndrome).
        (Self::window(state).max(state.buffer.len() as u64) / REPORT_STEPS)
            .max(with_credit.min(INITIAL_WINDOW / 2))
    }

    fn charge_backlog(&self, state: &mut State) {
        if let Some(unreserved) = &mut state.unreserved {
            unreserved.set(INITIAL_WINDOW.min(state.buffer.len() as u64));
        }
        let bytes = (state.buffer.len() as u64).saturating_sub(Self::window(state));
        match (&mut state.backlog, self.flow.memory()) {
            (Some(backlog), _) => backlog.set(bytes),
            (None, Some(memory)) if bytes > 0 => {
                state.backlog = Some(memory.read_ahead.charge(bytes))
            }
            (None, _) => {}
        }
    }

    /// Lets the peer's requests reach the stream. That waits for the first report, so the window of an unread stream does not grow.
    fn register(self: &Arc<Self>, state: &mut State) {
        // A lane's first read may take most of a window before it finds that it has to wait. Bit 1 of an id marks lanes.
        let is_read = self.id & 2 == 0 || state.consumed >= Self::window(state);
        if is_read
            && state.extra.is_none()
            && let Some(memory) = self.flow.memory()
        {
            state.extra = Some(memory.windows.charge(0));
            self.flow.submit(Job::Register(self.id, Arc::<Self>::downgrade(self)));
        }
    }

    fn unregister(&self, state: &mut State) {
        if state.extra.take().is_some() {
            self.flow.submit(Job::Unregister(self.id));
        }
    }

    /// Takes all that quinn has. quinn wakes `self` when it has more.
    fn fill(self: &Arc<Self>, state: &mut State) {
        self.take_from_quinn(state);
        if state.reader.is_none() && self.flow.is_under_pressure() {
            // Nobody may read these bytes for long, and their packets are larger than their charge.
            state.buffer.compact();
        }
        self.charge_backlog(state);
    }

    fn take_from_quinn(self: &Arc<Self>, state: &mut State) {
        let window = self.limit(state);
        let in_flight = Self::window(state) + self.flow.credit_given.load(Ordering::Relaxed);
        let Some(stream) = &mut state.stream else { return };
        let waker = Waker::from(Arc::clone(self));
        let cx = &mut Context::from_waker(&waker);
        let read = if state.shrinks && state.reassembly.is_none() {
            // With nothing buffered, quinn would change the order and keep the index.
            let peeked = pin!(stream.read_chunk(0, true)).poll(cx);
            match peeked {
                Poll::Ready(Ok(Some(_))) => {
                    state.reassembly = Some(Reassembly::default());
                    return self.take_from_quinn(state);
                }
                read => read.map_ok(|_| End::Finished),
            }
        } else if in_flight.min(window) > MAX_ORDERED_WINDOW || state.reassembly.is_some() {
            let reassembly = state.reassembly.get_or_insert_default();
            read_unordered(cx, stream, reassembly, &mut state.buffer, state.consumed, window)
        } else {
            read_all(cx, stream, &mut state.buffer, window)
        };
        let Poll::Ready(read) = read else { return };
        let end = match read {
            Ok(End::Finished) => Ok(()),
            Ok(End::Overrun) => {
                let reason = AssociationError::Protocol(
                    "the peer exceeded a stream's flow control window".into(),
                );
                self.flow.submit(Job::Close(Box::new(reason.clone())));
                Err(BidiError::Link(reason))
            }
            Err(ReadError::ConnectionLost(e)) => Err(BidiError::Link(self.flow.closing.error(&e))),
            Err(ReadError::Reset(code)) => Err(BidiError::Reset(code.into())),
            Err(_) => Err(BidiError::Reset(0)),
        };
        match end {
            Ok(()) => {}
            Err(BidiError::Reset(_)) if state.keeps_unread => {}
            Err(BidiError::Reset(_)) => state.buffer = Buffer::default(),
            // quinn would keep what lies behind a gap until the connection's last stream is dropped.
            Err(BidiError::Link(_)) => drop(stream.stop(VarInt::from_u32(0))),
        }
        if let Some(extra) = &mut state.extra {
            extra.shrink_to(state.buffer.len() as u64);
        }
        state.stream = None;
        state.task = None;
        state.reassembly = None;
        let _ = self.end.set(end);
    }
}

impl Drained for Inbound {
    fn drain(self: Arc<Self>) {
        self.queued.store(false, Ordering::SeqCst);
        let mut state = self.state.lock();
        // What is left from the last time is a backlog.
        state.buffer.compact();
        self.fill(&mut state);
        let has_news = state.buffer.len() > 0 || state.stream.is_none();
        let reader = state.reader.take_if(|_| has_news);
        drop(state);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    fn resize(&self, wanted: u64) -> u64 {
        let state = &mut *self.state.lock();
        let (window, unread) = (Self::window(state), state.buffer.len() as u64);
        let (Some(extra), Some(terms)) = (&mut state.extra, self.flow.terms.get()) else {
            return 0;
        };
        // A whole window may arrive in one burst, before any reader can run.
        let keeps_up =
            std::mem::take(&mut state.has_waited) || unread <= INITIAL_WINDOW.max(window / 2);
        if wanted < extra.bytes() {
            let needed = state.reassembly.as_ref().map_or(0, |r| r.needed_window(state.consumed));
            extra.shrink_to(wanted.max(unread.max(needed).saturating_sub(window - extra.bytes())));
            // What was not reported yet may be most of the smaller window.
            state.reported = state.consumed;
            self.flow.consumed(self.id, state.consumed);
        } else if keeps_up && state.stream.is_some() {
            let wanted = wanted.min(terms.max_window.saturating_sub(INITIAL_WINDOW));
            // The windows of streams that have stalled must not starve one that has been read for long.
            extra.grow_towards_with_earned(wanted, state.consumed / READ_PER_WINDOW);
        } else if !keeps_up && wanted > extra.bytes() {
            // A larger window would only hold a longer backlog.
            log_decision!(
                peer = %terms.memory.address,
                stream = self.id,
                state = format_args!("{unread} of its {window} bytes are unread"),
                "refusing a stream a larger window, because its reader is slow"
            );
        }
        extra.bytes()
    }
}

impl Wake for Inbound {
    /// quinn calls this under its connection's lock, so the stream cannot be read here.
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Ordering::SeqCst) {
            self.flow.submit(Job::Drain(Arc::<Self>::clone(&self)));
        }
    }
}
