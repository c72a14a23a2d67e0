//! Which member owns an entity, and when it may start it. Both are pure functions of what the members have agreed on and said.
//!
//! The owner of a key follows from the [`Placement`] by rendezvous hashing, so there is no coordinator. When the placement changes,
//! each member stops the entities that it no longer owns, and says in a [`Handover`] which of them still run. A new owner starts an
//! entity once no other member can be running it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::typed::group::rendezvous::{hash, weight};
use crate::wire::address::Address;

/// The hash of the name of a kind of entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct KindId(pub(crate) u64);

impl KindId {
    pub(crate) fn of(name: &str) -> Self {
        Self(hash(name.as_bytes()))
    }
}

/// A random number that tells a process from all others, whatever their clocks say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ProcessId(pub(crate) u64);

/// What decides an entity's owner.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Key {
    pub(crate) kind: KindId,
    /// Of the entity's path.
    hash: u64,
}

impl Key {
    pub(crate) fn new(name: &str, path: &str) -> Self {
        Self { kind: KindId::of(name), hash: hash(path.as_bytes()) }
    }

    /// Stands for the key in a [`Handover`]. Keys that share it only wait for each other.
    pub(crate) fn digest(self) -> u32 {
        self.hash as u32
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) process: ProcessId,
    pub(crate) address: Address,
    /// Of the address, so that a restarted member gets its keys back.
    hash: u64,
}

impl Member {
    pub(crate) fn new(process: ProcessId, address: &Address) -> Self {
        Self { process, address: address.clone(), hash: hash(address.to_string().as_bytes()) }
    }
}

/// What a view of the membership says about entities, as one member sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Placement {
    /// Counts the changes of `owners`.
    pub(crate) epoch: u64,
    /// The members among which the keys of each kind are spread.
    pub(crate) owners: BTreeMap<KindId, Vec<Member>>,
    pub(crate) members: Vec<Member>,
    /// The members that may be running entities. All others have none, or their leases for entities have expired.
    pub(crate) hosts: BTreeSet<ProcessId>,
    /// The hosts that are leaving.
    pub(crate) leaving: BTreeSet<ProcessId>,
    /// This member. `None` while the node is none.
    pub(crate) own: Option<ProcessId>,
    /// The view since which this member has been a host without a break.
    pub(crate) host_since: Option<u64>,
}

impl Placement {
    pub(crate) fn owner(&self, key: Key) -> Option<&Member> {
        self.owners.get(&key.kind)?.iter().max_by_key(|member| weight(key.hash, member.hash))
    }

    pub(crate) fn owns(&self, key: Key) -> bool {
        self.owner(key).is_some_and(|owner| Some(owner.process) == self.own)
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| Some(member.process) != self.own)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.own.is_some_and(|own| self.leaving.contains(&own))
    }

    /// The kinds of which this member owns keys, each with the hashes of all its owners.
    fn own_kinds(&self) -> impl Iterator<Item = (KindId, impl Iterator<Item = u64>)> {
        let is_own = |member: &Member| Some(member.process) == self.own;
        let kinds = self.owners.iter().filter(move |(_, owners)| owners.iter().any(is_own));
        kinds.map(|(kind, owners)| (*kind, owners.iter().map(|owner| owner.hash)))
    }
}

/// What one member tells a host about an epoch. The sender starts no entity by an earlier placement any more.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) epoch: u64,
    /// The [digests](Key::digest) of the receiver's entities that still run at the sender.
    pub(crate) running: BTreeSet<u32>,
    /// Whether the sender's messages of earlier epochs to the receiver are all settled. A host that leaves waits for that.
    pub(crate) is_flushed: bool,
    /// Hosts that run no entity of another member any more. A response also names others than its sender, which bridges a broken link.
    pub(crate) cleared: BTreeSet<ProcessId>,
}

/// What a host knows about the entities that other members may still be running.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The latest from each member. One of an earlier epoch still names entities that may be running.
    handovers: BTreeMap<ProcessId, Handover>,
    /// The [`Handover::cleared`] of the present epoch.
    pub(crate) cleared: BTreeSet<ProcessId>,
    /// For each kind, the hashes of all its owners since the last epoch for which each host has sent a handover. If this member has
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
                handover.running.clear();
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
        handover: Handover,
    ) {
        if handover.epoch == placement.epoch {
            self.cleared.extend(handover.cleared.intersection(&placement.hosts));
            self.handovers.insert(from, handover);
            for (sender, handover) in &mut self.handovers {
                if self.cleared.contains(sender) {
                    handover.running.clear();
                }
            }
            self.check_complete(placement);
        }
    }

    fn check_complete(&mut self, placement: &Placement) {
        let mut hosts = placement.hosts.iter().filter(|host| Some(**host) != placement.own);
        if hosts.all(|host| self.cleared.contains(host) || self.present(placement, *host).is_some())
        {
            self.past_owners =
                placement.own_kinds().map(|(kind, owners)| (kind, owners.collect())).collect();
        }
    }

    fn present(&self, placement: &Placement, from: ProcessId) -> Option<&Handover> {
        self.handovers.get(&from).filter(|handover| handover.epoch == placement.epoch)
    }

    /// Whether this member owns `key`, and no other one can be running it.
    pub(crate) fn may_start(&self, placement: &Placement, key: Key) -> bool {
        let (Some(owner), Some(past_owners)) =
            (placement.owner(key), self.past_owners.get(&key.kind))
        else {
            return false;
        };
        let own_weight = weight(key.hash, owner.hash);
        Some(owner.process) == placement.own
            && past_owners.iter().all(|past| weight(key.hash, *past) <= own_weight)
            && self.handovers.values().all(|handover| !handover.running.contains(&key.digest()))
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

    /// As member 0 sees it.
    fn placement(epoch: u64, owners: &[u64]) -> Placement {
        let member =
            |n: &u64| Member::new(ProcessId(*n), &Address::new("sys", format!("h{n}"), 1).unwrap());
        let members = Vec::from_iter(owners.iter().map(member));
        Placement {
            epoch,
            owners: [(KindId::of("cart"), members.clone())].into(),
            hosts: members.iter().map(|member| member.process).collect(),
            members,
            leaving: BTreeSet::new(),
            own: Some(ProcessId(0)),
            host_since: Some(1),
        }
    }

    fn keys() -> impl Iterator<Item = Key> {
        (0..1000).map(|n| Key::new("cart", &format!("/entity/cart/{n}")))
    }

    fn handover(epoch: u64, running: &[Key]) -> Handover {
        Handover {
            epoch,
            running: running.iter().map(|key| key.digest()).collect(),
            is_flushed: true,
            cleared: BTreeSet::new(),
        }
    }

    #[test]
    fn keys_are_spread_evenly_and_only_a_newcomers_share_moves() {
        for first in 0..50 {
            let members = Vec::from_iter(first..first + 5);
            let (four, five) = (placement(1, &members[..4]), placement(2, &members));
            let mut counts = BTreeMap::<_, u32>::new();
            for key in keys() {
                let (before, after) =
                    (four.owner(key).unwrap().process, five.owner(key).unwrap().process);
                assert!(after == before || after == ProcessId(members[4]));
                *counts.entry(after).or_default() += 1;
            }
            assert!(counts.values().all(|count| *count <= 260), "{counts:?}");
        }
    }

    #[test]
    fn only_keys_that_have_moved_wait_for_the_other_hosts() {
        let (before, after) = (placement(1, &[0, 1, 2]), placement(2, &[0, 1]));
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
            assert_eq!(claims.may_start(&after, key), key.hash != busy.hash);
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
