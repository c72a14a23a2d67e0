//! [`Delivery`]: a message that has arrived for an entity, until it is handled or returned.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Region;
use super::naming::PATH_PREFIX;
use crate::messaging::mailbox::{Deferral, Fate, bytes_in_mailbox};
use crate::messaging::sink::Arrival;
use crate::payload::scratch::Scratch;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::{AskHeader, Header, OwnerHeader, Return};

/// A tell for an entity, with its payload in parts.
pub(super) struct Envelope<'a> {
    pub(super) tell: RemoteTellRef<'a>,
    pub(super) header: Header<'a>,
    /// From the header.
    pub(super) owner: OwnerHeader,
    pub(super) message: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// `None` if `tell` is for no entity.
    pub(super) fn of(tell: &RemoteTellRef<'a>) -> Option<Self> {
        if !tell.target_path.starts_with(PATH_PREFIX) {
            return None;
        }
        let (header, message) = Header::split(tell.payload);
        let header = header?;
        Some(Self { tell: *tell, header, owner: header.owner?, message })
    }
}

pub(super) struct Delivery {
    from: Arc<Address>,
    owner: OwnerHeader,
    ask: Option<AskHeader>,
    /// Counts the messages that have arrived at this node. A late one returns before those in a mailbox, so its sender sorts them by this.
    pub(super) arrival: u64,
    arrived: Instant,
    pub(super) manifest: Cow<'static, str>,
    pub(super) message: Vec<u8>,
    /// What it takes of its sender's window, and of this node's memory.
    pub(super) bytes: usize,
    pub(super) deferral: Deferral,
}

impl Delivery {
    /// It is the message with this `number` at this node. `usual_manifest` needs no copy.
    pub(super) fn new(
        arrival: Arrival<'_>,
        number: u64,
        envelope: &Envelope<'_>,
        usual_manifest: &'static str,
    ) -> Self {
        let bytes = bytes_in_mailbox(&envelope.tell);
        let manifest = match envelope.tell.manifest {
            manifest if manifest == usual_manifest => Cow::Borrowed(usual_manifest),
            manifest => Cow::Owned(manifest.to_owned()),
        };
        Self {
            from: arrival.shared_sender(),
            owner: envelope.owner,
            ask: envelope.header.ask,
            arrival: number,
            arrived: arrival.time,
            manifest,
            message: envelope.message.into(),
            bytes,
            deferral: arrival.defer(bytes),
        }
    }

    pub(super) fn is_from_start(&self) -> bool {
        self.ask.is_some_and(|ask| ask.is_from_start)
    }

    /// `None` for a tell, which never expires.
    pub(super) fn time_left(&self) -> Option<Duration> {
        Some(self.ask?.time_left.saturating_sub(self.arrived.elapsed()))
    }

    /// How long it is known to have waited since it was encoded.
    pub(super) fn age(&self, now: Instant) -> Duration {
        (now - self.arrived).saturating_add(self.ask.map(AskHeader::age).unwrap_or_default())
    }

    /// To its sender.
    pub(super) fn round_trip(&self, region: &Region) -> Duration {
        let sender = region.actors.transport.peer_or_self(&self.from);
        sender.map(|sender| sender.mailboxes().round_trip()).unwrap_or_default()
    }
}

/// Returns messages for the entity at `path` to their senders. Without a `failure`, those pass them to the next owner.
///
/// Each stays pending until its sender has it again. So a sender that has nothing pending for an entity has all its messages back, and
/// a crash in between is reported.
pub(super) fn send_back(
    region: &Region,
    path: &str,
    deliveries: impl IntoIterator<Item = Delivery>,
    failure: Option<Return<'_>>,
) {
    let mut returning = Vec::new();
    for delivery in deliveries {
        let header = Header {
            is_withdrawn: false,
            ask: delivery.ask,
            owner: Some(delivery.owner),
            returned: Some(failure.unwrap_or(Return::Moved { arrival: delivery.arrival })),
        };
        let mut payload = Scratch::new();
        header.encode(&mut payload.0);
        payload.0.extend_from_slice(&delivery.message);
        let tell = RemoteTellRef {
            target_path: path,
            manifest: &delivery.manifest,
            payload: &payload,
            sender_path: None,
        };
        let sender = region.actors.transport.peer_or_self(&delivery.from);
        let fate = sender.map(|sender| sender.mailboxes().send_back(&tell));
        returning.push((delivery.deferral, fate));
    }
    if returning.is_empty() {
        return;
    }
    region.node.runtime.spawn(async move {
        for (deferral, fate) in returning {
            match fate {
                Ok(fate) => deferral.settle(fate.await),
                Err(_) => deferral.settle(Fate::Unhandled),
            }
        }
    });
}
