//! [`Delivery`]: a message that has arrived for an entity, until it is handled or returned.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::super::Inner;
use super::tag::{Direction, RETURNED, Tag};
use crate::error::CallError;
use crate::messaging::sink::Arrival;
use crate::peer::inbound::deferred::Deferral;
use crate::peer::outbound::Ticket;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};
use crate::wire::address::Address;
use crate::wire::control::Fate;
use crate::wire::frame::RemoteTellRef;

pub(super) struct Delivery {
    from: Arc<Address>,
    tag: Tag,
    /// Counts the messages that have arrived at this node. A late one returns before those in a mailbox, so its sender sorts them by this.
    pub(super) arrival: u64,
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

/// Reads the second line of a returned message: its [arrival](Delivery::arrival), or else why it is lost.
pub(super) fn parse_return(line: &str) -> Result<u64, CallError> {
    let text = |text| escape_truncated(text, MAX_ERROR_BYTES);
    match line.split_once(' ') {
        Some(("undecodable", cause)) => Err(CallError::QuestionRefused(text(cause))),
        Some((_, cause)) => {
            Err(CallError::Refused(format!("the entity cannot start: {}", text(cause))))
        }
        None => line.parse().map_err(|_| CallError::NoHandler),
    }
}

impl Delivery {
    /// `expected` is the usual manifest, which needs no copy.
    pub(super) fn new(
        (arrival, count): (Arrival<'_>, &AtomicU64),
        tell: &RemoteTellRef<'_>,
        tag: Tag,
        expected: &'static str,
    ) -> Self {
        let (Arrival { peer, tells }, bytes) = (arrival, Ticket::bytes_of(tell));
        let (number, deferred) = tells.next_deferred();
        Self {
            from: Arc::clone(&peer.memory.address),
            tag,
            arrival: count.fetch_add(1, Ordering::Relaxed),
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
    let send = |Delivery { from, tag, arrival, manifest, payload, deferral, .. }| {
        let cause = match cause {
            None => arrival.to_string(),
            Some(Cause::Undecodable(text)) => format!("undecodable {text}"),
            Some(Cause::StartFailed(text)) => format!("unstarted {text}"),
        };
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
