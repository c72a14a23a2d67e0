//! Sends tells for a caller that can neither wait nor be handed an error, such as atomr's `ActorRef::tell`.

use bytes::BytesMut;

use crate::error::{CallError, SendError};
use crate::peer::Peer;
use crate::peer::outbound::{Loss, Receipt};
use crate::telemetry::event::LostReason;
use crate::wire::frame::{self, RemoteTellRef};

impl Peer {
    /// Sends a tell even if the budgets are used up.
    pub(crate) fn send_over_budget(&self, tell: &RemoteTellRef<'_>) -> Result<(), SendError<()>> {
        let pushed = self.core.lanes.push(tell, |lane, routed| lane.push_over_budget(routed, None));
        self.core.pushed(pushed, ())
    }

    /// The same, with a receipt.
    pub(crate) fn confirm_over_budget(
        &self,
        tell: &RemoteTellRef<'_>,
    ) -> Result<Receipt, SendError<()>> {
        let receipt = Receipt::default();
        let pushed = self
            .core
            .lanes
            .push(tell, |lane, routed| lane.push_over_budget(routed, Some(&receipt)));
        self.core.pushed(pushed, ()).map(|()| receipt)
    }

    /// Counts and reports the loss of a tell that was never queued, like that of any other.
    pub(crate) fn report_unqueued(&self, tell: &RemoteTellRef<'_>, loss: Loss) {
        let routed = self.core.lanes.route(tell);
        routed.tell_lane().count_unqueued(&loss);
        self.core.report_later(routed.lane, loss);
    }
}

/// The loss of a tell that was never queued. Its dead letter has no payload if that does not fit into a frame.
pub(crate) fn unqueued(tell: &RemoteTellRef<'_>, reason: LostReason, cause: CallError) -> Loss {
    let mut frame = BytesMut::new();
    for tell in [*tell, RemoteTellRef { payload: &[], ..*tell }] {
        if let Ok(len) = frame::check_len(tell.encoded_len()) {
            frame::encode_tell(&tell, len, &mut frame);
            break;
        }
    }
    let bytes = frame.len() as u64;
    // An actor of this node may have taken it.
    let sent = matches!(cause, CallError::Failed(_)).into();
    Loss { frames: 1, bytes, reason, cause: Some(cause.into()), sent, chunks: vec![frame.freeze()] }
}
