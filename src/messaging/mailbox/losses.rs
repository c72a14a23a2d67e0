//! Reports a message that was never queued, for a sender that takes no error, such as atomr's `ActorRef::tell`.

use std::sync::Arc;

use bytes::BytesMut;

use crate::error::{CallError, SendError};
use crate::messaging::tell::dead_letters::DeadLetters;
use crate::node_state::NodeState;
use crate::peer::Peer;
use crate::peer::outbound::{Loss, Refused};
use crate::peer::shared::refusal;
use crate::telemetry::event::{Event, LostReason};
use crate::wire::address::Address;
use crate::wire::frame::{self, FrameError, RemoteTellRef};
use crate::wire::lane::Lane;
use crate::wire::mailbox::Header;

/// Why a message is lost without having been in a lane.
#[derive(Clone)]
pub(crate) struct Undeliverable {
    pub(crate) reason: LostReason,
    pub(crate) cause: CallError,
}

impl From<SendError<()>> for Undeliverable {
    fn from(error: SendError<()>) -> Self {
        let reason = match error {
            SendError::Quarantined(()) => LostReason::Quarantined,
            SendError::ShuttingDown(()) => LostReason::ShutDown,
            _ => LostReason::Unsendable,
        };
        let cause = match error {
            SendError::Peer { error, .. } => error.into(),
            _ => error.to_call_error(),
        };
        Self { reason, cause }
    }
}

impl From<FrameError> for Undeliverable {
    fn from(error: FrameError) -> Self {
        Self { reason: LostReason::Unsendable, cause: CallError::unsendable(error) }
    }
}

impl Undeliverable {
    /// The receiver has refused the message, or has failed on it.
    pub(crate) fn at_receiver(cause: CallError) -> Self {
        Self { reason: LostReason::HandlerFailed, cause }
    }

    /// Counts and reports `tell` like any other that is lost on its way to `peer`.
    pub(crate) fn report(self, peer: &Peer, tell: &RemoteTellRef<'_>) {
        let loss = self.into_loss(tell);
        let routed = peer.core.lanes.route(tell);
        routed.tell_lane().count_unqueued(&loss);
        peer.core.report_later(routed.lane, loss);
    }

    /// The same if no peer's task would report it: there is no such peer, or the node is shutting down.
    pub(crate) fn report_directly(
        self,
        node: &NodeState,
        dead_letters: Option<Arc<DeadLetters>>,
        to: &Address,
        tell: &RemoteTellRef<'_>,
    ) {
        let loss = self.into_loss(tell);
        let Loss { frames, bytes, reason, .. } = loss;
        node.emit(Event::TellsLost {
            peer: to.clone(),
            lane: Lane::Tell(0),
            frames,
            bytes,
            reason,
        });
        if let Some(dead_letters) = dead_letters {
            dead_letters.push(to, [loss].into_iter());
        }
    }

    fn into_loss(self, tell: &RemoteTellRef<'_>) -> Loss {
        // If the message does not fit into a frame, its dead letter has only its header.
        let (_, message) = Header::split(tell.payload);
        let header = &tell.payload[..tell.payload.len() - message.len()];
        let mut frame = BytesMut::new();
        for tell in [*tell, RemoteTellRef { payload: header, ..*tell }] {
            if let Ok(len) = frame::check_len(tell.encoded_len()) {
                frame::encode_tell(&tell, len, &mut frame);
                break;
            }
        }
        // An actor of this node may have taken it.
        let is_sent = matches!(self.cause, CallError::Failed(_));
        Loss {
            frames: 1,
            bytes: frame.len() as u64,
            reason: self.reason,
            cause: Some(self.cause.into()),
            sent: is_sent.into(),
            chunks: vec![frame.freeze()],
        }
    }
}

/// The error for a sender that does take one, and whose `message` cannot be encoded.
pub(crate) fn unencodable<M>(error: FrameError, message: M) -> SendError<M> {
    refusal(Refused::Frame(error), message)
}
