//! [`Contact`]: what this process knows about another member.

use std::net::IpAddr;
use std::time::Duration;

use super::Time;
use super::acceptor::Acceptor;
use super::lease::Lease;
use super::message::{Silence, Silences};
use super::view::{Member, Offer};
use crate::wire::address::Address;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Phase {
    Up,
    Leaving,
    Down,
}

/// How this process knows that a member has ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum End {
    /// Another process has its socket, or its transport has said goodbye.
    Silent,
    /// It has said farewell in this view, with these votes.
    Farewell { view: u64, acceptor: Box<Acceptor> },
}

/// What this process knows about a member of its view.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Contact {
    pub(super) address: Address,
    pub(super) lease: Lease,
    pub(super) phase: Phase,
    /// When this process has learnt of it.
    pub(super) since: Time,
    /// Its last ping.
    pub(super) heard: Time,
    /// The latest time from which it may have a lease, by this process's support or by that of an earlier view.
    pub(super) vouched: Time,
    /// When its last acknowledgement has arrived.
    pub(super) answered: Option<Time>,
    /// Where that came from.
    pub(super) ip: Option<IpAddr>,
    /// The latest ping that it has supported in the present view.
    pub(super) support: Option<Time>,
    /// From its last acknowledgement.
    pub(super) silences: Silences,
    pub(super) awaits_view: bool,
    /// When this process has learnt that an operator has downed it.
    pub(super) condemned: Option<Time>,
    pub(super) end: Option<End>,
    /// From when it may be removed, whatever its lease.
    pub(super) removal: Option<Time>,
    pub(super) offer: Offer,
}

impl Contact {
    pub(super) fn new(now: Time, member: &Member) -> Self {
        let lease = member.record.lease;
        let unheard = if member.is_suspect { lease.suspicious_silence() } else { Duration::ZERO };
        Self {
            address: member.record.address.clone(),
            lease,
            phase: Phase::Up,
            since: now,
            heard: now.saturating_sub(unheard.max(member.silence)),
            vouched: Time::ZERO,
            answered: None,
            ip: None,
            support: None,
            silences: Silences::new(),
            awaits_view: false,
            condemned: None,
            end: None,
            removal: None,
            offer: Offer::default(),
        }
    }

    /// Whether it acknowledges the pings of a process with the lease `own`.
    pub(super) fn responds(&self, now: Time, own: Lease) -> bool {
        self.end.is_none() && self.answered.is_some_and(|at| now < at + own.suspicious_silence())
    }

    /// When its next ping is overdue.
    pub(super) fn ping_due(&self) -> Time {
        self.heard + self.lease.noticeable_silence()
    }

    pub(super) fn silence(&self, now: Time) -> Option<Silence> {
        (now >= self.ping_due()).then(|| Silence {
            length: now.saturating_sub(self.vouched),
            is_suspicious: now >= self.heard + self.lease.suspicious_silence(),
        })
    }

    /// Whether an operator has downed it, and it has had the time to hear of that.
    pub(super) fn is_dismissed(&self, now: Time) -> bool {
        self.condemned.is_some_and(|at| now >= at + self.lease.suspicious_silence())
    }
}
