//! Writes the control lane: acknowledgements, deadlock probes, the node's context, and the goodbye.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;

use super::{ControlStart, SIGN_OF_LIFE, Shared};
use crate::backend::{BackendLink, LaneWriter};
use crate::connection::hello;
use crate::error::AssociationError;
use crate::messaging::tell::acks::Said;
use crate::util::standby::time::{Interval, sleep};
use crate::wire::control::{Control, GoodbyeReason};

/// How long a tell's acknowledgement waits for more, so that one message carries them together.
const ACK_DELAY: Duration = Duration::from_millis(1);

/// Writes acknowledgements until it is told to say goodbye. Repeats the last ones as a sign of life.
pub(super) async fn write_control<L: BackendLink>(
    shared: &Shared<L>,
    opening: ControlStart<L::Writer>,
    mut goodbye: oneshot::Receiver<GoodbyeReason>,
) -> Result<(), AssociationError> {
    let mut writer = match opening {
        ControlStart::Open(writer) => writer,
        ControlStart::Answer(accepted) => hello::open_control(&shared.link, &accepted).await?,
    };
    let _ = shared.control_open.set(());
    let inbound = &shared.peer.inbound;
    let mut said = Said::new(shared.inbound_epoch);
    // The versions of this node's context and of the peer's that were last named.
    let (mut announced, mut confirmed) = (0, 0);
    let mut tick = Interval::new(SIGN_OF_LIFE);
    // Whether anything was written since the last tick.
    let mut wrote = true;
    // Tells that came over an earlier connection may not have been acknowledged yet.
    inbound.ack_soon();
    // These may be about waits that have ended long ago, or about an earlier process of the peer.
    shared.peer.notices.lock().clear();
    let reason = loop {
        let sign = tokio::select! {
            biased;
            // The new connection's writer acknowledges from now on, and needs every wake-up.
            _ = shared.replaced.wait() => break (&mut goodbye).await,
            reason = &mut goodbye => break reason,
            () = inbound.delivered.notified() => false,
            _ = tick.tick() => {
                if std::mem::take(&mut wrote) {
                    continue;
                }
                true
            }
        };
        if !inbound.ack_is_urgent() {
            tokio::select! {
                biased;
                () = inbound.ack_now.notified() => {}
                () = sleep(ACK_DELAY) => {}
            }
        }
        let mut news = said.acknowledge(inbound, sign);
        // The others are no sign of life.
        wrote |= !news.is_empty();
        news.append(&mut shared.peer.notices.lock());
        let is_current = !shared.replaced.initialized();
        if is_current && shared.peer.required_context() > announced {
            let context = &shared.peer.node.context;
            announced = context.version();
            let values = context.values().encoded().to_vec();
            news.push(Control::Context { version: announced, values });
        }
        let version = shared.seen_context.load(Ordering::Acquire);
        if std::mem::replace(&mut confirmed, version) != version {
            news.push(Control::ContextSeen { version });
        }
        if !news.is_empty() {
            writer.write(encode(news)?).await?;
        }
    };
    // An error: the link has ended without a goodbye.
    let Ok(reason) = reason else { return Ok(()) };
    let last = said.acknowledge(inbound, false).into_iter().chain([Control::Goodbye { reason }]);
    // The peer reads a replaced connection only for its goodbye, so the present one has to repeat this.
    if shared.replaced.initialized() {
        inbound.ack_soon();
    }
    writer.write(encode(last)?).await?;
    writer.finish().await
}

fn encode(messages: impl IntoIterator<Item = Control>) -> Result<Bytes, AssociationError> {
    let mut buf = BytesMut::new();
    let encoded = messages.into_iter().try_for_each(|message| message.encode(&mut buf));
    encoded.map(|()| buf.freeze()).map_err(|error| AssociationError::Protocol(error.to_string()))
}
