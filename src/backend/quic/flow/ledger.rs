//! The accounts of a connection's sending streams: their windows, what quinn holds of them, and their priority.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use super::account::{Account, MAX_PIECES, Stream};
use super::credit::{Credit, MIN_WINDOW};
use super::shares::{Class, Policy, Priority, SPARSE, Shares};
use super::totals::{Load, Totals};
use super::tuner::Tuner;
use super::window::Windows;
use crate::backend::BidiError;
use crate::error::AssociationError;
use crate::node_state::memory::Charge;
use crate::wire::flow::{INITIAL_WINDOW, MAX_EXTRA, Message};

/// A smaller piece is charged this many bytes, because it keeps a larger block allocated.
const MIN_CHARGE: u64 = 1024;

/// A window is tuned for at least this congestion window, because on a short path it also has to cover scheduling delays.
const MIN_CWND: u64 = 64 * 1024;

pub(super) struct Ledger {
    streams: BTreeMap<u64, Account>,
    totals: Totals,
    /// The streams whose windows may have grown.
    tuned: BTreeSet<u64>,
    windows: Windows,
    /// `None` while no streams compete.
    shares: Option<Shares>,
    closed: Option<AssociationError>,
}

/// A write that the ledger has booked.
pub(super) struct Booking {
    pub(super) range: Range<u64>,
    pub(super) priority: Priority,
    /// Whether streams compete from this write on, so that [`Ledger::schedule`] has to run.
    pub(super) contended: bool,
    /// Whether the stream uses most of its window, so that [`Ledger::grow`] has to run.
    pub(super) tight: bool,
    /// The credit that it has spent, and whether to request more.
    pub(super) spent: u64,
    pub(super) needs_credit: bool,
}

impl Ledger {
    pub(super) fn new(windows: Windows) -> Self {
        Self {
            streams: BTreeMap::new(),
            totals: Totals::default(),
            tuned: BTreeSet::new(),
            windows,
            shares: None,
            closed: None,
        }
    }

    pub(super) fn credit(&mut self) -> &mut Credit {
        &mut self.windows.credit
    }

    /// How many pieces a byte stream may have: an equal share once the connection has [`MAX_PIECES`], but at least
    /// two, for its opening and its first frame.
    fn fair_pieces(&self) -> u32 {
        let sharing = if self.totals.pieces < MAX_PIECES { 1 } else { self.totals.busy };
        (MAX_PIECES / sharing).max(2)
    }

    pub(super) fn stream(&self, id: u64) -> Option<Arc<dyn Stream>> {
        self.streams.get(&id)?.stream.upgrade()
    }

    pub(super) fn set_read_ahead(&mut self, id: u64, bytes: u64) {
        self.update(id, |account| account.tuner.read_ahead = Some(bytes));
    }

    pub(super) fn lift_window(&mut self, id: u64) {
        self.tuned.insert(id);
        self.update(id, |account| {
            account.tuner.lift();
            account.lifted_to = account.written + MIN_WINDOW;
        });
    }

    /// Whether no stream has a backlog.
    pub(super) fn is_idle(&self) -> bool {
        self.totals.unacked <= SPARSE
    }

    /// Whether messages queue for a link with this congestion window.
    pub(super) fn is_backlogged(&self, cwnd: u64) -> bool {
        let Totals { large, unacked, .. } = self.totals;
        // Half a window of large messages delays nothing by more than half an RTT. Small ones may fill the window, because that is
        // when batches pay. Beyond it the link is the limit, and not the CPU. A small window may be about to double.
        large > cwnd / 2 || unacked > MIN_CWND.clamp(cwnd, 2 * cwnd)
    }

    /// Opens the account of a stream that has written up to `offset`.
    pub(super) fn insert(
        &mut self,
        id: u64,
        stream: Weak<dyn Stream>,
        offset: u64,
        memory: Option<Charge>,
    ) {
        self.streams.insert(id, Account::new(stream, offset, memory));
    }

    /// The stream writes no more.
    pub(super) fn finish(&mut self, id: u64) {
        self.update(id, |account| account.finished = true);
    }

    /// Wakes the stream's writer.
    fn wake(&mut self, id: u64) {
        self.update(id, |_| {});
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(mut account) = self.streams.remove(&id) {
            account.wake();
            self.totals.update(id, account.load(), Load::default());
            self.credit().unblock(id);
        }
    }

    /// Waits until the stream may write, and returns how many bytes.
    pub(super) fn poll_capacity(
        &mut self,
        id: u64,
        cx: &Context<'_>,
    ) -> Poll<Result<usize, BidiError>> {
        let fair_pieces = self.fair_pieces();
        self.poll(id, cx, |account, windows| match account.capacity(windows, fair_pieces) {
            0 => None,
            bytes => Some(Ok(bytes as usize)),
        })
    }

    /// The numbers for the log, if the stream has no capacity for lack of memory.
    pub(super) fn describe_shortage(&self, id: u64) -> Option<String> {
        self.streams.get(&id)?.describe_shortage()
    }

    /// Notes that the stream has no capacity. Returns whether to request credit for it.
    pub(super) fn on_blocked(&mut self, id: u64) -> bool {
        let Some(account) = self.streams.get(&id) else { return false };
        let window = self.windows.with_credit(&account.tuner, account.policy);
        let would_help =
            (self.windows.own(&account.tuner)..window).contains(&account.outstanding());
        would_help && self.credit().unspent() == 0 && self.credit().on_blocked(id)
    }

    /// Waits until the peer has accepted or refused a byte stream.
    pub(super) fn poll_verdict(
        &mut self,
        id: u64,
        cx: &Context<'_>,
    ) -> Poll<Result<(), BidiError>> {
        self.poll(id, cx, |account, _| Some(account.verdict?.map_err(BidiError::Reset)))
    }

    fn poll<T>(
        &mut self,
        id: u64,
        cx: &Context<'_>,
        ready: impl FnOnce(&Account, &Windows) -> Option<Result<T, BidiError>>,
    ) -> Poll<Result<T, BidiError>> {
        let Some(account) = self.streams.get_mut(&id) else {
            return Poll::Ready(Err(BidiError::Reset(0)));
        };
        match (ready(account, &self.windows), &self.closed) {
            (Some(result), _) => Poll::Ready(result),
            (None, Some(reason)) => Poll::Ready(Err(BidiError::Link(reason.clone()))),
            (None, None) => {
                account.writer = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    /// Books a piece of `len` bytes before quinn gets it. [`release`](Self::release) must follow.
    pub(super) fn book(&mut self, id: u64, policy: Policy, len: u64) -> Option<Booking> {
        let account = self.streams.get_mut(&id)?;
        let before = account.load();
        let competes = self.totals.unacked - before.unacked > SPARSE;
        let contended = competes && self.shares.is_none() && policy.class().is_some();
        if contended {
            self.shares = Some(Shares::default());
        }
        let range = account.written..account.written + len;
        let free = self.windows.own(&account.tuner).saturating_sub(account.outstanding());
        let spent = len.saturating_sub(free);
        let needs_credit = self.windows.credit.spend(spent);
        self.windows.credit.unblock(id);
        account.written += len;
        account.set_charged(account.charged + len.max(MIN_CHARGE));
        account.pieces += 1;
        account.policy = policy;
        account.priority = match (policy, &mut self.shares) {
            (Policy::Strict(priority), _) => priority,
            (Policy::Share(class), Some(shares)) => shares.on_write(class, len, account.unacked()),
            // Tiny calls may be queued, which have no account.
            (Policy::Share(_), None) if self.totals.unacked + len <= SPARSE => Priority::Sparse,
            (Policy::Share(_), None) => Priority::Shared,
            (Policy::Batch, Some(shares)) => shares.on_batch(len),
            (Policy::Batch, None) => Priority::Sparse,
        };
        self.totals.update(id, before, account.load());
        let window = self.windows.effective(&account.tuner);
        let tight = account.tuner.on_write(window, account.written, account.outstanding());
        Some(Booking { range, priority: account.priority, contended, tight, spent, needs_credit })
    }

    /// quinn has not taken the last `len` bytes of the latest piece.
    pub(super) fn unbook(&mut self, id: u64, len: u64) {
        let Some(account) = self.streams.get_mut(&id) else { return };
        let before = account.load();
        account.written -= len;
        account.acked = account.acked.min(account.written);
        self.totals.update(id, before, account.load());
    }

    /// quinn has dropped a piece. It does so in order, when the peer has acknowledged all of it.
    pub(super) fn release(&mut self, id: u64, piece: &Range<u64>, spent: u64) {
        self.credit().settle(spent);
        let fair_pieces = self.fair_pieces();
        let Some(account) = self.streams.get_mut(&id) else { return };
        let before = account.load();
        account.pieces -= 1;
        account.set_charged(account.charged - (piece.end - piece.start).max(MIN_CHARGE));
        if piece.start < account.written {
            let acked = piece.end.min(account.written).saturating_sub(account.acked);
            account.acked += acked;
            if let (Some(class), Some(shares)) = (account.policy.class(), &mut self.shares) {
                shares.on_ack(class, acked);
                if account.priority == Priority::Underserved {
                    account.last_turn = Some(shares.take_turn(class));
                }
            }
        }
        self.totals.update(id, before, account.load());
        // Without credit the writer has to look again too, so that it asks for some.
        if account.capacity(&self.windows, fair_pieces) > 0
            || spent > 0 && self.windows.credit.unspent() == 0
        {
            account.wake();
        }
    }

    /// Applies a [`Message::Credit`]. Returns whether to request credit again.
    pub(super) fn on_credit(&mut self, wanted: u64, limit: u64) -> bool {
        let (unblocked, needs_credit) = self.credit().on_response(wanted, limit);
        unblocked.into_iter().for_each(|id| self.wake(id));
        needs_credit
    }

    /// Applies a message from the peer. One about a stream that has ended is ignored.
    pub(super) fn receive(&mut self, message: Message) {
        match message {
            Message::MaxWindow { bytes } => {
                self.credit().max_window = bytes.min(MAX_EXTRA);
                self.streams.values_mut().for_each(Account::wake);
            }
            Message::Consumed { stream, offset } => {
                self.update(stream, |account| account.consumed = offset);
            }
            Message::Grant { stream, extra } => {
                self.update(stream, |account| account.tuner.on_grant(extra));
            }
            // The flow task handles these.
            Message::Request { .. }
            | Message::LargePackets { .. }
            | Message::CreditRequest { .. }
            | Message::Credit { .. }
            | Message::Recall
            | Message::Stopped { .. } => {}
            Message::Verdict { stream, verdict } => {
                self.update(stream, |account| account.verdict = Some(verdict));
            }
        }
    }

    /// Fits the stream's window to the congestion window. Returns a request if it cannot count on credit for that.
    pub(super) fn grow(&mut self, id: u64, cwnd: u64) -> Option<Message> {
        let account = self.streams.get_mut(&id).filter(|account| !account.finished)?;
        // The stream's part is that of its unacknowledged bytes, but at least what the others leave.
        let part = cwnd.saturating_mul(account.unacked()) / self.totals.unacked.max(1);
        let part =
            part.max(cwnd.saturating_sub(self.totals.unacked - account.unacked())).max(MIN_CWND);
        let window = self.windows.effective(&account.tuner);
        if !account.tuner.grow(window, part, self.windows.max_buffer) {
            return None;
        }
        account.wake();
        self.tuned.insert(id);
        if self.windows.credit.is_ample() {
            return None;
        }
        let extra = account.tuner.request(INITIAL_WINDOW)?;
        Some(Message::Request { stream: id, extra })
    }

    /// Appends requests that return unused windows and credit. Returns whether there may be more to return later.
    pub(super) fn shrink(&mut self, cwnd: u64, requests: &mut Vec<Message>) -> bool {
        requests.extend(self.credit().tick(cwnd));
        self.tuned.retain(|&stream| {
            let Some(account) = self.streams.get_mut(&stream) else { return false };
            if account.finished && account.unacked() == 0 {
                // The peer returns no credit after the end, so the window would never look unused.
                account.tuner = Tuner::default();
            }
            let extra = account.tuner.shrink(INITIAL_WINDOW, account.outstanding());
            requests.extend(extra.map(|extra| Message::Request { stream, extra }));
            account.tuner.has_grown()
        });
        self.credit().is_in_use() || !self.tuned.is_empty()
    }

    fn update(&mut self, id: u64, change: impl FnOnce(&mut Account)) {
        if let Some(account) = self.streams.get_mut(&id) {
            change(account);
            account.wake();
        }
    }

    pub(super) fn close(&mut self, reason: AssociationError) {
        self.closed.get_or_insert(reason);
        self.streams.values_mut().for_each(Account::wake);
    }

    pub(super) fn priority(&self, id: u64) -> Option<Priority> {
        Some(self.streams.get(&id)?.priority)
    }

    /// Accounts for `sent` more bytes on the link, and appends the streams whose priority changes. Returns whether streams
    /// still compete.
    pub(super) fn schedule(
        &mut self,
        sent: u64,
        cwnd: u64,
        changed: &mut Vec<Arc<dyn Stream>>,
    ) -> bool {
        self.shares.take_if(|_| self.totals.unacked <= SPARSE);
        let Some(shares) = &mut self.shares else { return false };
        shares.advance(sent, cwnd, self.totals.backlogs);
        for class in Class::ALL {
            let due = shares.priority(class);
            let mut raised = self.totals.streams_at(class, Priority::Underserved);
            let outdated: Vec<_> = match due {
                Priority::Shared => raised.by_ref().collect(),
                _ if raised.next().is_some() => Vec::new(),
                _ => (self.totals.streams_at(class, Priority::Shared))
                    .filter(|id| {
                        self.streams.get(id).is_some_and(|it| shares.is_due(class, it.last_turn))
                    })
                    .collect(),
            };
            drop(raised);
            for id in outdated {
                let Some(account) = self.streams.get_mut(&id) else { continue };
                let before = account.load();
                account.priority = due;
                self.totals.update(id, before, account.load());
                changed.extend(account.stream.upgrade());
            }
        }
        true
    }
}
