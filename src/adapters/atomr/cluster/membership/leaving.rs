//! Ends a membership: this node's own, or another's on an operator's word or on the transport's news.

use std::time::Instant;

use super::{Membership, Stage};
use crate::adapters::atomr::cluster::Removal;
use crate::adapters::atomr::cluster::table::Phase;
use crate::wire::address::{Address, Incarnation};

/// How long a node that has left waits for the members to confirm that.
const CONFIRM_WITHIN_HEARTBEATS: u32 = 2;

impl Membership {
    pub(in super::super) fn leave(&mut self, now: Instant) {
        match self.stage {
            Stage::Seeking { .. } => {
                self.stage = Stage::Ended { removal: Removal::Left, is_confirmed: true };
            }
            // It has run no singleton, and must not begin to count as a full member.
            Stage::Member
                if self.own_entry().is_some_and(|own| own.record.phase == Phase::Joining) =>
            {
                self.stage = Stage::Leaving { until: now };
                self.advance_leaving(now);
            }
            Stage::Member => {
                self.stage = Stage::Leaving { until: now + self.own.lease.heartbeat_interval() };
                self.announce(now, Phase::Leaving);
                self.notify_daemons(&self.own.address.clone());
            }
            Stage::Leaving { .. } | Stage::Left { .. } | Stage::Ended { .. } => {}
        }
    }

    pub(super) fn advance_leaving(&mut self, now: Instant) {
        if matches!(self.stage, Stage::Leaving { until } if now >= until) {
            let wait = CONFIRM_WITHIN_HEARTBEATS * self.own.lease.heartbeat_interval();
            self.stage = Stage::Left { until: now + wait };
            self.announce(now, Phase::Left);
        }
        if let Stage::Left { until } = self.stage {
            let knows = |member| self.has_own_record(now, member);
            let mut reachable =
                self.others().filter(|it| !self.unreachable.contains(&it.record.address));
            if now >= until || reachable.all(knows) {
                // One member is enough to spread it.
                let is_confirmed = self.others().any(knows) || self.others().next().is_none();
                drop(reachable);
                self.stage = Stage::Ended { removal: Removal::Left, is_confirmed };
            }
        }
    }

    /// Ends this node's membership at once, and tells the members without waiting for them.
    pub(in super::super) fn end(&mut self, now: Instant, removal: Removal) {
        let was_member = self.is_member();
        self.stage = match self.stage {
            Stage::Ended { .. } => return,
            Stage::Left { .. } => Stage::Ended { removal: Removal::Left, is_confirmed: false },
            _ => Stage::Ended { removal, is_confirmed: false },
        };
        // A later process may have taken the address.
        if was_member && self.table.of_process(&self.own.address, self.own.incarnation).is_some() {
            self.announce(
                now,
                if removal == Removal::ShutDown { Phase::Left } else { Phase::Down },
            );
        }
    }

    /// Ends this node's membership if the table says so.
    pub(super) fn check_own_record(&mut self, now: Instant) {
        let Some(own) = self.own_entry().map(|own| &own.record) else { return };
        if own.phase >= Phase::Condemned || own.process.incarnation != self.own.incarnation {
            self.end(now, Removal::Downed);
        }
    }

    /// An operator's `down`.
    pub(in super::super) fn down(
        &mut self,
        now: Instant,
        member: &Address,
        incarnation: Incarnation,
    ) {
        if self.is_member()
            && self.table.of_process(member, incarnation).is_some_and(|it| it.is_active())
        {
            self.table.advance(now, member, Phase::Condemned);
            self.notify_daemons(member);
            self.ping_members(now);
            self.check_own_record(now);
        }
    }

    /// A process has shut its node down, perhaps without leaving.
    pub(in super::super) fn on_goodbye(
        &mut self,
        now: Instant,
        from: &Address,
        incarnation: Incarnation,
    ) {
        if self.table.of_process(from, incarnation).is_some_and(|member| member.is_active()) {
            self.table.advance(now, from, Phase::Left);
            self.advance(now);
        }
    }

    /// A node has quarantined this process. If it is a member, it has removed this one. A daemon decides alone, so it does not count.
    pub(in super::super) fn on_quarantined_by(&mut self, now: Instant, peer: &Address) {
        let is_decisive = self.table.get(peer).is_some_and(|it| it.is_active() && !it.is_daemon());
        if self.is_member() && is_decisive {
            self.end(now, Removal::Downed);
        }
    }
}
