//! Which member owns an entity. That follows from the [`Placement`] by rendezvous hashing, so there is no coordinator.
//! A singleton belongs to the oldest member that hosts it, so that no newcomer takes it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::naming;
use super::term::Term;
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
    /// Whether the key is empty. Senders cannot know how its hosts have declared the kind.
    pub(super) is_singleton: bool,
}

impl Key {
    pub(crate) fn new(name: &str, path: &str) -> Self {
        let is_singleton = naming::split(path).is_some_and(|(_, key)| key.is_empty());
        Self { kind: KindId::of(name), hash: hash(path.as_bytes()), is_singleton }
    }

    /// Stands for the key in a [`Handover`](super::Handover). Keys that share it only wait for each other.
    pub(crate) fn digest(self) -> u32 {
        self.hash as u32
    }

    /// Of the member with this hash. The one with the greatest weight owns the key.
    pub(super) fn weight(self, member_hash: u64) -> u64 {
        weight(self.hash, member_hash)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Participant {
    pub(crate) process: ProcessId,
    pub(crate) address: Address,
    /// Of the address, so that a restarted member gets its keys back.
    pub(super) hash: u64,
}

impl Participant {
    pub(crate) fn new(process: ProcessId, address: &Address) -> Self {
        Self { process, address: address.clone(), hash: hash(address.to_string().as_bytes()) }
    }
}

/// What a view of the membership says about entities, as one member sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Placement {
    /// The founder. A client may see one cluster after another.
    pub(crate) cluster: Option<ProcessId>,
    /// Counts the changes of `owners`.
    pub(crate) epoch: u64,
    /// Of the instances that start now.
    pub(crate) term: Term,
    /// Up to this one, another cluster may have had greater fencing numbers.
    pub(crate) other_term: Term,
    /// The members among which the keys of each kind are spread, the oldest first.
    pub(crate) owners: BTreeMap<KindId, Vec<Participant>>,
    pub(crate) members: Vec<Participant>,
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
    pub(crate) fn owner(&self, key: Key) -> Option<&Participant> {
        let owners = self.owners.get(&key.kind)?;
        match key.is_singleton {
            true => owners.first(),
            false => owners.iter().max_by_key(|member| key.weight(member.hash)),
        }
    }

    pub(crate) fn owns(&self, key: Key) -> bool {
        self.owner(key).is_some_and(|owner| Some(owner.process) == self.own)
    }

    /// Whether this member may own keys of this `kind` that it has not run all the time since the placement `before`.
    pub(super) fn may_have_gained(&self, kind: KindId, before: &Self) -> bool {
        let [now, then] = [self, before].map(|placement| {
            BTreeSet::from_iter(
                placement.owners.get(&kind).into_iter().flatten().map(|it| it.process),
            )
        });
        let Some(own) = self.own.filter(|own| now.contains(own)) else { return false };
        !then.contains(&own) || !then.is_subset(&now) || self.host_since != before.host_since
    }

    pub(crate) fn others(&self) -> impl Iterator<Item = &Participant> {
        self.members.iter().filter(|member| Some(member.process) != self.own)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.own.is_some_and(|own| self.leaving.contains(&own))
    }

    /// The kinds of which this member owns keys, each with the hashes of all its owners.
    pub(super) fn own_kinds(&self) -> impl Iterator<Item = (KindId, impl Iterator<Item = u64>)> {
        let is_own = |member: &Participant| Some(member.process) == self.own;
        let kinds = self.owners.iter().filter(move |(_, owners)| owners.iter().any(is_own));
        kinds.map(|(kind, owners)| (*kind, owners.iter().map(|owner| owner.hash)))
    }
}
