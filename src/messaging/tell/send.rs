//! Sends tells: queues them, waits for capacity, and writes the lane.

use std::pin::pin;

use crate::backend::BackendLink;
use crate::error::{AssociationError, SendError};
use crate::peer::deadlock::Goal;
use crate::peer::negotiated_link::NegotiatedLink;
use crate::peer::outbound::{Attached, Claim, Pushed, Refused, Routed, Wake};
use crate::peer::shared::refusal;
use crate::peer::{Peer, PeerCore};
use crate::util::yielding::{use_budget, wait_for_budget};
use crate::wire::frame::{RemoteTellRef, Tell};
use crate::wire::lane::Lane;

impl Peer {
    /// Queues a raw tell in its lane. Never blocks or waits. If there is no connection to the peer yet, the node connects.
    ///
    /// Prefer [`Topic::tell`](crate::Topic::tell), unless you bring your own encoding. The delivery guarantees described there
    /// also apply to raw tells, which arrive in order for each target path.
    ///
    /// ```
    /// use cluster_quic::raw::{Received, RemoteTell};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (network, config) = (cluster_quic::InProcessNetwork::new(), cluster_quic::Config::builder("demo").build()?);
    /// # let a = cluster_quic::ClusterTransport::in_process(config.clone(), &network, "a")?;
    /// # let b = cluster_quic::ClusterTransport::in_process(config, &network, "b")?;
    /// b.on_tell_at("/log", |tell: Received| async move { assert_eq!(tell.payload(), b"started") })?;
    /// let peer = a.peer(b.address())?;
    /// peer.tell(RemoteTell::new("/log/app", "text", "started"))?;
    /// peer.flush().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Every error hands the tell back: [`Full`](SendError::Full) if a budget is exhausted, [`TooLarge`](SendError::TooLarge),
    /// [`Quarantined`](SendError::Quarantined), or [`ShuttingDown`](SendError::ShuttingDown).
    pub fn tell<T: Tell>(&self, tell: T) -> Result<(), SendError<T>> {
        let parts = tell.as_tell();
        let pushed =
            self.core.lanes.push(&parts, |lane, routed| lane.push(routed, parts.encoded_len()));
        self.core.pushed(pushed, tell)
    }

    /// Like [`tell`](Self::tell), but does not hand the tell back.
    pub(crate) fn send(&self, tell: &RemoteTellRef<'_>) -> Result<(), SendError<()>> {
        let pushed =
            self.core.lanes.push(tell, |lane, routed| lane.push(routed, tell.encoded_len()));
        self.core.pushed(pushed, ())
    }

    /// Like [`tell`](Self::tell), but applies backpressure: it waits while a budget is exhausted, or while the tell's lane has
    /// 1 MiB of unsent tells. Prefer [`Topic::tell_when_ready`](crate::Topic::tell_when_ready), unless you bring your own
    /// encoding.
    ///
    /// Senders that wait for the same lane proceed in the order in which they arrived. So keep polling the future or drop it,
    /// because it holds up the senders behind it. Like tokio's channels, this method occasionally yields to the runtime even if
    /// it need not wait.
    ///
    /// The wait has no time limit, so it lasts for as long as the peer's handler is stuck. Add a timeout if that matters.
    ///
    /// Cancel-safe: if you drop the future before it completes, the tell was not sent.
    ///
    /// # Errors
    /// The errors of [`tell`](Self::tell), except `Full`. A quarantine of the peer or a shutdown of this node ends the wait
    /// with an error.
    ///
    /// [`Cycle`](SendError::Cycle) means that tell handlers have waited for each other for 5 s and the budgets are exhausted.
    /// [`flush`](Self::flush) explains how such deadlocks are detected.
    pub async fn tell_when_ready<T: Tell>(&self, tell: T) -> Result<(), SendError<T>> {
        wait_for_budget().await;
        if self.core.tell_if_ready(&tell.as_tell()) {
            return Ok(());
        }
        // Few senders have to wait. The box keeps the future small for the others.
        Box::pin(self.wait_and_tell(tell)).await
    }

    /// The slow path, after [`PeerCore::tell_if_ready`].
    pub(crate) async fn wait_and_tell<T: Tell>(&self, tell: T) -> Result<(), SendError<T>> {
        let parts = tell.as_tell();
        let pinned = self.core.lanes.pin(&parts);
        let sent = self.wait_and_push(&pinned.routed, &pinned.routed).await;
        drop(pinned);
        sent.map_err(|error| error.with_message(tell))
    }

    /// Waits for capacity in the lane of `routed`, which must be pinned, and pushes `tell` there.
    pub(in crate::messaging) async fn wait_and_push(
        &self,
        routed: &Routed<'_>,
        tell: &impl Claim,
    ) -> Result<(), SendError<()>> {
        let (lane, len) = (routed.tell_lane(), tell.tell().encoded_len());
        let goal = || Goal::Capacity(routed.lane);
        let pushed = match self.unless_cycle(pin!(lane.push_when_ready(tell, len)), goal).await {
            Ok(pushed) => pushed,
            // Most waits are for the limit on unsent bytes, with budget to spare.
            Err(cycle) => match lane.push(tell, len) {
                Err(Refused::Full(_)) => return Err(SendError::Cycle { message: (), cycle }),
                pushed => pushed,
            },
        };
        // The tell is sent, so a wait here would not be cancel-safe.
        use_budget(pushed.as_ref().map_or(1, |pushed| pushed.units));
        self.core.pushed(pushed, ())
    }
}

impl PeerCore {
    /// Sends a tell unless that would wait or fail, and charges its bytes to the task's budget.
    ///
    /// It returns no `Result`: moving a large value that was just written stalls store forwarding, which costs more than
    /// encoding a small tell.
    #[inline]
    pub(crate) fn tell_if_ready(&self, tell: &RemoteTellRef<'_>) -> bool {
        // If another thread outdates the choice of the lane, the slow path chooses again.
        let routed = self.lanes.route(tell);
        let pushed = routed.tell_lane().push_if_ready(&routed, tell.encoded_len());
        let Ok(Pushed { wake, units, .. }) = pushed else {
            return false;
        };
        if wake == Wake::Driver {
            self.wake.notify_one();
        }
        use_budget(units);
        true
    }

    /// Handles the result of a push. If the lane has no writer yet, wakes the driver to connect. If the tell
    /// was refused, hands it back.
    #[inline]
    pub(in crate::messaging) fn pushed<T>(
        &self,
        pushed: Result<Pushed, Refused>,
        tell: T,
    ) -> Result<(), SendError<T>> {
        match pushed {
            Ok(Pushed { wake: Wake::Driver, .. }) => self.wake.notify_one(),
            Ok(_) => {}
            Err(refused) => return Err(refusal(refused, tell)),
        }
        Ok(())
    }
}

/// Writes the tells of lane `n` to a connection.
pub(crate) async fn write<L: BackendLink>(
    negotiated: &NegotiatedLink<L>,
    n: u8,
    attached: Attached,
) -> Result<(), AssociationError> {
    let lane = &negotiated.peer.lanes[usize::from(n)];
    let take = || lane.take(attached.epoch);
    tokio::select! {
        biased;
        // The new connection sends again what is not acknowledged. A write that waits here would keep a copy of it.
        _ = negotiated.replaced.wait() => Ok(()),
        written = negotiated.write_lane(Lane::Tell(n), attached.first, &lane.ready, take) => written,
    }
}
