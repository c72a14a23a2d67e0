//! Receives a large request. The node decides from its header, before it spends memory or the link on the rest.
//!
//! The request waits in this order, so that what comes later never waits for what comes earlier:
//!
//! 1. for its method, if that has a backlog already;
//! 2. for [memory](crate::node_state::memory);
//! 3. for a [turn](crate::peer::pipeline::transfers) on a saturated link.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::FutureExt;
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};

use super::admission::{Admission, Unanswered};
use crate::backend::{BidiError, ReceiveHalf, StreamMonitor};
use crate::error::{CallError, Limit};
use crate::messaging::rpc::messages::{receive, receive_message};
use crate::peer::inbound::Grant;
use crate::peer::permits::Permit;
use crate::peer::pipeline::table::MethodLimit;
use crate::peer::pipeline::transfers::{Report, Transfers};
use crate::util::sync::Mutex;
use crate::util::tasks::until;
use crate::wire::bidi::Tier;
use crate::wire::call::HEADER_BYTES;

/// A request reports its progress so often. One that arrives sooner needs no turn.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// A request is judged once it has used this part of its time. Its rate may be too low by a factor that falls from the other value to 1.
const MIN_USED_PART: f64 = 0.125;
const FIRST_DOUBT: f64 = 1.8;

/// A request over 64 KiB that is still to be read.
pub(super) struct Large<R> {
    pub(super) arriving: Counted<R>,
    len: usize,
    monitor: Arc<dyn StreamMonitor>,
    /// Has the caller told to continue, if it waits for that.
    proceed: Option<oneshot::Sender<()>>,
}

/// Counts the bytes that are read.
pub(super) struct Counted<R> {
    half: R,
    read: Arc<AtomicUsize>,
}

/// A request, and what it holds until its handler has finished.
pub(super) struct Received {
    pub(super) message: Bytes,
    pub(super) capacity: Option<Grant>,
    /// Of [`MethodLimit::reading`].
    pub(super) slot: Option<Permit>,
}

/// One request on its way.
struct Transfer<'a> {
    all: &'a Transfers,
    admission: Admission<'a>,
    len: usize,
    /// The time that the request had when it began to arrive.
    budget: Duration,
    read: Arc<AtomicUsize>,
    monitor: &'a dyn StreamMonitor,
    waits_for_turn: AtomicBool,
    /// Of [`MethodLimit::reading`], and since when the request has it.
    slot: Mutex<Option<(Permit, Instant)>>,
}

impl<R: ReceiveHalf> Large<R> {
    pub(super) fn new(
        half: R,
        len: usize,
        monitor: Arc<dyn StreamMonitor>,
        proceed: Option<oneshot::Sender<()>>,
    ) -> Self {
        Self { arriving: Counted { half, read: Arc::default() }, len, monitor, proceed }
    }

    pub(super) fn unread(&self) -> usize {
        self.len - self.arriving.read.load(Relaxed)
    }

    /// Call this first.
    pub(super) async fn header(&mut self) -> Option<Bytes> {
        Some(receive(&mut self.arriving, HEADER_BYTES).await.ok()?.freeze())
    }

    /// Reads what follows the `header`, once there is capacity.
    pub(super) async fn receive(
        &mut self,
        header: &[u8],
        (admission, tier): (Admission<'_>, Tier),
        limit: Option<&MethodLimit>,
        all: &Transfers,
    ) -> Result<Received, Unanswered> {
        let Self { arriving, len, monitor, proceed } = self;
        let Admission { peer, deadline, .. } = admission;
        let transfer = Transfer {
            all,
            admission,
            len: *len,
            budget: deadline - Instant::now(),
            read: Arc::clone(&arriving.read),
            monitor: &**monitor,
            waits_for_turn: false.into(),
            slot: Mutex::default(),
        };
        let receiving = async {
            let capacity = transfer.reserve(tier, limit).await?;
            let mut turn = None;
            if let Some(proceed) = proceed.take() {
                turn = transfer.turn(tier).await?;
                let _ = proceed.send(());
            }
            let message = {
                let (grant, buffers) = (capacity.as_ref(), &peer.node.buffers);
                let mut reading = pin!(receive_message(arriving, header, *len, grant, buffers));
                loop {
                    let check_at = deadline.min(Instant::now() + REPORT_INTERVAL);
                    match until(Some(check_at), reading.as_mut()).await {
                        Some(read) => break read.map_err(|_| CallError::Cancelled)?,
                        None if check_at == deadline => return Err(CallError::Expired.into()),
                        None if turn.is_none() && transfer.can_pause() => {
                            turn = transfer.turn(tier).await?;
                        }
                        None => {}
                    }
                }
            };
            let slot = transfer.slot.lock().take().map(|(slot, _)| slot);
            Ok(Received { message, capacity, slot })
        };
        tokio::select! {
            biased;
            received = receiving => received,
            never = transfer.report_progress() => match never {},
        }
    }
}

impl Transfer<'_> {
    /// Waits for the request's memory. A method's excess waits in the method's queue instead, where it takes none.
    async fn reserve(
        &self,
        tier: Tier,
        limit: Option<&MethodLimit>,
    ) -> Result<Option<Grant>, Unanswered> {
        let Self { admission, len, .. } = *self;
        let memory = &admission.peer.limits().incoming.budgets(tier).received;
        if limit.is_none_or(|limit| !limit.running.has_backlog())
            && let Some(capacity) = unconstrained(memory.grant(len)).now_or_never()
        {
            return Ok(capacity);
        }
        if let Some(limit) = limit {
            let (slot, now) = (admission.permit(&limit.reading).await?, Instant::now());
            slot.start(now, admission.deadline);
            *self.slot.lock() = Some((slot, now));
        }
        let by = admission.shed_by();
        // A shutdown does not refuse it, because it is no overload if several of a peer's requests queue here.
        let capacity = until(Some(by), pin!(memory.grant(len))).await;
        capacity.ok_or(Unanswered::Shed(Limit::PeerLargeRequests))
    }

    /// Waits for a turn if the link is saturated. The request must then have half of its time left.
    async fn turn(&self, tier: Tier) -> Result<Option<Permit>, Unanswered> {
        let (now, admission) = (Instant::now(), self.admission);
        let late = *admission.peer.limits().large_late.lock();
        if tier == Tier::Reserved || !self.all.is_limited(now, late) {
            return Ok(None);
        }
        let to_come = self.missing() as f64 / self.len as f64;
        let by = admission.deadline - (self.budget / 2).mul_f64(to_come);
        let turn = self.all.turn(admission.peer.limits().id).map(Some);
        self.waits_for_turn.store(true, Relaxed);
        let turn = admission.wait(turn, by, Limit::PeerLargeRequests).await;
        self.waits_for_turn.store(false, Relaxed);
        turn.map(Some)
    }

    /// The bytes that have not arrived yet.
    fn missing(&self) -> usize {
        self.len.saturating_sub(self.read.load(Relaxed) + self.monitor.unread())
    }

    /// One window arrives whether it is read or not.
    fn can_pause(&self) -> bool {
        self.missing() as u64 > self.admission.peer.node.config.stream_window
    }

    async fn report_progress(&self) -> Infallible {
        let mut missing = self.len;
        loop {
            sleep(REPORT_INTERVAL).await;
            let (now, before) = (Instant::now(), std::mem::replace(&mut missing, self.missing()));
            let (arrived_bytes, left) =
                (before.saturating_sub(missing), self.admission.deadline - now);
            let age = self.budget.saturating_sub(left);
            let mean_rate = (self.len - missing) as f64 / age.as_secs_f64();
            let rate = mean_rate.max(arrived_bytes as f64 / REPORT_INTERVAL.as_secs_f64());
            // At first the connection may be in its slow start, so a young request has the benefit of the doubt.
            let used = age.div_duration_f64(self.budget);
            let expected = rate * left.as_secs_f64() * (FIRST_DOUBT - 2.0 * used).max(1.0);
            let is_late = arrived_bytes > 0 && used > MIN_USED_PART && expected < missing as f64;
            let demand = self.len as f64 / self.budget.max(REPORT_INTERVAL).as_secs_f64();
            let waits_for_turn = self.waits_for_turn.load(Relaxed);
            if is_late || waits_for_turn {
                *self.admission.peer.limits().large_late.lock() = Some(now);
            }
            // The method's other requests must not wait for a slow sender, or for this peer's memory.
            let overdue = self.slot.lock().take_if(|(_, since)| now >= *since + REPORT_INTERVAL);
            overdue.inspect(|(slot, _)| slot.finish(false));
            self.all.report(now, Report { arrived_bytes, demand, is_late, waits_for_turn });
        }
    }
}

impl<R: ReceiveHalf> ReceiveHalf for Counted<R> {
    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut dyn BufMut,
    ) -> Poll<Result<(), BidiError>> {
        let before = buf.remaining_mut();
        let read = self.half.poll_read(cx, buf);
        self.read.fetch_add(before - buf.remaining_mut(), Relaxed);
        read
    }

    fn stop(&mut self, code: u64) {
        self.half.stop(code);
    }
}
