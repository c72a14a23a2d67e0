//! One tell lane to a peer: its queue behind a lock, and what the writer, the peer's acknowledgements and losses do to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::budget::PeerBudget;
use super::queue::{MARKS, Numbering, Queue, Writer};
use super::sync::{Mutex, MutexGuard, Notify, Semaphore};
use super::{AHEAD, Attached, CHUNK, CROWD, Cause, Load, Loss, Next, SMALL};
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::{LaneStats, Lost, PairStats};
use crate::util::text::escape_truncated;
use crate::wire::address::Incarnation;
use crate::wire::frame;

// The path is for `tests/waiting.rs`, which compiles this file a second time.
#[path = "lane/push.rs"]
mod push;

#[path = "lane/deferred.rs"]
mod deferred;

/// The sending side of one tell lane.
#[derive(Debug)]
pub(crate) struct TellLane {
    queue: Mutex<Queue>,
    /// Notified when the lane's writer has something to do.
    pub(crate) ready: Notify,
    /// Notified when tells are acknowledged or lost, when the writer catches up, and when the lane begins to refuse
    /// tells.
    pub(crate) progress: Notify,
    /// Has one permit, which the first waiting sender holds. The others wait for it.
    turn: Semaphore,
    /// A copy of [`Pace::handled`](super::pace::Pace::handled), which is read without the lock.
    handled: AtomicU64,
    shared: Arc<PeerBudget>,
    budget: usize,
}

impl TellLane {
    pub(crate) fn new(budget: usize, shared: Arc<PeerBudget>) -> Self {
        Self {
            queue: Mutex::new(Queue::new()),
            ready: Notify::new(),
            progress: Notify::new(),
            turn: Semaphore::new(1),
            handled: AtomicU64::new(0),
            shared,
            budget,
        }
    }

    /// Attaches the writer of a new connection. It begins at `resume`, the sequence number that the peer
    /// expects next, or else at the first unacknowledged frame. If the peer names a
    /// frame that was never sent, the writer begins with the first unsent one.
    pub(crate) fn attach(&self, resume: Option<u64>) -> Attached {
        let mut q = self.queue.lock();
        // The peer has received the frames before `resume`, so they are not sent again. They stay in the queue
        // until they are acknowledged.
        let from = resume.unwrap_or(q.acked).min(q.sent).max(q.acked);
        q.split_at(from);
        q.overtaken.clear();
        q.cursor = q.chunks.partition_point(|chunk| chunk.first < from);
        q.taken = q.chunks.range(..q.cursor).map(|chunk| chunk.bytes.len()).sum();
        q.totals.resent += q.sent - from;
        q.writer = Writer::Busy;
        q.epoch += 1;
        self.progress.notify_waiters();
        Attached { epoch: q.epoch, first: from }
    }

    /// Detaches the writer, because its connection has ended. `away_since`: since when the peer counts as away. Tells expire
    /// by it.
    pub(crate) fn detach(&self, away_since: Instant) {
        let mut q = self.queue.lock();
        q.writer = Writer::None;
        q.overtaken.clear();
        q.away_since = Some(away_since);
        q.epoch += 1;
    }

    /// Keeps further tells from the writer, or lets them go again. A tell that was never sent survives the peer's restart.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let was_paused = std::mem::replace(&mut self.queue.lock().is_paused, is_paused);
        if was_paused && !is_paused {
            self.ready.notify_one();
        }
    }

    /// Takes the next chunk, for the writer that attached with `epoch`.
    pub(crate) fn take(&self, epoch: u64) -> Next {
        let mut q = self.queue.lock();
        if q.epoch != epoch {
            return Next::Detached;
        }
        if q.pace.is_held || q.is_paused {
            q.writer = Writer::Waiting;
            return Next::Nothing;
        }
        if q.cursor == q.chunks.len() {
            q.seal();
        }
        let unsent = q.unsent();
        let Some((end, bytes)) = q.take() else {
            q.writer = Writer::Waiting;
            return Next::Nothing;
        };
        q.sent = q.sent.max(end);
        (q.pace.written, q.pace.reached) = (q.sent, q.sent);
        // Wakes waiting senders once for many chunks, because each wake-up may switch tasks.
        if unsent > AHEAD / 2 && q.unsent() <= AHEAD / 2 {
            self.progress.notify_waiters();
        }
        let crowded = bytes.len() < SMALL && q.cursor > CROWD && q.unsent() == 0;
        q.writer = if crowded { Writer::Pausing } else { Writer::Busy };
        Next::Chunk { bytes, crowded }
    }

    /// Whether tells are pending and the lane has no writer.
    pub(crate) fn needs_writer(&self) -> bool {
        let q = self.queue.lock();
        q.writer == Writer::None && q.next > q.acked
    }

    /// Notes how many tells the peer's handler has failed on, in total. They count as lost when they are
    /// acknowledged.
    pub(crate) fn failed(&self, all: Lost) {
        self.queue.lock().failed = all;
    }

    /// Notes that the peer has handled all frames before `next`. Returns how many of them its handler failed
    /// on.
    pub(crate) fn ack(&self, next: u64) -> Result<Lost, String> {
        let mut q = self.queue.lock();
        if next > q.sent {
            return Err(format!("acknowledgement of frame {next}, but only {} were sent", q.sent));
        }
        let (frames, bytes) = q.acknowledge(next);
        let failed = q.note_failed(frames, bytes);
        // The peer acknowledges failed tells apart from the others. If it has not, any of these may be the failed one.
        let outcome = if failed.frames > 0 {
            Err(LostReason::HandlerFailed)
        } else {
            Ok(q.pairs.incarnation())
        };
        q.receipts.settle(next, outcome, next);
        q.totals.acked_frames += frames - failed.frames;
        q.totals.acked_bytes += bytes - failed.bytes;
        self.freed(q);
        Ok(failed)
    }

    /// Notes for which tells no handler ran. They are kept when they are acknowledged.
    pub(crate) fn unhandled(&self, (first, end): (u64, u64), cause: Cause) {
        let q = &mut *self.queue.lock();
        q.receipts.unhandled((first, end.min(q.sent)), &cause);
        q.returned.add((first, end), cause, q.acked..q.sent);
    }

    pub(crate) fn take_returned(&self) -> Vec<Loss> {
        self.queue.lock().returned.take()
    }

    /// Begins anew for another instance of the peer, with this `incarnation`. Returns what is lost by that.
    pub(crate) fn restart(&self, incarnation: Incarnation) -> Option<Loss> {
        let mut q = self.queue.lock();
        let loss = q.restart(incarnation);
        self.freed(q);
        loss
    }

    /// `None` if the lane was never used.
    pub(crate) fn numbering(&self) -> Option<Numbering> {
        self.queue.lock().numbering()
    }

    /// Continues where the lane of a forgotten record has ended. This lane must be unused.
    pub(crate) fn continue_at(&self, numbering: Numbering) {
        let mut q = self.queue.lock();
        q.continue_at(numbering);
        self.freed(q);
    }

    /// Gives up all tells, and accepts no more until [`admit`](Self::admit).
    pub(crate) fn quarantine(&self) -> Option<Loss> {
        let mut q = self.queue.lock();
        q.quarantined = true;
        let next = q.next;
        self.lose(next, LostReason::Quarantined, q)
    }

    /// Accepts no more tells until [`admit`](Self::admit). Keeps those that it has.
    pub(crate) fn refuse(&self) {
        self.queue.lock().quarantined = true;
        self.progress.notify_waiters();
    }

    pub(crate) fn admit(&self) {
        self.queue.lock().quarantined = false;
    }

    /// Gives up tells that were accepted at least `age` ago, if there has been no writer for as long.
    pub(crate) fn expire(&self, now: Instant, age: Duration) -> Option<Loss> {
        let q = self.queue.lock();
        if q.writer != Writer::None || !q.is_away_for(now, age) {
            return None;
        }
        let before = q.accepted_before(now, age);
        self.lose(before, LostReason::Expired, q)
    }

    /// The time before which held messages have expired, if they do so after `age` without a connection. They expire after the
    /// older tells in the lanes, whose age is known only to within two marks.
    pub(crate) fn expiry_of_held(&self, now: Instant, age: Duration) -> Option<Instant> {
        let age = age.saturating_add(age / MARKS * 2);
        now.checked_sub(age).filter(|_| self.queue.lock().is_away_for(now, age))
    }

    /// Gives up all tells, however young. The lane must have no writer.
    pub(crate) fn expire_all(&self) -> Option<Loss> {
        let q = self.queue.lock();
        self.lose(q.next, LostReason::Expired, q)
    }

    /// This node stood still for `gap` until `now`. The peer had no chance to connect, so tells expire that much later.
    pub(crate) fn stood_still(&self, now: Instant, gap: Duration) {
        let mut q = self.queue.lock();
        q.away_since = q.away_since.map(|at| now.min(at + gap));
        q.marks.iter_mut().for_each(|(at, _)| *at += gap);
    }

    /// Notes the time, so that [`expire`](Self::expire) knows how old tells are. The driver calls this
    /// regularly.
    pub(crate) fn mark(&self, now: Instant, age: Duration) {
        self.queue.lock().mark(now, age);
    }

    /// Accepts no more tells.
    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.progress.notify_waiters();
    }

    /// Gives up all tells, at the end of a shutdown.
    pub(crate) fn abandon(&self) -> Option<Loss> {
        let mut q = self.queue.lock();
        q.closed = true;
        let next = q.next;
        self.lose(next, LostReason::ShutDown, q)
    }

    /// The first pending sequence number, the next one to be given out, and how many frames were lost so far.
    pub(crate) fn positions(&self) -> (u64, u64, u64) {
        let q = self.queue.lock();
        (q.first_pending(), q.next, q.totals.lost.iter().map(|lost| lost.frames).sum())
    }

    /// The tells before this number are handled, lost, or in a mailbox.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.queue.lock().acked
    }

    pub(crate) fn pending(&self) -> u64 {
        let q = self.queue.lock();
        q.next - q.acked + q.deferred.total().frames
    }

    /// Whether every accepted tell was acknowledged or reported lost.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending() == 0
    }

    #[inline]
    pub(super) fn handled(&self) -> u64 {
        self.handled.load(Ordering::Acquire)
    }

    /// A new connection has begun, and the peer expects this sequence number next.
    pub(crate) fn note_resume(&self, resume: Option<u64>) {
        let mut q = self.queue.lock();
        q.pace.reached = q.pace.reached.min(resume.unwrap_or(0));
        self.freed(q);
    }

    /// Whether the tells before `end` are handled, or lost and in no handler.
    pub(super) fn has_finished(&self, end: u64) -> bool {
        let q = self.queue.lock();
        q.pace.finished(q.acked) >= end
    }

    /// Keeps all further tells from the writer, if the lane is empty and `begin` succeeds under its lock.
    pub(super) fn hold_if<T>(&self, begin: impl FnOnce() -> Option<T>) -> Option<T> {
        let mut q = self.queue.lock();
        let begun = (q.held == 0).then(begin)??;
        q.pace.is_held = true;
        Some(begun)
    }

    /// Undoes [`hold_if`](Self::hold_if), and runs `end` under the lane's lock.
    pub(super) fn release(&self, end: impl FnOnce()) {
        let mut q = self.queue.lock();
        q.pace.is_held = false;
        end();
        drop(q);
        self.ready.notify_one();
    }

    pub(super) fn load(&self) -> Load {
        let q = self.queue.lock();
        q.pace.load(q.held, self.turn.available_permits() == 0)
    }

    /// Runs `work` under the lane's lock, and tells it whether the lane is empty.
    pub(super) fn locked<T>(&self, work: impl FnOnce(bool) -> T) -> T {
        let q = self.queue.lock();
        work(q.held == 0 && !q.pace.is_held)
    }

    /// The target of the oldest pending tell, for the log.
    pub(crate) fn oldest_target(&self) -> Option<String> {
        let frames = self.queue.lock().oldest_frames()?;
        let target = frame::target_of(frame::next_frame(&mut &frames[..])?)?;
        Some(escape_truncated(&String::from_utf8_lossy(target), 200))
    }

    pub(crate) fn stats(&self) -> LaneStats {
        self.queue.lock().stats()
    }

    /// The lane's figures over all incarnations of the peer, and for each of them, read at the same moment.
    pub(crate) fn ledger(&self) -> (LaneStats, PairStats) {
        let q = self.queue.lock();
        let all = q.stats();
        (all, q.pairs.with_current(&all))
    }

    /// Gives up the tells before `next`.
    fn lose(
        &self,
        next: u64,
        reason: LostReason,
        mut queue: MutexGuard<'_, Queue>,
    ) -> Option<Loss> {
        let loss = queue.lose(next, reason);
        self.freed(queue);
        loss
    }

    /// Gives back the grants that the lane no longer needs, and wakes the senders that wait for the lane.
    fn freed(&self, mut queue: MutexGuard<'_, Queue>) {
        let Queue { acked, next, pace, memory, held, deferred, deferred_memory, .. } = &mut *queue;
        memory.shrink(*held);
        let deferred_bytes = deferred.total().bytes as usize;
        deferred_memory.shrink(deferred_bytes);
        deferred_memory.grow(deferred_bytes, None, &self.shared.memory);
        pace.update(*acked, *next);
        self.handled.fetch_max(pace.handled(*acked), Ordering::AcqRel);
        let needed = queue.held.saturating_sub(CHUNK).next_multiple_of(CHUNK);
        let surplus = queue.granted.saturating_sub(needed);
        queue.granted -= surplus;
        drop(queue);
        self.shared.give_back(surplus);
        self.progress.notify_waiters();
    }

    /// Locks the lane until the result is dropped.
    #[cfg(test)]
    pub(crate) fn hold(&self) -> impl Drop + '_ {
        self.queue.lock()
    }

    #[cfg(test)]
    pub(crate) fn marks(&self) -> usize {
        self.queue.lock().marks.len()
    }

    #[cfg(test)]
    pub(crate) fn assert_taken_is_counted(&self) {
        let q = self.queue.lock();
        let before: usize = q.chunks.range(..q.cursor).map(|chunk| chunk.bytes.len()).sum();
        assert_eq!(q.taken, before);
    }
}
