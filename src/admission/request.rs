//! Decides on a large request from its header, before the node spends memory or the link on the rest.
//!
//! The request waits in this order, so that what comes later never waits for what comes earlier:
//!
//! 1. for its method, if that has a backlog already, or memory is short;
//! 2. for [memory](crate::node_state::memory);
//! 3. for a [turn](super::transfers) on a saturated link.

use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::incoming::{Admission, MethodLimit, Unanswered};
use super::permits::Permit;
use super::transfers::{REPORT_INTERVAL, Transfer};
use crate::error::{CallError, Limit};
use crate::node_state::memory::{Charge, Class, Holder};
use crate::util::tasks::{after, until};
use crate::wire::bidi::Tier;

/// A request over 64 KiB of which only the header was read.
pub(crate) struct LargeRequest<'a> {
    pub(crate) admission: Admission<'a>,
    pub(crate) tier: Tier,
    pub(crate) limit: Option<&'a MethodLimit>,
    /// That of its method's requests from this peer.
    pub(crate) holder: &'a Arc<Holder>,
    pub(crate) transfer: Transfer,
}

/// A request, and what it holds until its handler has finished.
pub(crate) struct Received {
    pub(crate) message: Bytes,
    pub(crate) memory: Option<Charge>,
    /// Of [`MethodLimit::reading`].
    pub(crate) slot: Option<Permit>,
}

impl LargeRequest<'_> {
    /// Polls `reading` once there is capacity for the request's `len` bytes, of which some are still `missing`. If the caller waits until
    /// it is asked for them, `proceed` does that.
    pub(crate) async fn admit(
        &self,
        len: usize,
        missing: impl Fn() -> usize + Copy,
        proceed: Option<oneshot::Sender<()>>,
        reading: Pin<&mut impl Future<Output = Option<Bytes>>>,
    ) -> Result<Received, Unanswered> {
        let Self { admission, tier, limit, holder, ref transfer } = *self;
        // A method's excess waits in the method's queue, where it takes no memory.
        let is_short = holder.account().is_under_pressure();
        let mut at_once = None;
        if limit.is_none_or(|limit| !is_short && !limit.running.has_backlog()) {
            at_once = holder.try_charge(len as u64);
        }
        let mut slot = None;
        if at_once.is_none()
            && let Some(limit) = limit
        {
            let permit = admission.permit(&limit.reading).await?;
            permit.start(Instant::now(), admission.deadline);
            slot = Some(permit);
        }
        let receiving = async {
            let memory = match at_once {
                Some(memory) => memory,
                None => {
                    // A shutdown does not refuse it, because it is no overload if several of a peer's requests queue here.
                    let reserving = pin!(holder.reserve(Class::Request(tier), len));
                    let shed =
                        || admission.shed(Limit::TotalMemory, || holder.describe(len as u64));
                    until(Some(admission.shed_by()), reserving).await.ok_or_else(shed)?
                }
            };
            let message = self.read(missing, proceed, reading).await?;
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
        &self,
        missing: impl Fn() -> usize,
        proceed: Option<oneshot::Sender<()>>,
        mut reading: Pin<&mut impl Future<Output = Option<Bytes>>>,
    ) -> Result<Bytes, Unanswered> {
        let Admission { peer, deadline, .. } = self.admission;
        let turn = || self.admission.turn(&self.transfer, missing());
        // One window arrives whether it is read or not.
        let window = peer.limits().node.config.stream_window;
        let can_pause = || self.tier != Tier::Reserved && missing() as u64 > window;
        if let Some(proceed) = proceed {
            turn().await?;
            let _ = proceed.send(());
        }
        loop {
            let check_at = deadline.min(after(REPORT_INTERVAL));
            match until(Some(check_at), reading.as_mut()).await {
                Some(read) => return read.ok_or(CallError::Cancelled.into()),
                None if check_at == deadline => return Err(CallError::Expired.into()),
                None if can_pause() => turn().await?,
                None => {}
            }
        }
    }
}
