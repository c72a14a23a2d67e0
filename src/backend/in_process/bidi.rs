//! Bidirectional streams within a process: a queue of bytes for each direction.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BufMut, Bytes};
use tokio::sync::SetOnce;
use tokio::task::coop;

use super::{InProcessLink, Wire};
use crate::backend::{
    BackendLink, BidiError, Ends, ReceiveHalf, SendHalf, StreamMonitor, Traffic, Waiting,
};
use crate::error::AssociationError;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::Charge;
use crate::util::sync::Mutex;
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::frame::PIECE;

/// An unread piece counts as at least so many bytes of the window, because each is an allocation.
const MIN_CHARGE: usize = 1024;

/// One direction of a stream.
#[derive(Default)]
pub(super) struct Pipe {
    state: Mutex<State>,
    /// Whether the reading node has accepted the byte stream.
    verdict: SetOnce<Result<(), u64>>,
    end: SetOnce<End>,
}

#[derive(Clone, Copy)]
enum End {
    Finished,
    /// By the writer.
    Reset(u64),
    /// By the reader.
    Stopped(u64),
}

#[derive(Default)]
struct State {
    unread: VecDeque<Bytes>,
    /// The bytes in `unread`.
    len: usize,
    /// The same bytes in the writer's account, for a byte stream.
    memory: Option<Charge>,
    finished: bool,
    is_window_lifted: bool,
    read_ahead: Option<usize>,
    keeps_unread: bool,
    /// The code with which one side has reset or stopped this direction.
    reset: Option<u64>,
    writer: Option<Waker>,
    reader: Option<Waker>,
}

impl State {
    fn discard_unread(&mut self) {
        self.unread.clear();
        self.set_len(0);
    }

    fn set_len(&mut self, len: usize) {
        self.len = len;
        if let Some(memory) = &mut self.memory {
            memory.set(len as u64);
        }
    }
}

impl Pipe {
    /// Changes the state, and wakes both sides.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let changed = change(&mut state);
        let waiting = [state.writer.take(), state.reader.take()];
        drop(state);
        waiting.into_iter().flatten().for_each(Waker::wake);
        changed
    }

    fn reset(&self, code: u64) {
        self.change(|state| {
            state.reset.get_or_insert(code);
            if !state.keeps_unread {
                state.discard_unread();
            }
        });
    }
}

/// What one end of a stream holds: where its bytes go, and where the peer's come from.
pub(super) type Pipes = [Arc<Pipe>; 2];

/// Both ends of a new stream.
pub(super) fn pair() -> [Pipes; 2] {
    let [there, back] = [(), ()].map(|()| Arc::new(Pipe::default()));
    [[Arc::clone(&there), Arc::clone(&back)], [back, there]]
}

pub(super) fn halves(
    link: &InProcessLink,
    [out, arriving]: Pipes,
) -> (InProcessSendHalf, InProcessReceiveHalf) {
    let end = || LinkEnd { link: link.clone(), waiting: None };
    (InProcessSendHalf { out, end: end() }, InProcessReceiveHalf { arriving, end: end() })
}

/// Waits for the link's end.
struct LinkEnd {
    link: InProcessLink,
    waiting: Option<Waiting<AssociationError>>,
}

impl LinkEnd {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<BidiError> {
        let waiting = self.waiting.get_or_insert_with(|| {
            let link = self.link.clone();
            Box::pin(async move { link.closed().await })
        });
        let ended = waiting.as_mut().poll(cx);
        if ended.is_ready() {
            self.waiting = None;
        }
        ended.map(BidiError::Link)
    }
}

pub(crate) struct InProcessSendHalf {
    out: Arc<Pipe>,
    end: LinkEnd,
}

impl SendHalf for InProcessSendHalf {
    fn set_traffic(&mut self, traffic: Traffic) {
        if let (Traffic::ByteStream, Some(memory)) = (traffic, self.end.link.0.memory.get()) {
            self.out.state.lock().memory = Some(memory.read_ahead.charge(0));
        }
    }

    fn poll_capacity(&mut self, cx: &mut Context<'_>) -> Poll<Result<usize, BidiError>> {
        let mut state = self.out.state.lock();
        let used = state.len.max(state.unread.len() * MIN_CHARGE);
        let holder = state.memory.as_ref().map(|memory| memory.holder());
        let short = holder
            .filter(|holder| !state.is_window_lifted && !holder.has_room(PIECE as u64))
            .cloned();
        let window = if state.is_window_lifted {
            usize::MAX
        } else if short.is_some() {
            INITIAL_WINDOW as usize
        } else {
            state.read_ahead.unwrap_or(self.end.link.0.window + 2 * PIECE)
        };
        if let capacity @ 1.. = window.saturating_sub(used) {
            return Poll::Ready(Ok(capacity));
        }
        state.writer = Some(cx.waker().clone());
        drop(state);
        if let Some(holder) = short {
            log_decision!(
                state = holder.describe(PIECE as u64),
                "holding a stream to its initial window for lack of memory"
            );
        }
        self.end.poll(cx).map(Err)
    }

    /// Takes everything, because the bytes stay in the sender's memory either way.
    fn poll_write(
        &mut self,
        _: &mut Context<'_>,
        bytes: &mut Bytes,
    ) -> Poll<Result<(), BidiError>> {
        if let Some(reason) = self.end.link.reason() {
            return Poll::Ready(Err(BidiError::Link(reason)));
        }
        Poll::Ready(self.out.change(|state| match state.reset {
            Some(code) => Err(BidiError::Reset(code)),
            None => {
                state.set_len(state.len + bytes.len());
                state.unread.push_back(std::mem::take(bytes));
                Ok(())
            }
        }))
    }

    fn finish(&mut self) {
        if self.end.link.reason().is_some() {
            return;
        }
        self.out.change(|state| state.finished = true);
        let _ = self.out.end.set(End::Finished);
    }

    fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BidiError>> {
        let mut state = self.out.state.lock();
        if let Some(End::Finished) = self.out.end.get() {
            return Poll::Ready(Ok(()));
        }
        if let Some(code) = state.reset {
            return Poll::Ready(Err(BidiError::Reset(code)));
        }
        state.writer = Some(cx.waker().clone());
        drop(state);
        self.end.poll(cx).map(Err)
    }

    fn reset(&mut self, code: u64) {
        if self.end.link.reason().is_some() {
            // The peer can still read what has arrived. Copies keep no capacity and no permit of this node.
            let mut state = self.out.state.lock();
            state.unread.iter_mut().for_each(|piece| *piece = Bytes::copy_from_slice(piece));
        } else if !self.out.state.lock().finished {
            self.out.reset(code);
            let _ = self.out.end.set(End::Reset(code));
        }
    }
}

impl Drop for InProcessSendHalf {
    fn drop(&mut self) {
        self.reset(0);
    }
}

pub(crate) struct InProcessReceiveHalf {
    arriving: Arc<Pipe>,
    end: LinkEnd,
}

impl ReceiveHalf for InProcessReceiveHalf {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut dyn BufMut,
    ) -> Poll<Result<(), BidiError>> {
        // Other tasks get their turn, although there may be bytes at every call.
        let unit = ready!(coop::poll_proceed(cx));
        let mut state = self.arriving.state.lock();
        let before = buf.remaining_mut();
        while buf.remaining_mut() > 0
            && let Some(next) = state.unread.front_mut()
        {
            let len = next.len().min(buf.remaining_mut());
            buf.put_slice(&next[..len]);
            next.advance(len);
            if next.is_empty() {
                state.unread.pop_front();
            }
        }
        if buf.remaining_mut() < before || before == 0 {
            let left = state.len - (before - buf.remaining_mut());
            state.set_len(left);
            if let Some(writer) = state.writer.take() {
                writer.wake();
            }
            unit.made_progress();
            return Poll::Ready(Ok(()));
        }
        if let Some(code) = state.reset {
            return Poll::Ready(Err(BidiError::Reset(code)));
        }
        if state.finished {
            return Poll::Ready(Ok(()));
        }
        state.reader = Some(cx.waker().clone());
        drop(state);
        self.end.poll(cx).map(Err)
    }

    fn keep_unread(&mut self) {
        self.arriving.state.lock().keeps_unread = true;
    }

    fn stop(&mut self, code: u64) {
        let read = {
            let mut state = self.arriving.state.lock();
            state.keeps_unread = false;
            state.finished && state.unread.is_empty()
        };
        if self.end.link.reason().is_some() {
            // The writer's application may keep its half, and with that the pipe.
            self.arriving.change(State::discard_unread);
        } else if !read {
            self.arriving.reset(code);
            let _ = self.arriving.end.set(End::Stopped(code));
        }
    }
}

impl Drop for InProcessReceiveHalf {
    fn drop(&mut self) {
        self.stop(0);
    }
}

pub(super) fn monitor(
    send: &InProcessSendHalf,
    receive: &InProcessReceiveHalf,
) -> Arc<dyn StreamMonitor> {
    let (out, arriving) = (Arc::clone(&send.out), Arc::clone(&receive.arriving));
    let link = &send.end.link.0;
    Arc::new(Monitor { out, arriving, wire: Arc::clone(&link.wire), side: link.side })
}

struct Monitor {
    out: Arc<Pipe>,
    arriving: Arc<Pipe>,
    wire: Arc<Wire>,
    side: usize,
}

impl Monitor {
    async fn wait<T: Copy>(&self, cell: &SetOnce<T>) -> Result<T, BidiError> {
        tokio::select! {
            biased;
            value = cell.wait() => Ok(*value),
            reason = self.wire.ended(self.side) => Err(BidiError::Link(reason)),
        }
    }
}

impl StreamMonitor for Monitor {
    fn send_verdict(&self, verdict: Result<(), u64>) {
        let _ = self.arriving.verdict.set(verdict);
    }

    fn verdict(self: Arc<Self>) -> Waiting<Result<(), BidiError>> {
        Box::pin(async move { self.wait(&self.out.verdict).await?.map_err(BidiError::Reset) })
    }

    fn ends(self: Arc<Self>) -> Waiting<Ends> {
        Box::pin(async move {
            let sending = match self.wait(&self.out.end).await {
                Ok(End::Stopped(code)) => Err(BidiError::Reset(code)),
                end => end.map(drop),
            };
            let receiving = match self.wait(&self.arriving.end).await {
                Ok(End::Reset(code)) => Err(BidiError::Reset(code)),
                end => end.map(drop),
            };
            Ends { sending, receiving }
        })
    }

    fn sending_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { drop(self.wait(&self.out.end).await) })
    }

    fn receiving_ended(self: Arc<Self>) -> Waiting<()> {
        Box::pin(async move { drop(self.wait(&self.arriving.end).await) })
    }

    fn set_read_ahead(&self, bytes: usize) {
        self.out.change(|state| state.read_ahead = Some(bytes.max(INITIAL_WINDOW as usize)));
    }

    fn lift_window(&self) {
        self.out.change(|state| state.is_window_lifted = true);
    }

    fn unread(&self) -> usize {
        self.arriving.state.lock().len
    }
}
