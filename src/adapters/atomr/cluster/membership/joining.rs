//! Finds or founds a cluster, and joins it.
//!
//! A node first pings the members as an outsider. It adds its record only when a winning set of them responds, because a joining
//! member that they cannot reach counts against them. It is up when a winning set has that record.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use super::{Membership, Stage};
use crate::adapters::atomr::cluster::Removal;
use crate::adapters::atomr::cluster::heartbeat::ClusterId;
use crate::adapters::atomr::cluster::resolver::Verdict;
use crate::adapters::atomr::cluster::table::{Entry, Phase, Record};
use crate::wire::address::Address;

/// How long a node waits for the members of a cluster to respond, before it takes that cluster for absent. A seed that has restarted
/// also needs this time to be found by the members that are no seeds.
const DISCOVERY_TIME: Duration = Duration::from_secs(5);

impl Membership {
    /// A member of `cluster` has sent a heartbeat, which acknowledges the ping of the time `acked` if there is one.
    pub(super) fn on_member_of(
        &mut self,
        now: Instant,
        from: &Address,
        cluster: ClusterId,
        reach: u32,
        acked: Option<Instant>,
    ) {
        // Gossip can wait in a queue for longer than its cluster lives. Only the response to a recent ping proves anything.
        if acked.is_none_or(|sent| now > sent + DISCOVERY_TIME) {
            if self.cluster != Some(cluster) {
                self.strangers.insert(from.clone());
            }
            return;
        }
        if let Stage::Seeking { since } = &mut self.stage {
            if self.cluster.is_none_or(|own| own == cluster) {
                *since = now;
            }
            if self.cluster.is_none() {
                self.follow(Some(cluster));
            }
        } else if let Some(own) = self.cluster.filter(|own| *own != cluster && self.is_member())
            && (reach as usize, Reverse(cluster)) > (self.table.active_count(), Reverse(own))
        {
            // This cluster counts its unreachable members too, because this node may be the one that is cut off.
            // The other members of this cluster may have no seed in the larger one.
            for member in Vec::from_iter(self.others().map(|entry| entry.record.address.clone())) {
                self.table.advance(now, &member, Phase::Condemned);
            }
            self.end(now, Removal::OtherCluster);
        }
    }

    /// Begins with an empty table of `cluster`.
    fn follow(&mut self, cluster: Option<ClusterId>) {
        self.cluster = cluster;
        self.table.clear();
        self.unreachable.clear();
        self.unheard.clear();
        self.contacts.values_mut().for_each(|contact| contact.seen = 0);
    }

    /// Acts if no member has responded for some time.
    pub(super) fn check_seeking(&mut self, now: Instant, may_found: bool) {
        if !matches!(self.stage, Stage::Seeking { since } if now >= since + DISCOVERY_TIME) {
            return;
        }
        if self.cluster.is_some() {
            self.follow(None);
            self.stage = Stage::Seeking { since: now };
        } else if self.others().any(|daemon| daemon.was_acked_within(DISCOVERY_TIME, now)) {
            self.cluster = Some(ClusterId::OF_DAEMONS);
            self.stage = Stage::Seeking { since: now };
        } else if may_found {
            tracing::info!("no seed reports a cluster: founding one");
            self.follow(Some(ClusterId(self.own.incarnation.0)));
            self.add_own_record(now);
        }
    }

    pub(super) fn advance_joining(&mut self, now: Instant) {
        if matches!(self.stage, Stage::Seeking { .. }) && self.cluster.is_some() {
            // This process has the address, so an earlier one has ended.
            if self.table.is_active(&self.own.address) {
                self.announce(now, Phase::Down);
            }
            let is_free = self.table.get(&self.own.address).is_none_or(|it| !it.is_listed(now));
            let responds = |entry: &Entry| entry.was_acked_within(DISCOVERY_TIME, now);
            if is_free
                && self.others().any(responds)
                && self.resolver.weigh(self.table.active(), |it| responds(it).into())
                    == Verdict::Wins
            {
                self.add_own_record(now);
            }
        }
        if self.own_entry().is_some_and(|own| own.record.phase == Phase::Joining) {
            let vote = |member: &Entry| self.has_own_record(now, member).into();
            if self.resolver.weigh(self.table.active(), vote) == Verdict::Wins {
                // Others may have gone up before they heard of this node, and one of them may act as the oldest.
                self.table.raise_up_number(&self.own.address, self.next_up_number());
                self.announce(now, Phase::Up);
            }
        }
    }

    fn next_up_number(&self) -> i32 {
        let others = self.table.all().filter(|entry| !self.is_own(entry) || !entry.is_active());
        others.map(|entry| entry.record.up_number).max().unwrap_or(0).saturating_add(1)
    }

    fn add_own_record(&mut self, now: Instant) {
        let record = Record {
            address: self.own.address.clone(),
            process: self.table.successor(&self.own.address, self.own.incarnation),
            phase: Phase::Joining,
            up_number: self.next_up_number(),
            roles: self.own.roles.clone(),
            lease: Some(self.own.lease),
        };
        self.table.merge(now, record, Duration::ZERO);
        self.stage = Stage::Member;
        self.ping_members(now);
    }

    /// Whether `member` has the latest record of this node. For a join, a daemon only has to respond.
    pub(super) fn has_own_record(&self, now: Instant, member: &Entry) -> bool {
        if member.is_daemon() && self.is_member() {
            return member.was_acked_within(DISCOVERY_TIME, now);
        }
        let own = self.table.get(&self.own.address);
        self.is_own(member) || own.is_some_and(|own| member.observed.confirmed >= own.version)
    }
}
