//! Receives a large request. The node decides from its header, before it spends memory or the link on the rest.
//!
//! The request waits in this order, so that what comes later never waits for what comes earlier:
//!
//! 1. for its method, if that has a backlog already, or memory is short;
//! 2. for [memory](crate::node_state::memory);
//! 3. for a [turn](crate::peer::transfers) on a saturated link.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::admission::{Admission, Unanswered};
use crate::backend::{BidiError, ReceiveHalf, StreamMonitor};
use crate::error::{CallError, Limit};
use crate::messaging::rpc::messages::{receive, receive_message};
use crate::node_state::memory::{Charge, Class, Holder};
use crate::peer::permits::Permit;
use crate::peer::pipeline::table::MethodLimit;
use crate::peer::transfers::{REPORT_INTERVAL, Transfer};
use crate::util::tasks::{after, until};
use crate::wire::bidi::Tier;
use crate::wire::call::HEADER_BYTES;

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
    pub(super) memory: Option<Charge>,
    /// Of [`MethodLimit::reading`].
    pub(super) slot: Option<Permit>,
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
        holder: &Arc<Holder>,
        transfer: Transfer,
    ) -> Result<Received, Unanswered> {
        let Admission { peer, deadline, .. } = admission;
        let len = self.len;
        // A method's excess waits in the method's queue, where it takes no memory.
        let mut at_once = None;
        let is_short = peer.memory.account.is_under_pressure();
        if limit.is_none_or(|limit| !is_short && !limit.running.has_backlog()) {
            at_once = holder.try_charge(len as u64);
        }
        let mut slot = None;
        if let Some(limit) = limit.filter(|_| at_once.is_none()) {
            slot.insert(admission.permit(&limit.reading).await?).start(Instant::now(), deadline);
        }
        let read = Arc::clone(&self.arriving.read);
        let monitor = Arc::clone(&self.monitor);
        let missing = || len.saturating_sub(read.load(Relaxed) + monitor.unread());
        let receiving = async {
            let memory = match at_once {
                Some(memory) => memory,
                // A shutdown does not refuse it, because it is no overload if several of a peer's requests queue here.
                None => until(
                    Some(admission.shed_by()),
                    pin!(holder.reserve(Class::Request(tier), len)),
                )
                .await
                .ok_or_else(|| {
                    admission.shed(Limit::TotalMemory, || holder.describe(len as u64))
                })?,
            };
            let message = self.read(header, (admission, tier), &transfer, missing).await?;
            Ok(Received { message, memory: Some(memory), slot: None })
        };
        let mut receiving = pin!(transfer.watch(missing, receiving));
        if let Some(slot) = slot {
            match until(Some(after(REPORT_INTERVAL)), receiving.as_mut()).await {
                Some(received) => return Ok(Received { slot: Some(slot), ..received? }),
                // The method's other requests must not wait for a slow sender, or for this peer's memory.
                None => slot.finish(false),
            }
        }
        receiving.await
    }

    /// Reads the request, and pauses for a turn if the link is saturated.
    async fn read(
        &mut self,
        header: &[u8],
        (admission, tier): (Admission<'_>, Tier),
        transfer: &Transfer,
        missing: impl Fn() -> usize,
    ) -> Result<Bytes, Unanswered> {
        let Self { arriving, len, proceed, .. } = self;
        let Admission { peer, deadline, .. } = admission;
        let turn = || admission.turn(transfer, missing());
        // One window arrives whether it is read or not.
        let can_pause =
            || tier != Tier::Reserved && missing() as u64 > peer.node.config.stream_window;
        if let Some(proceed) = proceed.take() {
            turn().await?;
            let _ = proceed.send(());
        }
        let mut reading = pin!(receive_message(arriving, header, *len, &peer.node.buffers));
        loop {
            let check_at = deadline.min(after(REPORT_INTERVAL));
            match until(Some(check_at), reading.as_mut()).await {
                Some(read) => return read.map_err(|_| CallError::Cancelled.into()),
                None if check_at == deadline => return Err(CallError::Expired.into()),
                None if can_pause() => turn().await?,
                None => {}
            }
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
