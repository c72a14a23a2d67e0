//! How a lane accepts a tell: the limits that it checks, and the senders that wait for capacity.

use std::pin::pin;

use bytes::BytesMut;
use tokio::task::coop::unconstrained;

use super::super::budget::Reservation;
use super::super::queue::{Queue, Writer};
use super::super::sync::AcquireError;
use super::super::{AHEAD, CHUNK, Claim, Loss, Pushed, Receipt, Refused, SMALL, UNIT, Wake};
use super::TellLane;
use crate::error::BudgetScope;
use crate::node_state::memory::{Charge, Class};
use crate::wire::frame::{self, PREFIX};

/// What makes a lane refuse a tell as full.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limits {
    /// Nothing, and neither does a shutdown or a quarantine.
    Accepted,
    /// Nothing.
    Ignored,
    /// A budget that is used up.
    Budgets,
    /// Also a writer that is [`AHEAD`] bytes behind.
    BudgetsAndWriter,
}

impl Limits {
    fn has_budgets(self) -> bool {
        matches!(self, Self::Budgets | Self::BudgetsAndWriter)
    }
}

/// Never happens, because nobody closes these semaphores.
impl From<AcquireError> for Refused {
    fn from(_: AcquireError) -> Self {
        Self::Closed
    }
}

impl TellLane {
    /// Queues a tell. `len` is the length of its frame without the prefix.
    ///
    /// An empty lane accepts a frame that is larger than the lane's whole budget. So the limit on frames does
    /// not depend on the budget.
    pub(crate) fn push(&self, tell: &impl Claim, len: usize) -> Result<Pushed, Refused> {
        self.try_push(tell, len, Limits::Budgets, None, None)
    }

    /// Like [`push`](Self::push), and sets `receipt` when the tell is acknowledged or lost.
    pub(crate) fn push_with_receipt(
        &self,
        tell: &impl Claim,
        receipt: &Receipt,
    ) -> Result<Pushed, Refused> {
        self.try_push(tell, tell.tell().encoded_len(), Limits::Budgets, None, Some(receipt))
    }

    /// Queues a tell even if all budgets are used up, for a caller that can neither wait nor take it back.
    pub(crate) fn push_over_budget(
        &self,
        tell: &impl Claim,
        receipt: Option<&Receipt>,
    ) -> Result<Pushed, Refused> {
        self.try_push(tell, tell.tell().encoded_len(), Limits::Ignored, None, receipt)
    }

    /// Queues a tell that an outbox has accepted earlier.
    pub(crate) fn push_accepted(
        &self,
        tell: &impl Claim,
        receipt: Option<&Receipt>,
    ) -> Result<Pushed, Refused> {
        self.try_push(tell, tell.tell().encoded_len(), Limits::Accepted, None, receipt)
    }

    /// Fails if the lane refuses all tells.
    pub(crate) fn check_open(&self) -> Result<(), Refused> {
        self.check_limits(&mut self.queue.lock(), 0, Limits::Ignored).map(drop)
    }

    /// Counts tells as accepted and lost that were never queued.
    pub(crate) fn count_unqueued(&self, loss: &Loss) {
        let totals = &mut self.queue.lock().totals;
        totals.unqueued_frames += loss.frames;
        totals.accepted_bytes += loss.bytes;
        totals.lost[loss.reason as usize].frames += loss.frames;
        totals.lost[loss.reason as usize].bytes += loss.bytes;
    }

    /// Queues a tell, unless one of `limits` is reached. `reservation` is what the caller has reserved in the
    /// shared budgets and of the node's memory. Without it, the lane tries to reserve what it needs.
    fn try_push(
        &self,
        tell: &impl Claim,
        len: usize,
        limits: Limits,
        reservation: Option<(Reservation, Charge)>,
        receipt: Option<&Receipt>,
    ) -> Result<Pushed, Refused> {
        let (reservation, mut memory) = reservation.unzip();
        let frame_len = frame::check_len(len).map_err(Refused::Frame)?;
        let (count, len, mut encoded) = match tell.batch() {
            Some(batch) => (batch.count, batch.frames.len(), Some(batch.frames.clone())),
            None => (1, len + PREFIX, None),
        };
        let mut queue = self.queue.lock();
        if len >= SMALL && encoded.is_none() {
            // A mutex is not fair. If a loop of large tells copied under it, all others would block their worker threads until the
            // lane is full. The first check saves the copy of a tell that is refused.
            let missing = self.check_limits(&mut queue, len, limits)?;
            if missing > 0 && reservation.is_none() {
                self.try_reserve(&mut queue, missing, limits)?;
            }
            drop(queue);
            let mut buf = BytesMut::with_capacity(len);
            frame::encode_tell(tell.tell(), frame_len, &mut buf);
            encoded = Some(buf.freeze());
            queue = self.queue.lock();
        }
        let q = &mut *queue;
        let missing = self.check_limits(q, len, limits)?;
        if q.held == 0 && q.memory.missing(len) > 0 && memory.is_none() && limits.has_budgets() {
            memory = self.shared.memory.try_reserve(Class::QueuedTell, len);
            if memory.is_none() {
                q.totals.refused_full += 1;
                return Err(Refused::Full(BudgetScope::Memory));
            }
        }
        if missing > 0 {
            let reserved = match reservation {
                None => self.try_reserve(q, missing, limits)?,
                reserved => reserved,
            };
            q.granted += reserved.map_or(0, Reservation::keep);
        }
        let is_empty = q.held == 0;
        if !tell.claim(q.next + count - 1, is_empty && !q.pace.is_held) {
            self.freed(queue);
            return Err(Refused::Moved);
        }
        if is_empty {
            q.pace.update(q.acked, q.next + count);
        }
        if let Some(receipt) = receipt {
            q.receipts.add(q.next, receipt);
        }
        let number = q.next;
        if let Some(target) = tell.window() {
            q.deferred.count_in_window(number..number + count, target);
        }
        match encoded {
            Some(frames) => q.append_encoded(count, frames),
            None => q.append(tell.tell(), frame_len, len),
        }
        q.held += len;
        q.memory.grow(q.held, memory, &self.shared.memory);
        let before = q.totals.accepted_bytes;
        q.totals.accepted_bytes += len as u64;
        let units = (q.totals.accepted_bytes / UNIT - before / UNIT) as usize;
        // Asks have a receipt. Replies and death watch pass all limits and windows.
        let is_awaited =
            receipt.is_some() || (limits == Limits::Ignored && tell.window().is_none());
        let wake = match q.writer {
            Writer::Busy => Wake::Nobody,
            Writer::Pausing if !is_awaited => Wake::Nobody,
            Writer::None if number > q.sent => Wake::Nobody,
            Writer::None => Wake::Driver,
            Writer::Waiting | Writer::Pausing => {
                q.writer = Writer::Busy;
                drop(queue);
                self.ready.notify_one();
                Wake::Writer
            }
        };
        Ok(Pushed { number, wake, units })
    }

    /// Checks the lane's own limits for a frame of `len` bytes. Returns for how many bytes it needs grants.
    #[inline(always)]
    fn check_limits(&self, q: &mut Queue, len: usize, limits: Limits) -> Result<usize, Refused> {
        if (q.closed || q.quarantined) && limits != Limits::Accepted {
            return Err(if q.closed { Refused::Closed } else { Refused::Quarantined });
        }
        if limits == Limits::BudgetsAndWriter && q.unsent() >= AHEAD {
            return Err(Refused::Full(BudgetScope::Lane));
        }
        let held = q.held + len;
        let missing = held.saturating_sub(CHUNK + q.granted);
        let uncharged = q.memory.missing(held);
        let scope = if !limits.has_budgets() || q.held == 0 {
            return Ok(missing);
        } else if held > self.budget {
            BudgetScope::Lane
        } else if missing > 0 && self.shared.is_over_share() {
            BudgetScope::Node
        } else if uncharged > 0 && !self.shared.memory.has_room(uncharged) {
            BudgetScope::Memory
        } else {
            return Ok(missing);
        };
        q.totals.refused_full += 1;
        // A sender that waits needs this lane to drain, and no grant would help it.
        Err(Refused::Full(if limits == Limits::BudgetsAndWriter {
            BudgetScope::Lane
        } else {
            scope
        }))
    }

    /// Reserves grants for `missing` bytes. A push that ignores the limits goes on without them if there are none.
    fn try_reserve(
        &self,
        q: &mut Queue,
        missing: usize,
        limits: Limits,
    ) -> Result<Option<Reservation>, Refused> {
        match self.shared.try_reserve(missing) {
            Err(scope) if limits.has_budgets() => {
                q.totals.refused_full += 1;
                Err(Refused::Full(scope))
            }
            reserved => Ok(reserved.ok()),
        }
    }

    /// Like [`push_when_ready`](Self::push_when_ready), but is [full](Refused::Full) where that would wait.
    #[inline]
    pub(crate) fn push_if_ready(&self, tell: &impl Claim, len: usize) -> Result<Pushed, Refused> {
        if self.turn.available_permits() == 0 {
            return Err(Refused::Full(BudgetScope::Lane));
        }
        self.try_push(tell, len, Limits::BudgetsAndWriter, None, None)
    }

    /// Like [`push`](Self::push), but waits while there is no capacity, or while earlier senders wait.
    pub(crate) async fn push_when_ready(
        &self,
        tell: &impl Claim,
        len: usize,
    ) -> Result<Pushed, Refused> {
        // Without budget it would not join the queue, and be polled again for each tell before it.
        let _turn = unconstrained(self.turn.acquire()).await?;
        let mut reserving = pin!(self.reserve(len + PREFIX));
        let mut reservation = None;
        loop {
            // Created before the attempt, so that no change after it is missed.
            let progress = self.progress.notified();
            let scope = match self.try_push(
                tell,
                len,
                Limits::BudgetsAndWriter,
                reservation.take(),
                None,
            ) {
                Err(Refused::Full(scope)) => scope,
                done => return done,
            };
            let lane_is_full = scope == BudgetScope::Lane;
            if lane_is_full {
                // The lane itself is full. Leaves the queue in the shared budgets, so that other lanes can
                // have the capacity.
                reserving.set(self.reserve(len + PREFIX));
            }
            tokio::select! {
                biased;
                reserved = &mut reserving, if !lane_is_full => reservation = Some(reserved),
                () = progress => {}
            }
        }
    }

    async fn reserve(&self, len: usize) -> (Reservation, Charge) {
        let grants = self.shared.reserve(len).await;
        (grants, self.shared.memory.reserve(Class::QueuedTell, len).await)
    }
}
