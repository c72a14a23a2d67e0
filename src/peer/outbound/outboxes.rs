//! Flow control for each of the peer's mailboxes.
//!
//! Only a *window* of messages to one actor may be in a lane or in its mailbox. Further ones are held back in the actor's *outbox*.
//! So they neither fill the peer's memory, nor stand in a lane in front of replies and of messages to other actors.
//!
//! All outboxes of a peer share a budget, and a window is a part of what is free. So however many actors stall, the others keep a window.
//!
//! Lock order: the outboxes, and then a lane.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

use super::receipts::LostTell;
use super::ticket::{Ticket, frames_in_mailbox};
use super::{Batch, Loss, Receipt, Refused};
use crate::node_state::memory::{Holder, QueueMemory};
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::Lost;
use crate::util::sharded_map::ShardedMap;
use crate::util::sync::{Mutex, MutexGuard};
use crate::wire::frame::{self, PREFIX, RemoteTellRef, TellDecoder, next_frame};
use crate::wire::lane::TargetHash;
use crate::wire::mailbox::note_wait;

/// A window is the free part of the budget divided by this.
const WINDOW_DIVISOR: usize = 8;

pub(crate) const MIN_WINDOW_BYTES: usize = 32 * 1024;

/// Small messages that are held within so short a time share a batch, up to so many bytes in the mailbox. A batch leaves as a whole.
const BATCH_TIME: Duration = Duration::from_millis(10);
const BATCH_BYTES: usize = MIN_WINDOW_BYTES;

pub(crate) struct Outboxes {
    state: Mutex<State>,
    /// Notified when held messages have left.
    pub(crate) released: Notify,
    memory: Arc<Holder>,
}

#[derive(Default)]
pub(crate) struct State {
    budget: usize,
    /// Only those that are in use.
    by_target: ShardedMap<TargetHash, Outbox>,
    /// The sum of their `in_flight`.
    in_flight: usize,
    /// The oldest batch of each outbox, by its serial number.
    oldest: BTreeSet<(u64, TargetHash)>,
    /// The outboxes with held messages whose windows have opened.
    opened: BTreeSet<TargetHash>,
    next_serial: u64,
    held: Lost,
    charge: QueueMemory,
}

#[derive(Default)]
struct Outbox {
    /// The bytes of its tickets.
    in_flight: usize,
    /// How often tickets have come back.
    progress: u64,
    held: VecDeque<Held>,
    /// For the senders that wait for its window.
    changed: Option<Arc<Notify>>,
}

/// A batch of held messages.
struct Held {
    serial: u64,
    since: Instant,
    frames: BytesMut,
    count: u64,
    /// A message with a trace has a batch of its own.
    trace: Option<Arc<Trace>>,
}

/// Follows a message whose sender may take it back.
#[derive(Default)]
pub(crate) struct Trace {
    pub(crate) receipt: Receipt,
    pub(crate) position: Mutex<Option<Position>>,
}

#[derive(Clone, Copy)]
pub(crate) enum Position {
    Held { target: TargetHash, serial: u64 },
    InLane { lane: u8, number: u64 },
}

impl Outboxes {
    pub(crate) fn new(budget: usize, memory: &Arc<Holder>) -> Self {
        let state = Mutex::new(State { budget, ..State::default() });
        Self { state, released: Notify::new(), memory: Arc::clone(memory) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Appends `tell` to its outbox.
    pub(crate) fn hold(
        &self,
        state: &mut State,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), Refused> {
        let len = frame::check_len(tell.encoded_len()).map_err(Refused::Frame)?;
        let (Ticket { target, bytes }, now) = (Ticket::of(tell), Instant::now());
        let frame_len = PREFIX + len as usize;
        state.held.frames += 1;
        state.held.bytes += frame_len as u64;
        state.charge.grow(state.held.bytes as usize, None, &self.memory);
        let held = &mut state.by_target.get_or_insert_with(target, Outbox::default).held;
        if let Some(last) = held.back_mut()
            && last.trace.is_none()
            && trace.is_none()
            && frames_in_mailbox(last.count, last.frames.len()) + bytes <= BATCH_BYTES
            && now < last.since + BATCH_TIME
        {
            last.count += 1;
            frame::encode_tell(tell, len, &mut last.frames);
            return Ok(());
        }
        let serial = state.next_serial;
        state.next_serial += 1;
        if held.is_empty() {
            state.oldest.insert((serial, target));
        }
        if let Some(trace) = trace {
            *trace.position.lock() = Some(Position::Held { target, serial });
        }
        // In a flood, a batch is as long as the one before it.
        let usual_len =
            held.back().filter(|last| last.count > 1).map_or(0, |last| last.frames.len());
        let is_alone = trace.is_some() || bytes > BATCH_BYTES / 2;
        let mut frames =
            BytesMut::with_capacity(frame_len.max(if is_alone { 0 } else { usual_len }));
        frame::encode_tell(tell, len, &mut frames);
        held.push_back(Held { serial, since: now, frames, count: 1, trace: trace.cloned() });
        Ok(())
    }

    /// Lets `push` take each held batch for which there is a window now, with its first tell. Their tickets are issued.
    pub(crate) fn release(
        &self,
        push: impl Fn(&RemoteTellRef<'_>, &Batch, TargetHash, Option<&Arc<Trace>>),
    ) {
        let mut state = self.lock();
        while let Some(target) = state.opened.pop_first() {
            while state.has_window(target)
                && let Some(Held { mut frames, count, trace, since, .. }) = state.remove(target, 0)
            {
                // Only an ask has a trace.
                if trace.is_some() {
                    note_wait(&mut frames, since.elapsed());
                }
                state.issue(Ticket { target, bytes: frames_in_mailbox(count, frames.len()) });
                let batch = Batch { frames: without_slack(frames), count };
                let first = next_frame(&mut &batch.frames[..])
                    .and_then(|frame| TellDecoder::default().decode(frame).ok());
                push(&first.expect("this node has encoded it"), &batch, target, trace.as_ref());
            }
            state.tidy(target);
            self.released.notify_waiters();
        }
    }

    /// Gives up the messages that have been held since `before` or longer, and all if that is `None`. `count` runs under the lock,
    /// so that a flush finds the messages either held or lost.
    pub(crate) fn lose(
        &self,
        reason: LostReason,
        before: Option<Instant>,
        count: impl FnOnce(&Loss),
    ) -> Option<Loss> {
        let mut state = self.lock();
        let mut lost = Vec::new();
        while let Some(&(_, target)) = state.oldest.first()
            && let Some(outbox) = state.by_target.get(&target)
            && before.is_none_or(|before| outbox.held[0].since <= before)
        {
            lost.extend(state.remove(target, 0));
            state.tidy(target);
        }
        self.loss_of(lost, reason).inspect(count)
    }

    /// Gives up one held message.
    pub(crate) fn withdraw(
        &self,
        state: &mut State,
        target: TargetHash,
        serial: u64,
    ) -> Option<Loss> {
        let held = &state.by_target.get(&target)?.held;
        let index = held.binary_search_by_key(&serial, |held| held.serial).ok()?;
        let withdrawn = state.remove(target, index)?;
        state.tidy(target);
        self.loss_of(vec![withdrawn], LostReason::Expired)
    }

    fn loss_of(&self, lost: Vec<Held>, reason: LostReason) -> Option<Loss> {
        if lost.is_empty() {
            return None;
        }
        self.released.notify_waiters();
        for trace in lost.iter().flat_map(|held| &held.trace) {
            let _ = trace.receipt.set(Err(LostTell { reason, cause: None, sent: false }));
        }
        let frames = lost.iter().map(|held| held.count).sum();
        let chunks = Vec::from_iter(lost.into_iter().map(|held| held.frames.freeze()));
        let bytes = chunks.iter().map(|frames| frames.len() as u64).sum();
        Some(Loss { frames, bytes, reason, cause: None, sent: 0, chunks })
    }
}

/// A lane charges only the length of its frames to the node's memory.
fn without_slack(frames: BytesMut) -> Bytes {
    if frames.capacity() - frames.len() > frames.len() / 8 {
        return Bytes::copy_from_slice(&frames);
    }
    frames.freeze()
}

impl State {
    pub(crate) fn held(&self) -> Lost {
        self.held
    }

    /// The serial number that the next batch gets.
    pub(crate) fn end(&self) -> u64 {
        self.next_serial
    }

    pub(crate) fn holds_before(&self, end: u64) -> bool {
        self.oldest.first().is_some_and(|(serial, _)| *serial < end)
    }

    /// A number that changes when the target settles messages.
    pub(crate) fn progress(&self, target: TargetHash) -> u64 {
        self.by_target.get(&target).map_or(0, |outbox| outbox.progress)
    }

    /// Counts `ticket` as in flight, if its message may go to a lane at once.
    pub(crate) fn try_issue(&mut self, ticket: Ticket) -> bool {
        let window = self.window();
        let outbox = self.outbox(ticket.target);
        let is_open = outbox.held.is_empty() && outbox.in_flight < window;
        if is_open {
            outbox.in_flight += ticket.bytes;
            self.in_flight += ticket.bytes;
        }
        is_open
    }

    /// Notified when the outbox of `ticket` changes. It must have been refused just now.
    pub(crate) fn changed(&mut self, ticket: Ticket) -> Arc<Notify> {
        Arc::clone(self.outbox(ticket.target).changed.get_or_insert_default())
    }

    /// `None` if all messages to `target` are settled. Otherwise notified when that may have changed, unless some are held.
    pub(crate) fn unsettled(&mut self, target: TargetHash) -> Option<OwnedNotified> {
        Some(
            Arc::clone(self.by_target.get_mut(&target)?.changed.get_or_insert_default())
                .notified_owned(),
        )
    }

    /// Takes back the frames that are held for `target`.
    pub(crate) fn recall(&mut self, target: TargetHash) -> Vec<BytesMut> {
        let held = Vec::from_iter(std::iter::from_fn(|| Some(self.remove(target, 0)?.frames)));
        self.tidy(target);
        held
    }

    /// Has all waiting senders look again.
    pub(crate) fn wake_senders(&self) {
        let changed = self.by_target.values().flat_map(|outbox| &outbox.changed);
        changed.for_each(|changed| changed.notify_waiters());
    }

    /// Takes a ticket back. Call [`Outboxes::release`] afterwards.
    pub(crate) fn redeem(&mut self, Ticket { target, bytes }: Ticket) {
        let Some(outbox) = self.by_target.get_mut(&target) else { return };
        outbox.in_flight -= bytes;
        outbox.progress += 1;
        self.in_flight -= bytes;
        if !outbox.held.is_empty() {
            self.opened.insert(target);
        }
        self.tidy(target);
    }

    fn outbox(&mut self, target: TargetHash) -> &mut Outbox {
        self.by_target.get_or_insert_with(target, Outbox::default)
    }

    fn window(&self) -> usize {
        MIN_WINDOW_BYTES.max(self.budget.saturating_sub(self.in_flight) / WINDOW_DIVISOR)
    }

    /// The last message may overdraw the window, so a large one needs no large window.
    fn has_window(&self, target: TargetHash) -> bool {
        self.by_target.get(&target).is_some_and(|outbox| outbox.in_flight < self.window())
    }

    fn issue(&mut self, ticket: Ticket) {
        self.outbox(ticket.target).in_flight += ticket.bytes;
        self.in_flight += ticket.bytes;
    }

    fn remove(&mut self, target: TargetHash, index: usize) -> Option<Held> {
        let held = &mut self.by_target.get_mut(&target)?.held;
        let removed = held.remove(index)?;
        if index == 0 {
            self.oldest.remove(&(removed.serial, target));
            self.oldest.extend(held.front().map(|next| (next.serial, target)));
        }
        self.held.frames -= removed.count;
        self.held.bytes -= removed.frames.len() as u64;
        self.charge.shrink(self.held.bytes as usize);
        Some(removed)
    }

    /// Wakes the senders that wait for the outbox, and frees what it no longer needs.
    fn tidy(&mut self, target: TargetHash) {
        let Some(outbox) = self.by_target.get_mut(&target) else { return };
        if !outbox.held.is_empty() {
            return;
        }
        outbox.held.shrink_to_fit();
        outbox.changed.take().into_iter().for_each(|changed| changed.notify_waiters());
        if outbox.in_flight == 0 {
            self.by_target.remove(&target);
        }
    }
}
