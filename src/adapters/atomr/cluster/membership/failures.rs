//! Notices lost members, and downs either them or this node.

use std::time::{Duration, Instant};

use super::{Membership, Stage, UNREACHABLE_AFTER_HEARTBEATS};
use crate::adapters::atomr::cluster::Removal;
use crate::adapters::atomr::cluster::lease::Lease;
use crate::adapters::atomr::cluster::resolver::{Verdict, Vote};
use crate::adapters::atomr::cluster::table::{Entry, Observed, Phase, Silence};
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
        self.unheard.remove(from);
        Some(observed)
    }

    pub(super) fn count_missed_heartbeats(&mut self) {
        self.unheard.clear();
        for Entry { record, observed, .. } in self.table.active_mut() {
            if record.address == self.own.address {
                continue;
            }
            observed.missed = observed.missed.saturating_add(1);
            if observed.missed > UNREACHABLE_AFTER_HEARTBEATS {
                self.unreachable.insert(record.address.clone());
            } else if observed.heard.is_none() {
                self.unheard.insert(record.address.clone());
            }
        }
    }

    /// Downs this node unless enough members have acknowledged a ping that it sent within its lease.
    pub(super) fn check_lease(&mut self, now: Instant) {
        let Some(own) = self.own_entry() else { return };
        let lease = self.own.lease.length();
        let vote = |member: &Entry| {
            if self.is_own(member) || member.was_acked_within(lease, now) {
                Vote::For
            } else if now < both_joined(own, member) + lease {
                // It cannot accuse this node yet, and the others count it against the accusers if it has heard this node.
                Vote::Abstains
            } else {
                Vote::Against
            }
        };
        if self.resolver.weigh(self.table.active(), vote) == Verdict::Loses {
            self.end(now, Removal::LeaseExpired);
        }
    }

    /// What this node tells the others about the members that it does not hear.
    pub(super) fn silences(&self, now: Instant) -> Vec<Silence> {
        let silence = |member: &Entry| Silence {
            member: member.record.address.clone(),
            process: member.record.process,
            length: self.silence_of(now, member),
            was_ever_heard: member.observed.heard.is_some(),
        };
        match self.stage {
            Stage::Seeking { .. } => Vec::new(),
            Stage::Member | Stage::Leaving { .. } => {
                let silent = self.unreachable.iter().chain(&self.unheard);
                silent.filter_map(|address| self.table.get(address)).map(silence).collect()
            }
            Stage::Left { .. } | Stage::Ended { .. } => self.others().map(silence).collect(),
        }
    }

    fn silence_of(&self, now: Instant, member: &Entry) -> Duration {
        let joined = self.own_entry().map(|own| both_joined(own, member));
        now.duration_since(joined.max(member.observed.heard).unwrap_or(now))
    }

    /// Downs each member whose accusers win.
    pub(super) fn down_accused(&mut self, now: Instant) {
        if !self.is_member() {
            return;
        }
        let unreachable = self.unreachable.iter().filter_map(|address| self.table.get(address));
        let lost = unreachable.filter(|member| self.is_lost(now, member));
        for address in Vec::from_iter(lost.map(|entry| entry.record.address.clone())) {
            tracing::warn!(member = %address, "the member's lease has expired: marking it down");
            self.table.advance(now, &address, Phase::Down);
            self.unreachable.remove(&address);
        }
    }

    fn is_lost(&self, now: Instant, accused: &Entry) -> bool {
        let lease = accused.record.lease.unwrap_or(self.own.lease);
        if self.silence_of(now, accused) < lease.fatal_silence() {
            return false;
        }
        let vote = |member: &Entry| match member.is_active() {
            true if self.is_own(member) => Vote::For,
            true => vote_of_active(now, member, accused, lease),
            false => vote_of_ended(now, member, accused, lease),
        };
        match self.resolver.weigh(self.table.active().chain(self.table.ended()), vote) {
            Verdict::Wins => true,
            Verdict::Undecided => accused.record.phase == Phase::Condemned,
            Verdict::Loses => false,
        }
    }
}

fn vote_of_active(now: Instant, member: &Entry, accused: &Entry, lease: Lease) -> Vote {
    if !member.was_acked_within(lease.accusation_lifetime(), now) {
        return Vote::Against;
    }
    match reported_silence(member, accused) {
        Some(silence) if silence.length >= lease.fatal_silence() => Vote::For,
        // It has joined lately, and has never supported the accused.
        Some(silence) if !silence.was_ever_heard => Vote::Abstains,
        // A daemon does not say whom it hears, and is taken to agree.
        _ => member.is_daemon().into(),
    }
}

/// The accused may not know that `member` has ended, and may still count its last acknowledgement.
fn vote_of_ended(now: Instant, member: &Entry, accused: &Entry, lease: Lease) -> Vote {
    let mut silence = now.duration_since(member.since);
    if let Some(last) = reported_silence(member, accused).filter(|_| member.observed.is_final) {
        silence =
            if last.was_ever_heard { silence.saturating_add(last.length) } else { Duration::MAX };
    }
    if silence >= lease.fatal_silence() { Vote::Abstains } else { Vote::Against }
}

fn reported_silence<'a>(member: &'a Entry, about: &Entry) -> Option<&'a Silence> {
    let is_about =
        |it: &&Silence| it.member == about.record.address && it.process == about.record.process;
    member.observed.silences.iter().find(is_about)
}

/// Two members cannot be silent to each other before this time. Both count from it, one for its lease and the other for its accusation.
fn both_joined(own: &Entry, other: &Entry) -> Instant {
    own.since.max(other.since)
}
