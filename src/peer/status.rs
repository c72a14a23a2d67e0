//! The state of the association with one peer: the driver updates it, and users read it and leave requests in it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::caller_link::DynCallerLink;
use crate::backend::Flow;
use crate::error::AssociationError;
use crate::identity::PeerIdentity;
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::{Lost, PeerState};
use crate::util::tasks::has_passed;
use crate::wire::address::Incarnation;

#[derive(Default)]
pub(crate) struct Status {
    pub(crate) state: Option<PeerState>,
    pub(crate) incarnation: Option<Incarnation>,
    /// Since when this node has wanted a connection and had none.
    pub(crate) wanted_since: Option<Instant>,
    pub(crate) last_error: Option<AssociationError>,
    /// Why the peer is unreachable, apart from a quarantine.
    pub(crate) unreachable: Option<AssociationError>,
    /// When `unreachable` becomes outdated, unless there is a link or another dial confirms it.
    pub(crate) outdated_at: Option<Instant>,
    /// Set if the latest failure was a closed port.
    pub(crate) grace: Option<Grace>,
    /// Whether the peer has said goodbye, and no dial has failed since. It may have restarted at once.
    pub(crate) has_just_left: bool,
    /// Whether the peer was found alive after the last dial had failed.
    pub(crate) is_found: bool,
    /// Set while a dial has had no response for so long.
    pub(crate) unanswered: Option<Duration>,
    /// Where the peer was last found.
    pub(crate) last_found: Option<SocketAddr>,
    /// How an alias has last led to it.
    pub(crate) through: Option<Flow>,
    /// Whether it has refused a request on the present connection because it is shutting down.
    pub(crate) is_draining: bool,
    /// Set when a dial that has had no response is to begin again. The driver resets it.
    pub(crate) restart_dial: bool,
    /// Set when the peer is known to be back, to end a backoff. The driver resets it.
    pub(crate) hurry: bool,
    /// Set when the user has found the peer unreachable. The driver resets it.
    pub(crate) missed: bool,
    /// Set when the peer has departed and others need its slot. The driver takes it.
    pub(crate) eviction: Option<Eviction>,
    /// How many associations there were so far.
    pub(crate) associations: u64,
    /// When the peer's latest certificate expires.
    pub(crate) certificate_expires: Option<SystemTime>,
    /// Of the latest connection.
    pub(crate) identity: Option<Arc<PeerIdentity>>,
    /// The present connection.
    pub(crate) link: Option<Arc<dyn DynCallerLink>>,
    /// Packets sent and lost over earlier connections.
    packets: (u64, u64),
    /// How many associations have ended, by the kind of the reason.
    pub(crate) ended: BTreeMap<&'static str, u64>,
    /// How many dials have failed, by the kind of the error.
    pub(crate) failed_dials: BTreeMap<&'static str, u64>,
    /// The kinds of errors of which the log has warned since the last connection.
    pub(crate) warned: BTreeSet<&'static str>,
    /// Set by the user to close the connection. The driver resets it.
    pub(crate) disconnect: bool,
    /// Set by the user to open a connection. The driver resets it.
    pub(crate) connect: bool,
    /// Set by the user to refuse an incarnation of the peer. The driver moves it to `quarantined`.
    pub(crate) quarantine: Option<Incarnation>,
    /// Incarnations that the user has quarantined, although a later one is known or refused. The driver takes them.
    pub(crate) keep_out: Vec<Incarnation>,
    /// The incarnation of the peer that is refused, with the earlier ones that the node has met.
    pub(crate) quarantined: Option<Incarnation>,
    /// The latest process of the peer that `atomr::Cluster` has removed.
    pub(crate) removed: Option<Incarnation>,
    /// The lanes that are or were stuck.
    pub(crate) stuck: BTreeMap<u8, Stuck>,
    /// Tells that the peer's handler has failed on or that could not be queued, by lane and reason, until the driver reports them.
    pub(crate) failed_tells: Vec<(u8, LostReason, Lost)>,
    /// Those of them for which no handler ran, until the driver passes them on as dead letters.
    pub(crate) returned: Vec<crate::peer::outbound::Loss>,
}

impl Status {
    pub(crate) fn why_unreachable(&self) -> Option<AssociationError> {
        let quarantined = self.quarantine.or(self.quarantined).is_some();
        if quarantined { Some(AssociationError::Quarantined) } else { self.unreachable.clone() }
    }

    /// Whether only an old dial or an old goodbye says that the peer is unreachable.
    pub(crate) fn is_outdated(&self) -> bool {
        let is_watched = self.link.is_some() || self.unanswered.is_some();
        let is_quarantined = self.quarantine.or(self.quarantined).is_some();
        !is_watched && !is_quarantined && has_passed(self.outdated_at)
    }

    /// A spare port serves one dial. Later ones may need the listening port or TCP.
    pub(crate) fn release_spare_port(&mut self) {
        self.through.iter_mut().for_each(|flow| flow.from = None);
    }

    /// Whether there is a connection whose port is closed.
    pub(crate) fn is_link_rejected(&self) -> bool {
        self.link.is_some() && self.unreachable == Some(AssociationError::PortClosed)
    }

    /// The connection, if it takes new requests.
    pub(super) fn usable_link(&self) -> Option<&Arc<dyn DynCallerLink>> {
        self.link.as_ref().filter(|_| !self.is_link_rejected())
    }

    /// One `end` of the grace, if that has not passed.
    pub(crate) fn grace_end(&self, end: fn(Grace) -> Instant) -> Option<Instant> {
        let is_quarantined = self.quarantine.or(self.quarantined).is_some();
        self.grace.map(end).filter(|end| !is_quarantined && !has_passed(Some(*end)))
    }

    /// Why there is no connection, as far as that is known.
    pub(crate) fn why_not_connected(&self) -> Option<AssociationError> {
        let is_cause = |reason: &_| {
            matches!(reason, AssociationError::Goodbye | AssociationError::Quarantined)
                || self.is_link_rejected()
        };
        self.why_unreachable().filter(is_cause).or_else(|| self.last_error.clone())
    }

    /// Leaves lost tells for the driver to report.
    pub(crate) fn note_failed_tells(&mut self, lane: u8, reason: LostReason, more: Lost) {
        match self.failed_tells.iter_mut().find(|known| (known.0, known.1) == (lane, reason)) {
            Some((.., failed)) => {
                failed.frames += more.frames;
                failed.bytes += more.bytes;
            }
            None => self.failed_tells.push((lane, reason, more)),
        }
    }

    /// Removes a connection that has ended, and keeps its packet counts.
    pub(crate) fn end_link(&mut self) {
        self.packets = self.packets();
        self.link = None;
    }

    pub(super) fn packets(&self) -> (u64, u64) {
        let link = self.link.as_ref().map(|link| link.backend().stats()).unwrap_or_default();
        (self.packets.0 + link.sent_packets, self.packets.1 + link.lost_packets)
    }
}

/// Until when a closed port fails no request that has no other choice.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grace {
    /// For a request that fails fast.
    pub(crate) fail_fast: Instant,
    /// For one that waits as long as a dial does.
    pub(crate) dial: Instant,
}

/// Whether a request could go to another node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Choice {
    /// It waits for the [`Grace`] of a closed port.
    #[default]
    OnlyThisPeer,
    AnyMember,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// No tell waits for the peer.
    Settled,
    /// The tells that wait for it are given up.
    WithTells,
}

/// How often a lane has been reported as stuck.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Stuck {
    /// Since when the lane is stuck; `None` if it is not stuck now.
    pub(crate) since: Option<Instant>,
    pub(super) episodes: u64,
}

impl Stuck {
    pub(crate) fn begin(&mut self, since: Instant) {
        self.since = Some(since);
        self.episodes += 1;
    }
}
