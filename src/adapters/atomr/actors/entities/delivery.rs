//! [`Delivery`]: a message that has arrived for an entity, until it is handled or returned.

use std::borrow::Cow;
use std::sync::Arc;

use super::super::Inner;
use super::tag::{Direction, RETURNED, Tag};
use crate::error::CallError;
use crate::messaging::sink::Arrival;
use crate::peer::inbound::deferred::Deferral;
use crate::peer::outbound::Ticket;
use crate::wire::address::Address;
use crate::wire::control::Fate;
use crate::wire::frame::RemoteTellRef;

pub(super) struct Delivery {
    from: Arc<Address>,
    tag: Tag,
    pub(super) manifest: Cow<'static, str>,
    pub(super) payload: Vec<u8>,
    /// What it takes of its sender's window, and of this node's memory.
    pub(super) bytes: usize,
    pub(super) deferral: Deferral,
}

/// Why a message returns for good. Without one, its sender passes it to the next owner.
#[derive(Clone, Copy)]
pub(super) enum Cause<'a> {
    Undecodable(&'a str),
    StartFailed(&'a str),
}

impl Cause<'_> {
    fn line(self) -> String {
        match self {
            Self::Undecodable(text) => format!("d{text}"),
            Self::StartFailed(text) => format!("s{text}"),
        }
    }

    /// The inverse of [`line`](Self::line), which has to be escaped already.
    pub(super) fn parse(line: &str) -> Option<CallError> {
        match line.split_at_checked(1)? {
            ("d", text) => Some(CallError::QuestionRefused(text.into())),
            (_, text) => Some(CallError::Refused(format!("the entity cannot start: {text}"))),
        }
    }
}

impl Delivery {
    /// `expected` is the usual manifest, which needs no copy.
    pub(super) fn new(
        arrival: Arrival<'_>,
        tell: &RemoteTellRef<'_>,
        tag: Tag,
        expected: &'static str,
    ) -> Self {
        let (Arrival { peer, tells }, bytes) = (arrival, Ticket::of(tell).bytes);
        let (number, deferred) = tells.next_deferred();
        Self {
            from: Arc::clone(&peer.memory.address),
            tag,
            manifest: if tell.manifest == expected {
                expected.into()
            } else {
                tell.manifest.to_owned().into()
            },
            payload: tell.payload.into(),
            bytes,
            deferral: deferred.defer(&peer.inbound, number, bytes, &peer.memory.mailboxes),
        }
    }
}

/// Returns messages for the entity at `path` to their senders.
///
/// Each stays pending until its sender has it again. So a sender that has nothing pending for an entity has all its messages back, and
/// a crash in between is reported.
pub(super) fn send_back(
    actors: &Inner,
    path: &str,
    deliveries: impl IntoIterator<Item = Delivery>,
    cause: Option<Cause<'_>>,
) {
    let cause = cause.map(Cause::line).unwrap_or_default();
    let send = |Delivery { from, tag, manifest, payload, deferral, .. }| {
        let lines =
            format!("{manifest}\n{cause}\n{}", Tag { direction: Direction::Returned, ..tag });
        let tell = RemoteTellRef {
            target_path: path,
            manifest: RETURNED,
            payload: &payload,
            sender_path: Some(&lines),
        };
        let peer = actors.transport.peer_or_self(&from).ok();
        (peer.and_then(|peer| peer.confirm_over_budget(&tell).ok()), deferral)
    };
    let returning = Vec::from_iter(deliveries.into_iter().map(send));
    if returning.is_empty() {
        return;
    }
    actors.node.runtime.spawn(async move {
        for (receipt, deferral) in returning {
            deferral.settle(match receipt {
                None => Fate::Unhandled,
                Some(receipt) => match receipt.wait().await {
                    Ok(_) => Fate::Handled,
                    // The sender may have it, and may have passed it on.
                    Err(lost) if lost.sent && lost.cause.is_none() => Fate::Interrupted,
                    Err(_) => Fate::Unhandled,
                },
            });
        }
    });
}
