//! Waits for acknowledgements, unless that would deadlock.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::task::Poll;

use crate::error::{AssociationError, CallError, Cycle, FlushError, SendError};
use crate::peer::deadlock::{self, Goal};
use crate::peer::inbound::activity::TellId;
use crate::peer::outbound::{LostTell, Receipt, TellLane};
use crate::peer::{Peer, PeerCore};
use crate::telemetry::event::LostReason;
use crate::util::yielding::consume_budget;
use crate::wire::frame::RemoteTellRef;

/// Why a tell was not confirmed.
pub(crate) enum Unconfirmed {
    Lost(LostTell),
    Cycle(Cycle),
}

impl Unconfirmed {
    /// The cause for a caller that awaits the tell's outcome at `peer`.
    pub(crate) fn into_error(self, peer: &Peer) -> CallError {
        let LostTell { reason, cause, sent } = match self {
            Self::Lost(lost) => lost,
            Self::Cycle(cycle) => return CallError::Cycle { cycle },
        };
        match reason {
            LostReason::HandlerFailed => match cause.as_deref() {
                Some(cause) => cause.clone(),
                None => CallError::Failed("the message was not handled: see the peer's log".into()),
            },
            LostReason::Expired if sent => CallError::DeadlinePassed,
            LostReason::Expired => CallError::NotConnected(peer.core.status().why_not_connected()),
            LostReason::PeerRestarted => CallError::ConnectionLost(AssociationError::Reset),
            LostReason::ShutDown if sent => {
                CallError::ConnectionLost(AssociationError::ShuttingDown)
            }
            LostReason::ShutDown => CallError::ShuttingDown,
            LostReason::Quarantined => {
                CallError::Unreachable { reason: AssociationError::Quarantined, sent }
            }
            LostReason::Unsendable => {
                unreachable!("such a tell was never queued, so it has no receipt")
            }
        }
    }
}

/// How far a message to an actor has to get.
#[derive(Clone, Copy)]
enum Depth {
    /// Enough for a caller for which that actor may be waiting.
    Mailbox,
    Actor,
}

impl Peer {
    /// Waits until the peer has handled and acknowledged every tell that was queued for it so far, typed or raw. Cancel-safe.
    ///
    /// Like `fsync`, a flush also reports earlier failures. It fails if any tell to this peer was lost and no flush has
    /// reported that yet, however long ago the loss was. All handles of the node share this record. Concurrent flushes each
    /// report the loss, and a cancelled flush leaves it to the next one. The record outlives a forgotten peer, for the last 65
    /// 536 peers that were forgotten with unreported losses.
    ///
    /// While the peer is disconnected, a flush waits until the tells expire after `retention`. If the peer is connected and its
    /// handler is stuck, the wait has no time limit. Add a timeout if that matters.
    ///
    /// A message to an atomr actor counts as handled when the actor has finished it. But a flush in an exposed actor, an entity or a
    /// tell handler is only certain to wait until it is in the mailbox, because that actor may be waiting for the caller.
    ///
    /// # In a tell handler
    /// A tell is acknowledged when its handler returns, so handlers that flush to each other would deadlock. The nodes detect
    /// such a cycle, and end one of its waits with an error. After [`FlushError::Cycle`], the tells stay queued and are still
    /// delivered.
    ///
    /// | the wait | detected after |
    /// |---|---|
    /// | `flush` in a handler or sink | one trip around the cycle |
    /// | `flush` through a handle made or cloned in a handler that is still running | 5 s without progress |
    /// | `tell_when_ready` in any of these | 5 s without progress; it queues the tell if the budgets allow, or returns [`SendError::Cycle`] |
    ///
    /// Once a cycle was detected, another cycle over the same backlog is reported at once. The detection in the second row is a
    /// heuristic: if every handler in the cycle stalls for 5 s, a flushing task gets the error even if no handler awaits that
    /// task.
    ///
    /// The nodes do not detect a cycle that passes through a call, or through a task whose handle
    /// did not come from the handler.
    ///
    /// # Errors
    /// [`FlushError::Lost`] if tells were lost that no earlier flush has reported. [`FlushError::Cycle`] if handlers are
    /// waiting for each other.
    pub async fn flush(&self) -> Result<(), FlushError> {
        let core = &*self.core;
        let reported = core.reported_losses.load(Ordering::Acquire);
        let is_handler = TellId::current().is_some() || core.node.public().actor_tasks.has_caller();
        let depth = if is_handler { Depth::Mailbox } else { Depth::Actor };
        self.settled_to(depth).await.map_err(|cycle| FlushError::Cycle { cycle })?;
        // No `await` follows, so a cancelled flush has reported nothing.
        let lost = core.losses();
        core.reported_losses.fetch_max(lost, Ordering::AcqRel);
        match lost - reported {
            0 => Ok(()),
            frames => Err(FlushError::Lost { frames }),
        }
    }

    /// Waits until every tell accepted so far is acknowledged or lost. Leaves the losses for a flush to report.
    pub(crate) async fn settled(&self) -> Result<(), Cycle> {
        self.settled_to(Depth::Actor).await
    }

    async fn settled_to(&self, depth: Depth) -> Result<(), Cycle> {
        let (lanes, outboxes) = (&self.core.lanes, &self.core.outboxes);
        let ends = || Vec::from_iter(lanes.iter().map(|lane| lane.positions().1));
        let held_end = outboxes.lock().end();
        let is_holding = || outboxes.lock().holds_before(held_end);
        if is_holding() {
            let released = pin!(async {
                loop {
                    let released = outboxes.released.notified();
                    if !is_holding() {
                        break;
                    }
                    released.await;
                }
            });
            self.unless_cycle(released, || Goal::Flush(ends())).await?;
        }
        let until = ends();
        consume_budget().await;
        let has_reached = |depth, lane: &TellLane, end| match depth {
            Depth::Mailbox => lane.acknowledged() >= end,
            Depth::Actor => lane.positions().0 >= end,
        };
        let acknowledged = pin!(async {
            for (lane, &end) in lanes.iter().zip(&until) {
                loop {
                    let progress = lane.progress.notified();
                    if has_reached(depth, lane, end) {
                        break;
                    }
                    progress.await;
                }
            }
        });
        let settled = self.unless_cycle(acknowledged, || Goal::Flush(until.clone())).await;
        // If only actors hold it up, the cycle has shown that the caller is one too.
        let mut ends = lanes.iter().zip(&until);
        let is_in_mailboxes = ends.all(|(lane, end)| has_reached(Depth::Mailbox, lane, *end));
        if is_in_mailboxes { Ok(()) } else { settled }
    }

    /// Sends a tell. The future waits until it is acknowledged or lost, and leaves a loss for a flush to report too.
    pub(crate) fn send_confirmed(
        &self,
        tell: &RemoteTellRef<'_>,
    ) -> Result<impl Future<Output = Result<(), Unconfirmed>> + use<>, SendError<()>> {
        let (peer, receipt) = (self.clone(), Receipt::default());
        let mut lane = 0;
        let pushed = self.core.lanes.push(tell, |chosen, routed| {
            lane = usize::from(routed.lane);
            chosen.push_with_receipt(routed, &receipt)
        });
        self.core.pushed(pushed, ())?;
        let mut until = vec![0; self.core.lanes.len()];
        until[lane] = self.core.lanes[lane].positions().1;
        Ok(async move {
            let settled = pin!(async { receipt.wait().await.clone().map(drop) });
            let result = peer.unless_cycle(settled, || Goal::Flush(until.clone())).await;
            result.map_err(Unconfirmed::Cycle)?.map_err(Unconfirmed::Lost)
        })
    }

    /// Awaits `wait`, unless it is part of a deadlock. Allocates nothing if `wait` is ready at once.
    pub(in crate::messaging) fn unless_cycle<F: Future>(
        &self,
        mut wait: Pin<&mut F>,
        goal: impl Fn() -> Goal,
    ) -> impl Future<Output = Result<F::Output, Cycle>> {
        let mut cycle = None;
        poll_fn(move |context| {
            if let Poll::Ready(output) = wait.as_mut().poll(context) {
                return Poll::Ready(Ok(output));
            }
            let detect = || Box::pin(deadlock::cycle(&self.core, &self.made_in, goal()));
            cycle.get_or_insert_with(detect).as_mut().poll(context).map(Err)
        })
    }
}

impl PeerCore {
    fn losses(&self) -> u64 {
        self.inherited_losses + self.lanes.iter().map(|lane| lane.positions().2).sum::<u64>()
    }

    /// How many tells a later flush must report if this record is forgotten now. Pending ones are lost with it.
    pub(crate) fn unreported(&self) -> u64 {
        let reported = self.reported_losses.load(Ordering::Acquire);
        let held = self.outboxes.lock().held().frames;
        self.losses() + held + self.lanes.iter().map(TellLane::pending).sum::<u64>() - reported
    }
}
