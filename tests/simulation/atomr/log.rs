//! [`Log`]: the events that one process has published, and the list of members that follows from them.

use std::collections::BTreeMap;

use atomr_cluster::{ClusterEvent, DaemonSnapshot, Member, MemberStatus};
use atomr_core::actor::Address;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Log {
    pub(super) events: Vec<(Instant, ClusterEvent)>,
    /// Each member by its address, and whether it is reachable.
    members: BTreeMap<String, (Member, bool)>,
    leader: Option<Address>,
    /// The first event that does not follow from those before it.
    pub(super) misfit: Option<String>,
}

impl Log {
    pub(super) fn record(&mut self, event: &ClusterEvent) {
        if !self.apply(event) {
            self.misfit.get_or_insert_with(|| format!("{event:?} does not fit {:?}", self.members));
        }
        self.events.push((Instant::now(), event.clone()));
    }

    fn apply(&mut self, event: &ClusterEvent) -> bool {
        use ClusterEvent as E;
        use MemberStatus::{Down, Exiting, Joining, Leaving, Up};
        match event {
            E::MemberJoined(member) => {
                self.members.insert(member.address.to_string(), (member.clone(), true)).is_none()
            }
            E::MemberUp(member) => self.advance(member, &[Joining]),
            E::MemberLeft(member) => self.advance(member, &[Joining, Up]),
            E::MemberExited(member) => self.advance(member, &[Leaving]),
            E::MemberDowned(member) => self.advance(member, &[Joining, Up, Leaving]),
            E::MemberRemoved(member, before) => {
                let known = self.members.remove(&member.address.to_string());
                [Exiting, Down].contains(before) && known.is_some_and(|it| it.0.status == *before)
            }
            E::UnreachableMember(member) => self.set_reachable(member, false),
            E::ReachableMember(member) => self.set_reachable(member, true),
            E::LeaderChanged { from, to } => {
                from != to && std::mem::replace(&mut self.leader, to.clone()) == *from
            }
            _ => true,
        }
    }

    fn advance(&mut self, member: &Member, from: &[MemberStatus]) -> bool {
        let Some((known, _)) = self.members.get_mut(&member.address.to_string()) else {
            return false;
        };
        let before = std::mem::replace(known, member.clone());
        // The number is final once the member is up.
        let has_number =
            before.up_number == member.up_number || before.status == MemberStatus::Joining;
        from.contains(&before.status) && before.roles == member.roles && has_number
    }

    fn set_reachable(&mut self, member: &Member, is_reachable: bool) -> bool {
        let known = self.members.get_mut(&member.address.to_string());
        known.is_some_and(|known| std::mem::replace(&mut known.1, is_reachable) != is_reachable)
    }

    pub(super) fn matches(&self, snapshot: &DaemonSnapshot) -> bool {
        let state = &snapshot.state;
        let agrees = |member: &Member| {
            let is_reachable = state.reachability.is_reachable(&member.address);
            let known = self.members.get(&member.address.to_string());
            known.is_some_and(|known| known.0 == *member && known.1 == is_reachable)
        };
        self.leader == snapshot.leader
            && self.members.len() == state.members.len()
            && state.members.iter().all(agrees)
    }
}

/// The name of a member's event, and that member.
pub(super) fn about(event: &ClusterEvent) -> Option<(&'static str, &Member)> {
    use ClusterEvent as E;
    Some(match event {
        E::MemberJoined(member) => ("joined", member),
        E::MemberUp(member) => ("up", member),
        E::MemberLeft(member) => ("left", member),
        E::MemberExited(member) => ("exited", member),
        E::MemberDowned(member) => ("downed", member),
        E::MemberRemoved(member, _) => ("removed", member),
        E::UnreachableMember(member) => ("unreachable", member),
        E::ReachableMember(member) => ("reachable", member),
        _ => return None,
    })
}
