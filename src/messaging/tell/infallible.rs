//! Sends tells for a caller that can neither wait nor be handed an error, such as atomr's `ActorRef::tell`.

use bytes::BytesMut;

use crate::error::{CallError, SendError};
use crate::peer::Peer;
use crate::peer::outbound::{Loss, Receipt};
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::Lost;
use crate::wire::frame::{self, RemoteTellRef};

impl Peer {
    /// Sends a tell even if the budgets are used up. Sets `receipt` when the tell is acknowledged or lost.
    pub(crate) fn send_over_budget(
        &self,
        tell: &RemoteTellRef<'_>,
        receipt: Option<&Receipt>,
    ) -> Result<(), SendError<()>> {
        let pushed = self.0.lanes.push(tell, |lane, routed| lane.push_over_budget(routed, receipt));
        self.0.pushed(pushed, ())
    }

    /// Counts and reports the loss of a tell that was never queued, like that of any other.
    pub(crate) fn report_unqueued(&self, tell: &RemoteTellRef<'_>, loss: Loss) {
        let routed = self.0.lanes.route(tell);
        routed.tell_lane().count_unqueued(&loss);
        let mut status = self.0.status();
        status.note_failed_tells(routed.lane, loss.reason, Lost { frames: 1, bytes: loss.bytes });
        status.returned.push(loss);
        drop(status);
        self.0.wake.notify_one();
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
    Loss {
        frames: 1,
        bytes,
        reason,
        cause: Some(cause.into()),
        sent: 0,
        chunks: vec![frame.freeze()],
    }
}
