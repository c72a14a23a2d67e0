//! Describes the transport's events for the people who run a node.

use std::time::SystemTime;

use cluster_quic::Event;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::{CertificateOf, LostReason};
use serde::Serialize;

use crate::certificate::{day, valid_until};
use crate::figures::{bytes, span, thousands};
use crate::report::tame;

/// Whether an event is good or bad news.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Good,
    Plain,
    Bad,
}

/// Describes an event in one line. Returns `None` for events that do not matter to the operator.
pub(crate) fn describe(event: &Event, now: SystemTime) -> Option<(Level, String)> {
    let (level, text) = say(event, now)?;
    Some((level, tame(&text)))
}

fn say(event: &Event, now: SystemTime) -> Option<(Level, String)> {
    Some(match event {
        Event::PeerUp { peer, incarnation } => {
            (Level::Good, format!("connected to {}, incarnation {incarnation}", short(peer)))
        }
        // It is no fault if one of the two nodes was told to end.
        Event::PeerDown { peer, reason } => {
            let level = if reason.is_orderly() { Level::Plain } else { Level::Bad };
            (level, format!("connection to {} ended: {reason}", short(peer)))
        }
        // Other reasons come with `PeerDown` or `DialFailed`.
        Event::PeerUnreachable { peer, reason: reason @ AssociationError::Silent(_), .. } => {
            (Level::Bad, format!("{} is unreachable: {reason}", short(peer)))
        }
        Event::PeerReachable { peer, .. } => {
            (Level::Good, format!("{} is reachable again", short(peer)))
        }
        Event::PeerRestarted { peer, old, new } => {
            (Level::Plain, format!("{} restarted: incarnation {old} is now {new}", short(peer)))
        }
        Event::PeerQuarantined { peer, incarnation } => {
            (Level::Bad, format!("{} is quarantined, incarnation {incarnation}", short(peer)))
        }
        Event::DialFailed { peer, error, .. } => {
            (Level::Bad, format!("cannot connect to {}: {error}", short(peer)))
        }
        Event::IncomingRefused { remote, error } => {
            (Level::Bad, format!("connection from {} refused: {error}", host_of(remote)))
        }
        Event::TellsLost { peer, lane, frames, bytes: length, reason } => (
            Level::Bad,
            format!(
                "{} tells ({}) to {} lost in lane {lane}: {}",
                thousands(*frames),
                bytes(*length),
                short(peer),
                lost_because(*reason)
            ),
        ),
        Event::FrameRefused { peer, lane, error } => {
            (Level::Bad, format!("frame of {} in lane {lane} refused: {error}", short(peer)))
        }
        Event::HandlerFailed { peer, lane, error } => (
            Level::Bad,
            format!("the handler failed on a tell of {} in lane {lane}: {error}", short(peer)),
        ),
        Event::LaneStuck { peer, lane, stuck_for, pending } => (
            Level::Bad,
            format!(
                "lane {lane} to {} has been stuck for {} with {} tells waiting: the node is alive, \
                 so its handler is blocked or missing, or a large tell is still in flight",
                short(peer),
                span(*stuck_for),
                thousands(*pending)
            ),
        ),
        Event::LaneUnstuck { peer, lane, stuck_for } => (
            Level::Good,
            format!("lane {lane} to {} was stuck for {}", short(peer), span(*stuck_for)),
        ),
        Event::CertificateExpiring { whose, at } => {
            let whose = match whose {
                CertificateOf::ThisNode => "this node".into(),
                CertificateOf::Peer(peer) => short(peer),
                _ => "a node".into(),
            };
            let validity = valid_until(*at, now);
            (Level::Bad, format!("the certificate of {whose} needs renewal: {validity}"))
        }
        Event::IdentityRenewed { fingerprint, expires } => (
            Level::Good,
            format!(
                "this node reloaded its certificate or CA bundle, valid until {}, SHA-256 {:.16}...",
                day(*expires),
                fingerprint
            ),
        ),
        Event::IdentityRejected { reason } => (
            Level::Bad,
            format!(
                "the changed certificate files were rejected: {reason}. Their readable CRLs apply"
            ),
        ),
        Event::IdentityWarning { warning, .. } => (Level::Bad, warning.clone()),
        Event::CarrierChanged { peer, carrier, .. } => {
            (Level::Plain, format!("{} now uses {}", short(peer), carrier.kind().to_uppercase()))
        }
        Event::SocketFailed => {
            (Level::Bad, "the socket has failed: this node can no longer send or receive".into())
        }
        Event::Missed { events } => {
            (Level::Plain, format!("{} events were dropped from this view", thousands(*events)))
        }
        _ => return None,
    })
}

/// Describes why tells were lost.
pub(crate) fn lost_because(reason: LostReason) -> &'static str {
    match reason {
        LostReason::Expired => "the node was unreachable for too long",
        LostReason::PeerRestarted => "the node restarted, and may have handled them",
        LostReason::ShutDown => "this node shut down before they were acknowledged",
        LostReason::Quarantined => "the node is quarantined",
        LostReason::HandlerFailed => "the remote handler failed",
        _ => "for another reason",
    }
}

/// Returns an address without its scheme, which is the same for all nodes.
pub(crate) fn short(address: &impl ToString) -> String {
    let full = address.to_string();
    full.split_once("://").map_or(full.clone(), |(_, rest)| rest.to_owned())
}

/// Removes the port, because it differs with each attempt.
fn host_of(remote: &str) -> &str {
    remote.rsplit_once(':').map_or(remote, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn lost_tells_are_described_in_one_line() {
        let peer = "akka.quic://sys@host:1".parse().unwrap();
        let reason = LostReason::Expired;
        let lane = cluster_quic::observability::Lane::Tell(3);
        let event = Event::TellsLost { peer, lane, frames: 1200, bytes: 34_000, reason };
        let (level, text) = describe(&event, SystemTime::UNIX_EPOCH).unwrap();
        assert_eq!(level, Level::Bad);
        let expected = "1,200 tells (34.0 kB) to sys@host:1 lost in lane tell 3: the node was unreachable for too long";
        assert_eq!(text, expected);
    }

    #[test]
    fn events_that_an_operator_has_to_act_on_are_described() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let peer: cluster_quic::Address = "akka.quic://sys@host:1".parse().unwrap();
        let (lane, minute) = (cluster_quic::observability::Lane::Tell(3), Duration::from_secs(60));
        let day = 24 * 60 * minute;
        let stuck =
            Event::LaneStuck { peer: peer.clone(), lane, stuck_for: minute / 2, pending: 1200 };
        let unstuck = Event::LaneUnstuck { peer: peer.clone(), lane, stuck_for: minute };
        let own = Event::CertificateExpiring { whose: CertificateOf::ThisNode, at: now + 2 * day };
        let theirs = Event::CertificateExpiring { whose: CertificateOf::Peer(peer), at: now - day };
        let renewed = Event::IdentityRenewed {
            fingerprint: "0123456789abcdef".repeat(4),
            expires: now + 30 * day,
        };
        let rejected = Event::IdentityRejected { reason: "key.pem: no \u{1b}[2J PEM".into() };
        for (event, level, expected) in [
            (
                stuck,
                Level::Bad,
                "lane tell 3 to sys@host:1 has been stuck for 30 s with 1,200 tells waiting",
            ),
            (unstuck, Level::Good, "lane tell 3 to sys@host:1 was stuck for 1:00 min"),
            (own, Level::Bad, "this node needs renewal: valid until 2027-01-17 08:00 UTC (2 days"),
            (
                theirs,
                Level::Bad,
                "sys@host:1 needs renewal: expired on 2027-01-14 08:00 UTC, 24 hours ago",
            ),
            (renewed, Level::Good, "valid until 2027-02-14 08:00 UTC, SHA-256 0123456789abcdef..."),
            (rejected, Level::Bad, r"were rejected: key.pem: no \u{1b}[2J PEM"),
        ] {
            let (said, text) = describe(&event, now).unwrap();
            assert_eq!(said, level, "{text}");
            assert!(text.contains(expected), "{text}");
        }
    }
}
