//! Notices lost members, and downs either them or this node.

use std::time::Instant;

use super::{Membership, UNREACHABLE_AFTER_HEARTBEATS};
use crate::adapters::atomr::cluster::Removal;
use crate::adapters::atomr::cluster::lease::Lease;
use crate::adapters::atomr::cluster::resolver::Verdict;
use crate::adapters::atomr::cluster::table::{Entry, Observed, Phase};
use crate::wire::address::{Address, Incarnation};

impl Membership {
    /// Notes a message of a process. Returns what is known of that process, if it is in the table.
    pub(super) fn on_heard(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
    ) -> Option<&mut Observed> {
        let observed = &mut self.table.of_process(from, incarnation)?.observed;
        observed.heard = Some(now);
        observed.missed = 0;
        self.unreachable.remove(from);
        Some(observed)
    }

    pub(super) fn count_missed_heartbeats(&mut self) {
        for Entry { record, observed, .. } in self.table.active_mut() {
            observed.missed = observed.missed.saturating_add(1);
            if observed.missed > UNREACHABLE_AFTER_HEARTBEATS && record.address != self.own.address
            {
                self.unreachable.insert(record.address.clone());
            }
        }
    }

    /// Downs this node unless enough members have acknowledged a ping that it sent within its lease.
    pub(super) fn check_lease(&mut self, now: Instant) {
        let Some(own) = self.own_entry() else { return };
        let supports = |member: &Entry| {
            let start = start_of_silence(own, member, member.observed.acked);
            self.is_own(member) || now < start + self.own.lease.length()
        };
        if self.resolver.weigh(&self.table, supports) == Verdict::Loses {
            self.end(now, Removal::LeaseExpired);
        }
    }

    /// The members whose lease this node has certainly stopped supporting.
    pub(super) fn accused(&self, now: Instant) -> impl Iterator<Item = &Entry> {
        let own = self.own_entry();
        let unreachable = self.unreachable.iter().filter_map(|address| self.table.get(address));
        unreachable.filter(move |member| {
            let start = own.map(|own| start_of_silence(own, member, member.observed.heard));
            start.is_some_and(|start| now >= start + self.lease_of(member).fatal_silence())
        })
    }

    /// Downs each member whose accusers win.
    pub(super) fn down_accused(&mut self, now: Instant) {
        let lost = self.accused(now).filter(|accused| self.is_lost(now, accused));
        for address in Vec::from_iter(lost.map(|entry| entry.record.address.clone())) {
            tracing::warn!(member = %address, "the member's lease has expired: marking it down");
            self.table.advance(now, &address, Phase::Down);
            self.unreachable.remove(&address);
        }
    }

    fn is_lost(&self, now: Instant, accused: &Entry) -> bool {
        let lease = self.lease_of(accused);
        let accusation = (accused.record.address.clone(), accused.record.process);
        let is_accuser = |member: &Entry| {
            // A daemon does not say whom it hears, and is taken to agree.
            let agrees = member.is_daemon() || member.observed.accuses.contains(&accusation);
            self.is_own(member)
                || (agrees && member.was_acked_within(lease.accusation_lifetime(), now))
        };
        match self.resolver.weigh_accusers(now, &self.table, lease, is_accuser) {
            Verdict::Wins => true,
            Verdict::Undecided => accused.record.phase == Phase::Condemned,
            Verdict::Loses => false,
        }
    }

    fn lease_of(&self, member: &Entry) -> Lease {
        member.record.lease.unwrap_or(self.own.lease)
    }
}

/// Two members cannot be silent to each other before both have joined. Both count from the same moment, one for its lease and the
/// other for its accusation.
fn start_of_silence(own: &Entry, other: &Entry, last_sign: Option<Instant>) -> Instant {
    let joined = own.since.max(other.since);
    last_sign.map_or(joined, |at| at.max(joined))
}
