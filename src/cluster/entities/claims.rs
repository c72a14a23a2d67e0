//! When an owner may start an entity. That is a pure function of what the members have agreed on and said.
//!
//! When the placement changes, each member stops the entities that it no longer owns, and says in a [`Handover`] which of them still
//! run. A new owner starts an entity once no other member can be running it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::placement::{Key, KindId, Placement, ProcessId};

/// A handover lists no more entities than this, so that its size does not grow with their number.
const MAX_LISTED_ENTITIES: usize = 512;

/// The [digests](Key::digest) of entities that may be running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) listed: BTreeSet<u32>,
    /// Set if there are too many to list. The handover then says nothing about this digest and all greater ones.
    pub(crate) unlisted_from: Option<u32>,
}

impl Running {
    pub(super) fn of(mut ascending: impl Iterator<Item = u32>) -> Self {
        let listed = ascending.by_ref().take(MAX_LISTED_ENTITIES).collect();
        Self { listed, unlisted_from: ascending.next() }
    }

    fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.unlisted_from.is_none()
    }

    fn covers(&self, digest: u32) -> bool {
        self.unlisted_from.is_none_or(|first| digest < first)
    }
}

/// What one member tells a host about an epoch. The sender starts no entity by an earlier placement any more.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) epoch: u64,
    /// The receiver's entities that still run at the sender.
    pub(crate) running: Running,
    /// Whether the sender's messages of earlier epochs to the receiver are all settled. A host that leaves waits for that.
    pub(crate) is_flushed: bool,
    /// Hosts that run no entity of another member any more. A response also names others than its sender, which bridges a broken link.
    pub(crate) cleared: BTreeSet<ProcessId>,
    /// How long the sender's slowest recent hook has taken, while it hands entities over. The receiver's hooks may queue behind those.
    pub(crate) slowest_hook_secs: u64,
}

/// What a host knows about the entities that other members may still be running.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The latest from each member. One of an earlier epoch still names entities that may be running.
    handovers: BTreeMap<ProcessId, Handover>,
    /// The [`Handover::cleared`] of the present epoch.
    pub(crate) cleared: BTreeSet<ProcessId>,
    /// For each kind, the hashes of all its owners since the last epoch for which each host has sent a whole list. If this member has
    /// outweighed them all for a key, it has owned that key ever since, and need not wait for the others again.
    past_owners: BTreeMap<KindId, BTreeSet<u64>>,
}

impl Claims {
    pub(crate) fn on_placement(&mut self, before: &Placement, placement: &Placement) {
        if placement.epoch != before.epoch {
            self.cleared.clear();
        }
        let mut past_owners = std::mem::take(&mut self.past_owners);
        if placement.host_since == before.host_since {
            for (kind, owners) in placement.own_kinds() {
                if let Some(mut known) = past_owners.remove(&kind) {
                    known.extend(owners);
                    self.past_owners.insert(kind, known);
                }
            }
        }
        self.handovers.retain(|sender, handover| {
            if !placement.hosts.contains(sender) {
                handover.running = Running::default();
            }
            placement.others().any(|member| member.process == *sender)
        });
        self.check_complete(placement);
    }

    /// A handover of another epoch says nothing, because its sender may own the key in that one.
    pub(crate) fn on_handover(
        &mut self,
        placement: &Placement,
        from: ProcessId,
        mut handover: Handover,
    ) {
        if handover.epoch != placement.epoch {
            return;
        }
        // `past_owners` may rely on an earlier list, which still holds where this one says nothing.
        if let Some(first) = handover.running.unlisted_from
            && let Some(earlier) = self.handovers.get(&from)
        {
            handover.running.listed.extend(earlier.running.listed.range(first..));
        }
        self.cleared.extend(handover.cleared.intersection(&placement.hosts));
        self.handovers.insert(from, handover);
        for (sender, handover) in &mut self.handovers {
            if self.cleared.contains(sender) {
                handover.running = Running::default();
            }
        }
        self.check_complete(placement);
    }

    fn check_complete(&mut self, placement: &Placement) {
        if self.all_hosts_have_said(placement, |running| running.unlisted_from.is_none()) {
            self.past_owners =
                placement.own_kinds().map(|(kind, owners)| (kind, owners.collect())).collect();
        }
    }

    /// Whether no other host runs an entity of this member.
    pub(super) fn is_complete(&self, placement: &Placement) -> bool {
        self.all_hosts_have_said(placement, Running::is_empty)
    }

    /// Whether each other host is cleared, or has sent a handover of the present epoch whose list `is_enough`.
    fn all_hosts_have_said(
        &self,
        placement: &Placement,
        is_enough: impl Fn(&Running) -> bool,
    ) -> bool {
        let mut hosts = placement.hosts.iter().filter(|host| Some(**host) != placement.own);
        hosts.all(|host| match self.present(placement, *host) {
            _ if self.cleared.contains(host) => true,
            Some(handover) => is_enough(&handover.running),
            None => false,
        })
    }

    fn present(&self, placement: &Placement, from: ProcessId) -> Option<&Handover> {
        self.handovers.get(&from).filter(|handover| handover.epoch == placement.epoch)
    }

    /// Whether this member owns `key`, and no other one can be running it.
    pub(crate) fn may_start(&self, placement: &Placement, key: Key) -> bool {
        let Some(owner) = placement.owner(key) else { return false };
        let digest = key.digest();
        let is_listed = self.handovers.values().any(|it| it.running.listed.contains(&digest));
        if Some(owner.process) != placement.own || is_listed {
            return false;
        }
        let is_outweighed = |past: &u64| key.weight(*past) <= key.weight(owner.hash);
        // Weights say nothing about where a singleton has run.
        let has_kept = !key.is_singleton
            && self.past_owners.get(&key.kind).is_some_and(|past| past.iter().all(is_outweighed));
        has_kept || self.all_hosts_have_said(placement, |running| running.covers(digest))
    }

    /// Whether this member waits for a further handover from `member`.
    pub(crate) fn awaits(&self, placement: &Placement, member: ProcessId) -> bool {
        let Some(handover) = self.present(placement, member) else {
            return placement.is_leaving()
                || (placement.host_since.is_some()
                    && placement.hosts.contains(&member)
                    && !self.cleared.contains(&member));
        };
        !handover.running.is_empty() || (placement.is_leaving() && !handover.is_flushed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::entities::placement::Participant;
    use crate::wire::address::Address;

    const KEYS: u32 = 4000;

    /// As member 0 sees it.
    fn placement(epoch: u64, owners: &[u64]) -> Placement {
        let member = |n: &u64| {
            Participant::new(ProcessId(*n), &Address::new("sys", format!("h{n}"), 1).unwrap())
        };
        let members = Vec::from_iter(owners.iter().map(member));
        Placement {
            epoch,
            owners: [(KindId::of("cart"), members.clone())].into(),
            hosts: members.iter().map(|member| member.process).collect(),
            members,
            leaving: BTreeSet::new(),
            own: Some(ProcessId(0)),
            host_since: Some(1),
            ..Placement::default()
        }
    }

    fn keys() -> impl Iterator<Item = Key> {
        (0..KEYS).map(|n| Key::new("cart", &format!("/entity/cart/{n}")))
    }

    fn handover(epoch: u64, running: &[Key]) -> Handover {
        Handover {
            epoch,
            running: Running::of(
                BTreeSet::from_iter(running.iter().map(|key| key.digest())).into_iter(),
            ),
            is_flushed: true,
            cleared: BTreeSet::new(),
            slowest_hook_secs: 0,
        }
    }

    #[test]
    fn keys_are_spread_evenly_and_only_a_newcomers_share_moves() {
        for first in 0..50 {
            let members = Vec::from_iter(first..first + 5);
            let four = placement(1, &members[..4]);
            let five = placement(2, &members);
            let mut counts = BTreeMap::<_, u32>::new();
            for key in keys() {
                let before = four.owner(key).unwrap().process;
                let after = five.owner(key).unwrap().process;
                assert!(after == before || after == ProcessId(members[4]));
                *counts.entry(after).or_default() += 1;
            }
            assert!(counts.values().all(|count| *count <= KEYS * 26 / 100), "{counts:?}");
        }
    }

    #[test]
    fn only_keys_that_have_moved_wait_for_the_other_hosts() {
        let before = placement(1, &[0, 1, 2]);
        let after = placement(2, &[0, 1]);
        let mut claims = Claims::default();
        claims.on_placement(&Placement::default(), &before);
        claims.on_handover(&before, ProcessId(1), handover(1, &[]));
        assert!(!keys().any(|key| claims.may_start(&before, key)));
        claims.on_handover(&before, ProcessId(2), handover(1, &[]));
        claims.on_placement(&before, &after);
        claims.on_handover(&after, ProcessId(1), handover(3, &[]));
        assert!(keys().all(|key| claims.may_start(&after, key) == before.owns(key)));

        let busy = keys().find(|key| after.owns(*key) && !before.owns(*key)).unwrap();
        claims.on_handover(&after, ProcessId(1), handover(2, &[busy]));
        for key in keys().filter(|key| after.owns(*key)) {
            assert_eq!(claims.may_start(&after, key), key.digest() != busy.digest());
        }
    }

    #[test]
    fn a_partial_list_frees_only_the_keys_that_it_covers_and_those_that_have_not_moved() {
        let first = placement(1, &[0, 1, 2]);
        let second = placement(2, &[0, 1]);
        let third = placement(3, &[0]);
        let third =
            Placement { hosts: second.hosts.clone(), members: second.members.clone(), ..third };
        let mut claims = Claims::default();
        claims.on_placement(&Placement::default(), &first);
        claims.on_handover(&first, ProcessId(1), handover(1, &[]));
        claims.on_handover(&first, ProcessId(2), handover(1, &[]));
        claims.on_placement(&first, &second);
        let slow = keys().filter(|key| second.owns(*key) && !first.owns(*key));
        let slow = slow.max_by_key(|key| key.digest()).unwrap();
        claims.on_handover(&second, ProcessId(1), handover(2, &[slow]));
        claims.on_placement(&second, &third);

        let mut moving = Vec::from_iter(keys().filter(|key| !second.owns(*key)));
        moving.sort_by_key(|key| key.digest());
        let (stopped, running) = moving.split_at(100);
        let partial = handover(3, &[running, &[slow]].concat());
        assert_eq!(partial.running.listed.len(), MAX_LISTED_ENTITIES);
        claims.on_handover(&third, ProcessId(1), partial);
        assert!(stopped.iter().all(|key| claims.may_start(&third, *key)));
        assert!(!running.iter().any(|key| claims.may_start(&third, *key)));
        for key in keys().filter(|key| second.owns(*key)) {
            assert_eq!(claims.may_start(&third, key), key.digest() != slow.digest());
        }
    }

    #[test]
    fn a_host_that_has_had_a_break_waits_for_all_its_keys() {
        let before = placement(1, &[0, 1]);
        let after = Placement { host_since: Some(9), ..placement(3, &[0, 1]) };
        let mut claims = Claims::default();
        claims.on_placement(&Placement::default(), &before);
        claims.on_handover(&before, ProcessId(1), handover(1, &[]));
        claims.on_placement(&before, &after);
        assert!(!keys().any(|key| claims.may_start(&after, key)));
    }
}
