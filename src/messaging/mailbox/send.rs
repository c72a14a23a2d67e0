//! [`Mailboxes`]: the sending end. It keeps the tells to each mailbox within its [window](crate::peer::outbound::outboxes).

use std::mem::DropGuard;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::futures::OwnedNotified;

use crate::error::{CallError, SendError};
use crate::messaging::tell::flush::Unconfirmed;
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::peer::deadlock::Goal;
use crate::peer::outbound::outboxes::{MIN_WINDOW_BYTES, Position, State, Trace};
use crate::peer::outbound::{Receipt, Refused, Ticket};
use crate::peer::shared::refusal;
use crate::peer::windows::Ticketed;
use crate::util::yielding::{use_budget, wait_for_budget};
use crate::wire::address::Incarnation;
use crate::wire::control::Fate;
use crate::wire::frame::{RemoteTellRef, TellDecoder, next_frame};
use crate::wire::lane::TargetHash;

/// The window for messages that wait on their sender's own node is `lane_budget` divided by this.
const LOCAL_WINDOW_DIVISOR: usize = 4;

/// How many bytes of messages to one actor may wait on their sender's own node.
pub(crate) fn local_window(node: &NodeState) -> usize {
    MIN_WINDOW_BYTES.max(node.config.lane_budget / LOCAL_WINDOW_DIVISOR)
}

/// The mailboxes on one peer.
#[derive(Clone, Copy)]
pub(crate) struct Mailboxes<'a>(&'a Peer);

impl Peer {
    pub(crate) fn mailboxes(&self) -> Mailboxes<'_> {
        Mailboxes(self)
    }
}

impl Mailboxes<'_> {
    /// Never waits, and ignores all budgets. `trace` follows the message.
    pub(crate) fn send(
        self,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), SendError<()>> {
        let core = &*self.0.core;
        let ticket = Ticket::of(tell);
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

    /// Waits for the mailbox's window, and then for the lane as [`tell_when_ready`](Peer::tell_when_ready) does. Cancel-safe.
    pub(crate) async fn send_when_ready(
        self,
        tell: &RemoteTellRef<'_>,
    ) -> Result<(), SendError<()>> {
        wait_for_budget().await;
        let core = &*self.0.core;
        let ticket = Ticket::of(tell);
        let len = tell.encoded_len();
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
                Box::pin(self.0.wait_and_push(&pinned.routed, &claim)).await?;
            }
        }
        DropGuard::dismiss(unused);
        Ok(())
    }

    /// Returns `true` when `ticket` is issued, or `false` if it has put the tell into its outbox to end a deadlock.
    async fn wait_for_window(
        self,
        tell: &RemoteTellRef<'_>,
        ticket: Ticket,
    ) -> Result<bool, SendError<()>> {
        let core = &*self.0.core;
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
        let cycle = match self.0.unless_cycle(issued, goal).await {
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
        self,
        outboxes: &mut State,
        tell: &RemoteTellRef<'_>,
        trace: Option<&Arc<Trace>>,
    ) -> Result<(), Refused> {
        // Under the outboxes' lock. The driver gives up the held messages after the lanes have begun to refuse.
        self.0.core.lanes[0].check_open()?;
        self.0.core.outboxes.hold(outboxes, tell, trace)
    }

    /// Other messages may have been held back for a ticket whose tell is not sent after all. The driver releases them.
    fn return_unused(self, ticket: Ticket) {
        self.0.core.outboxes.lock().redeem(ticket);
        self.0.core.wake.notify_one();
    }

    /// Sends a tell that enters no mailbox, such as a reply. So it needs no window, and it ignores all budgets too.
    pub(crate) fn notify(self, tell: &RemoteTellRef<'_>) -> Result<(), SendError<()>> {
        self.push_over_budget(tell, None)
    }

    /// The same for a `tell` that returns a deferred one to this peer. The future gives the fate of that one.
    pub(crate) fn send_back(self, tell: &RemoteTellRef<'_>) -> impl Future<Output = Fate> + use<> {
        let receipt = Receipt::default();
        let queued = self.push_over_budget(tell, Some(&receipt));
        async move {
            if queued.is_err() {
                return Fate::Unhandled;
            }
            match receipt.wait().await {
                Ok(_) => Fate::Handled,
                // The peer may have it again, and may have passed it on.
                Err(lost) if lost.sent && lost.cause.is_none() => Fate::Interrupted,
                Err(_) => Fate::Unhandled,
            }
        }
    }

    fn push_over_budget(
        self,
        tell: &RemoteTellRef<'_>,
        receipt: Option<&Receipt>,
    ) -> Result<(), SendError<()>> {
        let core = &*self.0.core;
        let pushed = core.lanes.push(tell, |lane, routed| lane.push_over_budget(routed, receipt));
        core.pushed(pushed, ())
    }

    /// Waits until the message of `trace` is in its mailbox, and returns the process that has it. Cancel-safe.
    pub(crate) async fn arrival(self, trace: &Trace) -> Result<Option<Incarnation>, CallError> {
        let outcome = trace.receipt.wait().await.clone();
        outcome.map_err(|lost| Unconfirmed::Lost(lost).into_error(self.0))
    }

    /// The smoothed RTT, or zero without a connection.
    pub(crate) fn round_trip(self) -> Duration {
        self.0.core.rtt()
    }

    /// `None` if all messages to `target` are settled. Otherwise notified when that may have changed, unless some wait for its window.
    pub(crate) fn unsettled(self, target: TargetHash) -> Option<OwnedNotified> {
        self.0.core.outboxes.lock().unsettled(target)
    }

    /// Takes a message back, unless it was sent. Returns whether it did. The message is then reported as lost.
    ///
    /// It must have a header. A lane cannot skip a sequence number, so there the frame stays, and its header says that it is withdrawn.
    pub(crate) fn withdraw(self, trace: &Trace) -> bool {
        let core = &*self.0.core;
        let mut outboxes = core.outboxes.lock();
        let position = trace.position.lock().take();
        match position {
            None => false,
            Some(Position::InLane { lane, number }) => {
                core.lanes[usize::from(lane)].withdraw(number)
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
    pub(crate) fn recall_held(self, target: TargetHash, mut take: impl FnMut(&RemoteTellRef<'_>)) {
        let held = self.0.core.outboxes.lock().recall(target);
        self.0.core.outboxes.released.notify_waiters();
        for frames in held {
            let mut rest = &frames[..];
            let mut decoder = TellDecoder::default();
            while let Some(Ok(tell)) = next_frame(&mut rest).map(|frame| decoder.decode(frame)) {
                take(&tell);
            }
        }
    }

    /// Takes back those tells in the lanes that were never sent, and for which `take` returns `true`. They are not reported as lost.
    /// Each must have a header.
    pub(crate) fn recall_unsent(self, mut take: impl FnMut(&RemoteTellRef<'_>) -> bool) {
        let mut take = |mut frame: &[u8]| {
            let tell =
                next_frame(&mut frame).and_then(|frame| TellDecoder::default().decode(frame).ok());
            tell.is_some_and(|tell| take(&tell))
        };
        let lanes = &self.0.core.lanes;
        // A target that is moving to another lane has its newer tells there.
        let mut order = Vec::from_iter(0..lanes.len());
        order.sort_by_cached_key(|lane| lanes.source_of(*lane).is_some());
        for lane in order {
            lanes[lane].recall(&mut take);
        }
    }
}
