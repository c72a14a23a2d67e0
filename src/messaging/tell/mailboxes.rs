//! Sends tells to actors, each within the [window](crate::peer::outbound::outboxes) of its mailbox.

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;

use crate::error::SendError;
use crate::peer::Peer;
use crate::peer::deadlock::Goal;
use crate::peer::outbound::outboxes::{Position, State, Trace};
use crate::peer::outbound::{Refused, Ticket};
use crate::peer::shared::refusal;
use crate::peer::windows::Ticketed;
use crate::util::yielding::{use_budget, wait_for_budget};
use crate::wire::frame::{RemoteTellRef, TellDecoder, next_frame};
use crate::wire::lane::TargetHash;

impl Peer {
    /// Never waits, and ignores all budgets.
    pub(crate) fn send_to_mailbox(
        &self,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), SendError<()>> {
        let (core, ticket) = (&*self.core, Ticket::of(tell));
        let mut outboxes = core.outboxes.lock();
        if !outboxes.try_issue(ticket) {
            return self.hold(&mut outboxes, tell, trace).map_err(|refused| refusal(refused, ()));
        }
        drop(outboxes);
        let receipt = trace.map(|trace| &trace.receipt);
        let pushed = core.push_ticketed(tell, None, ticket.target, trace, |lane, tell| {
            lane.push_over_budget(tell, receipt)
        });
        pushed.map(drop).map_err(|refused| {
            self.return_unused(ticket);
            refusal(refused, ())
        })
    }

    /// Waits for the mailbox's window, and then for the lane as [`tell_when_ready`](Self::tell_when_ready) does. Cancel-safe.
    pub(crate) async fn send_to_mailbox_when_ready(
        &self,
        tell: &RemoteTellRef<'_>,
    ) -> Result<(), SendError<()>> {
        wait_for_budget().await;
        let (core, ticket, len) = (&*self.core, Ticket::of(tell), tell.encoded_len());
        let is_issued = core.outboxes.lock().try_issue(ticket);
        if !is_issued && !Box::pin(self.wait_for_window(tell, ticket)).await? {
            return Ok(());
        }
        let unused = DropGuard::new(ticket, |ticket| self.return_unused(ticket));
        match core.push_ticketed(tell, None, ticket.target, None, |lane, tell| {
            lane.push_if_ready(tell, len)
        }) {
            Ok(pushed) => use_budget(pushed.units),
            Err(_) => {
                let pinned = core.lanes.pin(tell);
                let claim = Ticketed { routed: &pinned.routed, target: ticket.target, batch: None };
                Box::pin(self.wait_and_push(&pinned.routed, &claim)).await?;
            }
        }
        DropGuard::dismiss(unused);
        Ok(())
    }

    /// Returns `true` when `ticket` is issued, or `false` if it has put the tell into its outbox to end a deadlock.
    async fn wait_for_window(
        &self,
        tell: &RemoteTellRef<'_>,
        ticket: Ticket,
    ) -> Result<bool, SendError<()>> {
        let core = &*self.core;
        let issued = pin!(async {
            loop {
                let changed = {
                    let mut outboxes = core.outboxes.lock();
                    core.lanes[0].check_open()?;
                    if outboxes.try_issue(ticket) {
                        return Ok(true);
                    }
                    outboxes.changed(ticket).notified_owned()
                };
                changed.await;
            }
        });
        let goal = || Goal::Window(ticket.target);
        let cycle = match self.unless_cycle(issued, goal).await {
            Ok(issued) => return issued.map_err(|refused| refusal(refused, ())),
            Err(cycle) => cycle,
        };
        let mut outboxes = core.outboxes.lock();
        if outboxes.try_issue(ticket) {
            return Ok(true);
        }
        if outboxes.held().bytes >= core.node.config.peer_budget as u64 {
            return Err(SendError::Cycle { message: (), cycle });
        }
        self.hold(&mut outboxes, tell, None).map(|()| false).map_err(|refused| refusal(refused, ()))
    }

    fn hold(
        &self,
        outboxes: &mut State,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), Refused> {
        // Under the outboxes' lock. The driver gives up the held messages after the lanes have begun to refuse.
        self.core.lanes[0].check_open()?;
        self.core.outboxes.hold(outboxes, tell, trace)
    }

    /// Other messages may have been held back for a ticket whose tell is not sent after all. The driver releases them.
    fn return_unused(&self, ticket: Ticket) {
        self.core.outboxes.lock().redeem(ticket);
        self.core.wake.notify_one();
    }

    /// Takes a message back, unless it was sent. Returns whether it did. The message is then reported as lost.
    ///
    /// A lane cannot skip a sequence number. So there, `void` turns the frame into one of the same length that the peer returns.
    pub(crate) fn withdraw(&self, trace: &Trace, void: fn(&mut [u8])) -> bool {
        let core = &*self.core;
        let mut outboxes = core.outboxes.lock();
        let position = trace.position.lock().take();
        match position {
            None => false,
            Some(Position::InLane { lane, number }) => {
                core.lanes[usize::from(lane)].void(number, void)
            }
            Some(Position::Held { target, serial }) => {
                let Some(loss) = core.outboxes.withdraw(&mut outboxes, target, serial) else {
                    return false;
                };
                core.lanes[0].count_unqueued(&loss);
                drop(outboxes);
                core.report_later(0, loss);
                true
            }
        }
    }

    /// Takes back the messages that wait for the window of `target`, and passes them to `take`. They are not reported as lost.
    pub(crate) fn recall_held(&self, target: TargetHash, mut take: impl FnMut(&RemoteTellRef<'_>)) {
        let held = self.core.outboxes.lock().recall(target);
        self.core.outboxes.released.notify_waiters();
        for frames in held {
            let (mut rest, mut decoder) = (&frames[..], TellDecoder::default());
            while let Some(Ok(tell)) = next_frame(&mut rest).map(|frame| decoder.decode(frame)) {
                take(&tell);
            }
        }
    }

    /// Takes back those tells in the lanes that were never sent, and for which `take` returns `true`. They are not reported as lost.
    /// `void` must turn a frame into one that the peer ignores.
    pub(crate) fn recall_unsent(
        &self,
        mut take: impl FnMut(&RemoteTellRef<'_>) -> bool,
        void: fn(&mut [u8]),
    ) {
        let mut take = |mut frame: &[u8]| {
            let tell =
                next_frame(&mut frame).and_then(|frame| TellDecoder::default().decode(frame).ok());
            tell.is_some_and(|tell| take(&tell))
        };
        let lanes = &self.core.lanes;
        // A target that is moving to another lane has its newer tells there.
        let mut order = Vec::from_iter(0..lanes.len());
        order.sort_by_cached_key(|lane| lanes.source_of(*lane).is_some());
        order.into_iter().for_each(|lane| lanes[lane].recall(&mut take, void));
    }
}
