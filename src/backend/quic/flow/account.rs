//! The account of one sending stream: how far it has got, and how much it may write.

use std::sync::{Arc, Weak};
use std::task::Waker;

use super::shares::{Class, Policy, Priority, SPARSE, Turn};
use super::totals::Load;
use super::tuner::Tuner;
use super::window::Windows;
use crate::node_state::memory::Charge;
use crate::wire::flow::INITIAL_WINDOW;
use crate::wire::frame::PIECE;

/// How many pieces of one stream quinn may hold, because it scans them for every packet. Byte streams also share this number, so
/// that the small items of many streams join each other instead of queueing one by one.
pub(super) const MAX_PIECES: u32 = 8192;

/// What the flow task tells a sending stream between its writes.
pub(super) trait Stream: Send + Sync {
    /// Applies [`Ledger::priority`](super::ledger::Ledger::priority).
    fn reprioritize(&self);

    /// The peer has announced that it stops the stream.
    fn expect_stop(self: Arc<Self>);
}

pub(super) struct Account {
    pub(super) stream: Weak<dyn Stream>,
    pub(super) policy: Policy,
    pub(super) priority: Priority,
    /// When it last gained from a raise of its class.
    pub(super) last_turn: Option<Turn>,
    /// Offsets up to which quinn has the stream, the peer's QUIC stack has it, and the peer's application has read it.
    pub(super) written: u64,
    pub(super) acked: u64,
    pub(super) consumed: u64,
    /// The charges of the pieces that quinn holds.
    pub(super) charged: u64,
    pub(super) pieces: u32,
    /// The same charges in the node's account, for a byte stream. Other streams send messages, which are charged as such.
    pub(super) memory: Option<Charge>,
    pub(super) tuner: Tuner,
    /// The offset up to which the last bytes of a shutdown may go without window or credit.
    pub(super) lifted_to: u64,
    pub(super) finished: bool,
    pub(super) verdict: Option<Result<(), u64>>,
    pub(super) writer: Option<Waker>,
}

impl Account {
    /// For a stream that has written up to `offset`.
    pub(super) fn new(stream: Weak<dyn Stream>, offset: u64, memory: Option<Charge>) -> Self {
        Self {
            stream,
            policy: Policy::Share(Class::Calls),
            priority: Priority::Shared,
            last_turn: None,
            written: offset,
            acked: offset,
            consumed: 0,
            charged: 0,
            pieces: 0,
            memory,
            tuner: Tuner::default(),
            lifted_to: 0,
            finished: false,
            verdict: None,
            writer: None,
        }
    }

    pub(super) fn unacked(&self) -> u64 {
        self.written - self.acked
    }

    pub(super) fn outstanding(&self) -> u64 {
        self.written.saturating_sub(self.consumed)
    }

    pub(super) fn load(&self) -> Load {
        let (unacked, priority) = (self.unacked(), self.priority);
        let class = self.policy.class().filter(|_| unacked > 0 && priority != Priority::Sparse);
        Load {
            unacked,
            pieces: self.pieces,
            is_large: matches!(self.policy, Policy::Share(_)) && unacked > SPARSE,
            backlog: class.map(|class| (class, priority)),
        }
    }

    /// A byte stream may have up to `fair_pieces`.
    pub(super) fn capacity(&self, windows: &Windows, fair_pieces: u32) -> u64 {
        if self.written < self.lifted_to {
            return (self.lifted_to - self.written).min(PIECE as u64);
        }
        let max_pieces =
            if self.policy.class() == Some(Class::ByteStreams) { fair_pieces } else { MAX_PIECES };
        if self.charged > windows.buffer(&self.tuner) + PIECE as u64 || self.pieces >= max_pieces {
            return 0;
        }
        let room = windows.room(&self.tuner, self.policy, self.outstanding()).min(PIECE as u64);
        match &self.memory {
            Some(memory) if !memory.holder().has_room(room) => {
                room.min(INITIAL_WINDOW.saturating_sub(self.unacked()))
            }
            _ => room,
        }
    }

    /// The numbers for the log, if it has no [capacity](Self::capacity) for lack of memory.
    pub(super) fn describe_shortage(&self) -> Option<String> {
        let holder = self.memory.as_ref()?.holder();
        let is_held = self.unacked() >= INITIAL_WINDOW && !holder.has_room(PIECE as u64);
        is_held.then(|| holder.describe(PIECE as u64))
    }

    pub(super) fn set_charged(&mut self, bytes: u64) {
        self.charged = bytes;
        if let Some(memory) = &mut self.memory {
            memory.set(bytes);
        }
    }

    pub(super) fn wake(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }
}
