//! [`Listing`]: the membership as the application sees it, and the events that lead from one listing to the next.

use std::collections::{BTreeMap, BTreeSet};

use atomr_cluster::{
    ClusterEvent, DaemonSnapshot, Member, MemberStatus, MembershipState, elect_leader, is_converged,
};
use atomr_core::actor::Address as AtomrAddress;

use super::Removal;
use super::protocol::{Membership, Obstacle, Phase, Record, Stage, Time};
use crate::wire::address::Address;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Listing {
    pub(super) members: BTreeMap<Address, Listed>,
    /// Whether this node has been up.
    pub(super) has_joined: bool,
    /// Why it has not, while it tries.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) removal: Option<Removal>,
    /// Once the node has ended: whether a member has confirmed that it left.
    pub(super) is_confirmed: Option<bool>,
    leader: Option<AtomrAddress>,
    is_converged: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Listed {
    pub(super) member: Member,
    pub(super) record: Record,
    pub(super) is_reachable: bool,
}

/// What has happened between two listings.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) events: Vec<ClusterEvent>,
    /// The other processes that were removed without having left.
    pub(super) downed: Vec<Record>,
}

impl Listing {
    /// Whether the membership has ended.
    pub(super) fn is_final(&self) -> bool {
        self.is_confirmed.is_some()
    }

    /// Catches up with `membership`. Before this node is a member, and after it has been one, the list does not change.
    pub(super) fn update(&mut self, now: Time, membership: &Membership) -> Changes {
        let own = &membership.own.address;
        let mut changes = Changes::default();
        let is_member = matches!(membership.stage, Stage::Member | Stage::Leaving { .. });
        if is_member && membership.lease_end.is_some() {
            self.update_members(now, membership, &mut changes);
            self.has_joined = true;
        } else if let Some(listed) = self.members.remove(own) {
            let has_left = matches!(
                membership.stage,
                Stage::Left { .. }
                    | Stage::Removed { .. }
                    | Stage::Ended { removal: Removal::Left | Removal::ShutDown, .. }
            );
            listed.remove(has_left, &mut changes.events);
        }
        let is_joining = !self.has_joined && !membership.has_ended();
        self.obstacle = is_joining.then(|| membership.obstacle(now).clone());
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
            Stage::Left { .. } | Stage::Removed { .. } => self.removal = Some(Removal::Left),
            Stage::Ended { removal, is_confirmed } => {
                self.removal = Some(removal);
                self.is_confirmed = Some(is_confirmed);
                changes.events.push(ClusterEvent::ClusterShuttingDown);
            }
            _ => {}
        }
        changes
    }

    fn update_members(&mut self, now: Time, membership: &Membership, changes: &mut Changes) {
        let Some(view) = &membership.view else { return };
        let in_view = BTreeSet::from_iter(membership.members().iter().map(|entry| entry.record.id));
        for (_, listed) in self.members.extract_if(.., |_, it| !in_view.contains(&it.record.id)) {
            // This node may have missed the view that has removed it. One that was shown as down stays so.
            let has_left = match listed.member.status {
                MemberStatus::Up => view.left.contains(&listed.record.id),
                status => status == MemberStatus::Leaving,
            };
            if !has_left {
                changes.downed.push(listed.record.clone());
            }
            listed.remove(has_left, &mut changes.events);
        }
        // The oldest first, so that a subscriber never takes a younger member for the oldest.
        for entry in membership.members() {
            let events = &mut changes.events;
            let listed = self.members.entry(entry.record.address.clone()).or_insert_with(|| {
                let member = entry.to_atomr(MemberStatus::Joining);
                events.push(ClusterEvent::MemberJoined(member.clone()));
                Listed { member, record: entry.record.clone(), is_reachable: true }
            });
            let (phase, is_reachable) = membership.health(now, entry.record.id);
            match phase {
                Phase::Up => listed.advance(&[MemberStatus::Up], events),
                Phase::Leaving => {
                    listed.advance(&[MemberStatus::Up, MemberStatus::Leaving], events)
                }
                Phase::Down => listed.advance(&[MemberStatus::Down], events),
            }
            if phase != Phase::Down && listed.is_reachable != is_reachable {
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

    pub(super) fn up(&self) -> Vec<Address> {
        self.members.keys().filter(|address| self.is_up(address)).cloned().collect()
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
