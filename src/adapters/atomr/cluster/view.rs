//! [`View`]: the membership as the application sees it, and the events that lead from one view to the next.

use std::collections::BTreeMap;
use std::time::Instant;

use atomr_cluster::{
    ClusterEvent, DaemonSnapshot, Member, MemberStatus, MembershipState, elect_leader, is_converged,
};
use atomr_core::actor::Address as AtomrAddress;

use super::Removal;
use super::membership::{Membership, Stage};
use super::table::{Entry, Phase, Process};
use crate::wire::address::{Address, Incarnation};

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct View {
    pub(super) members: BTreeMap<Address, Listed>,
    /// Whether this node has been up.
    pub(super) has_joined: bool,
    pub(super) removal: Option<Removal>,
    /// Once the node has ended: whether a member has confirmed that it left.
    pub(super) is_confirmed: Option<bool>,
    leader: Option<AtomrAddress>,
    is_converged: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Listed {
    pub(super) member: Member,
    pub(super) process: Process,
    is_reachable: bool,
}

/// What has happened between two views.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) events: Vec<ClusterEvent>,
    /// The other processes that were removed without having left.
    pub(super) downed: Vec<(Address, Incarnation)>,
}

impl View {
    /// Catches up with `membership`. Before this node is a member, and after it has been one, the list does not change.
    pub(super) fn update(&mut self, now: Instant, membership: &Membership) -> Changes {
        let own = &membership.own.address;
        let mut changes = Changes::default();
        if membership.is_member() {
            self.update_members(now, membership, &mut changes);
            self.has_joined |= self.is_up(own);
        } else if let Some(listed) = self.members.remove(own) {
            let has_left = has_left(membership, own, &listed);
            listed.remove(has_left, &mut changes.events);
        }
        if !changes.events.is_empty() {
            let state = self.state(own);
            let to = elect_leader(&state);
            if self.leader != to {
                let from = std::mem::replace(&mut self.leader, to.clone());
                changes.events.push(ClusterEvent::LeaderChanged { from, to });
            }
            if self.is_converged != is_converged(&state) {
                self.is_converged = !self.is_converged;
                changes.events.push(ClusterEvent::Convergence(self.is_converged));
            }
        }
        match membership.stage {
            Stage::Left { .. } => self.removal = Some(Removal::Left),
            Stage::Ended { removal, is_confirmed } => {
                self.removal = Some(removal);
                self.is_confirmed = Some(is_confirmed);
                changes.events.push(ClusterEvent::ClusterShuttingDown);
            }
            _ => {}
        }
        changes
    }

    fn update_members(&mut self, now: Instant, membership: &Membership, changes: &mut Changes) {
        self.members.retain(|address, listed| {
            let entry = membership.table.get(address);
            let stays =
                entry.is_some_and(|it| it.record.process == listed.process && it.is_listed(now));
            if !stays {
                let has_left = has_left(membership, address, listed);
                if !has_left {
                    changes.downed.push((address.clone(), listed.process.incarnation));
                }
                listed.clone().remove(has_left, &mut changes.events);
            }
            stays
        });
        // The oldest first, so that a subscriber never takes a younger member for the oldest.
        let mut entries = Vec::from_iter(membership.table.all().filter(|it| it.is_listed(now)));
        entries.sort_by(|a, b| Member::age_ordering(&a.as_up, &b.as_up));
        for entry @ Entry { record, .. } in entries {
            let events = &mut changes.events;
            let listed = self.members.entry(record.address.clone()).or_insert_with(|| {
                let member = entry.as_up.copy_with_status(MemberStatus::Joining);
                events.push(ClusterEvent::MemberJoined(member.clone()));
                Listed { member, process: record.process, is_reachable: true }
            });
            listed.member.up_number = record.up_number;
            match record.phase {
                Phase::Joining => {}
                Phase::Up => listed.advance(&[MemberStatus::Up], events),
                Phase::Leaving => {
                    listed.advance(&[MemberStatus::Up, MemberStatus::Leaving], events)
                }
                _ => listed.advance(&[MemberStatus::Down], events),
            }
            let is_reachable = !membership.unreachable.contains(&record.address);
            if entry.is_active() && listed.is_reachable != is_reachable {
                listed.is_reachable = is_reachable;
                events.push(match is_reachable {
                    true => ClusterEvent::ReachableMember(listed.member.clone()),
                    false => ClusterEvent::UnreachableMember(listed.member.clone()),
                });
            }
        }
    }

    pub(super) fn is_up(&self, address: &Address) -> bool {
        self.members.get(address).is_some_and(|it| it.member.status == MemberStatus::Up)
    }

    pub(super) fn oldest(&self) -> Option<&Member> {
        self.members.values().map(|it| &it.member).min_by(|a, b| Member::age_ordering(a, b))
    }

    pub(super) fn snapshot(&self, own: &Address) -> DaemonSnapshot {
        DaemonSnapshot { state: self.state(own), leader: self.leader.clone(), ..Default::default() }
    }

    fn state(&self, own: &Address) -> MembershipState {
        let mut state = MembershipState::new();
        for Listed { member, is_reachable, .. } in self.members.values() {
            state.members.push(member.clone());
            if !is_reachable {
                state.reachability.unreachable(own.into(), member.address.clone());
            }
        }
        Member::sort_by_age(&mut state.members);
        state
    }
}

/// Whether a listed process has ended by leaving. One that was shown as down stays so.
fn has_left(membership: &Membership, address: &Address, listed: &Listed) -> bool {
    let record = membership.table.get(address).map(|entry| &entry.record);
    let has_left = match record.filter(|record| record.process == listed.process) {
        Some(record) => record.phase == Phase::Left,
        // Its successor's record has overtaken the news of its end.
        None => listed.member.status == MemberStatus::Leaving,
    };
    has_left && listed.member.status != MemberStatus::Down
}

impl Listed {
    /// Takes those of the `steps` that lie ahead. Each has its event, even if this node has heard only of the last one.
    fn advance(&mut self, steps: &[MemberStatus], events: &mut Vec<ClusterEvent>) {
        for &step in steps {
            let before = self.member.status;
            // atomr declares the statuses in the order of a member's life.
            if (before as u8) < (step as u8) {
                self.member.status = step;
                events.extend(ClusterEvent::from_status_transition(self.member.clone(), before));
            }
        }
    }

    fn remove(mut self, has_left: bool, events: &mut Vec<ClusterEvent>) {
        use MemberStatus::{Down, Exiting, Leaving, Removed};
        self.advance(
            if has_left { &[Leaving, Exiting, Removed] } else { &[Down, Removed] },
            events,
        );
    }
}
