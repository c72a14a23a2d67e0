//! Moves messages from a peer's [outboxes](super::outbound::outboxes) to its lanes.

use std::cell::Cell;
use std::sync::Arc;

use tokio::time::Instant;

use super::PeerCore;
use super::outbound::outboxes::{Position, Trace};
use super::outbound::{Batch, Claim, Loss, Pushed, Refused, Routed, TellLane, Wake};
use crate::telemetry::event::LostReason;
use crate::wire::frame::RemoteTellRef;
use crate::wire::lane::TargetHash;

/// A routed tell whose ticket is issued.
pub(crate) struct Ticketed<'a, C> {
    pub(crate) routed: &'a C,
    pub(crate) target: TargetHash,
    pub(crate) batch: Option<&'a Batch>,
}

impl<C: Claim> Claim for Ticketed<'_, C> {
    fn tell(&self) -> &RemoteTellRef<'_> {
        self.routed.tell()
    }

    fn claim(&self, number: u64, is_empty: bool) -> bool {
        self.routed.claim(number, is_empty)
    }

    fn window(&self) -> Option<TargetHash> {
        Some(self.target)
    }

    fn batch(&self) -> Option<&Batch> {
        self.batch
    }
}

impl PeerCore {
    /// Lets `push` add a tell whose ticket is issued to a lane, or the `batch` that begins with it.
    pub(crate) fn push_ticketed(
        &self,
        tell: &RemoteTellRef<'_>,
        batch: Option<&Batch>,
        target: TargetHash,
        trace: Option<&Arc<Trace>>,
        push: impl Fn(&TellLane, &Ticketed<'_, Routed<'_>>) -> Result<Pushed, Refused>,
    ) -> Result<Pushed, Refused> {
        let lane = Cell::new(0);
        let pushed = self.lanes.push(tell, |chosen, routed| {
            lane.set(routed.lane);
            push(chosen, &Ticketed { routed, target, batch })
        })?;
        if let Some(trace) = trace {
            let (lane, number) = (lane.get(), pushed.number);
            *trace.position.lock() = Some(Position::InLane { lane, number });
        }
        if pushed.wake == Wake::Driver {
            self.wake.notify_one();
        }
        Ok(pushed)
    }

    /// Opens the windows of the tells that `lane` has settled.
    pub(crate) fn redeem_tickets(&self, lane: &TellLane) -> bool {
        let tickets = lane.take_tickets();
        if !tickets.is_empty() {
            let mut outboxes = self.outboxes.lock();
            tickets.iter().for_each(|ticket| outboxes.redeem(*ticket));
        }
        !tickets.is_empty()
    }

    /// Moves the held messages for which there is a window to the lanes. Call this only while there is a connection, because they
    /// would begin to wait for `retention` again.
    pub(crate) fn release_held(&self) {
        self.outboxes.release(|tell, batch, target, trace| {
            let receipt = trace.map(|trace| &trace.receipt);
            let pushed = self.push_ticketed(tell, Some(batch), target, trace, |lane, tell| {
                lane.push_accepted(tell, receipt)
            });
            debug_assert!(pushed.is_ok());
        });
    }

    /// Gives up held messages as [`Outboxes::lose`](super::outbound::outboxes::Outboxes::lose) does. They count in the first lane.
    pub(crate) fn lose_held(&self, reason: LostReason, before: Option<Instant>) -> Option<Loss> {
        self.outboxes.lose(reason, before, |loss| self.lanes[0].count_unqueued(loss))
    }
}
