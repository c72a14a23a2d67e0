//! [`Directory`]: what a member tells its clients about each view. docs/wire.md specifies it.

use serde::{Deserialize, Serialize};

use crate::cluster::entities::placement::{KindId, Participant, Placement, ProcessId};
use crate::cluster::entities::term::Term;
use crate::typed::Feed;
use crate::wire::address::{Address, Incarnation};

/// It is finite, so that it goes on while either node shuts down and entities still move.
pub(super) const DIRECTORY: Feed<Request, Directory> = Feed::new("cluster-quic/directory").finite();

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    /// A member that is leaving, and need not wait for this client.
    pub(super) released: Option<ProcessId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Directory {
    pub(super) cluster: Option<ProcessId>,
    pub(super) term: Term,
    epoch: u64,
    /// The oldest first.
    pub(super) members: Vec<Entry>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) id: ProcessId,
    pub(super) address: Address,
    pub(super) incarnation: Incarnation,
    is_host: bool,
    pub(super) is_leaving: bool,
    /// The kinds of which it owns keys.
    owns: Vec<KindId>,
}

impl Directory {
    /// `incarnations` are those of the placement's members, in their order.
    pub(super) fn of(
        placement: &Placement,
        incarnations: impl Iterator<Item = Incarnation>,
    ) -> Self {
        let entry = |(member, incarnation): (&Participant, _)| {
            let id = member.process;
            let owned = placement
                .owners
                .iter()
                .filter(|(_, owners)| owners.iter().any(|it| it.process == id));
            Entry {
                id,
                address: member.address.clone(),
                incarnation,
                is_host: placement.hosts.contains(&id),
                is_leaving: placement.leaving.contains(&id),
                owns: owned.map(|(kind, _)| *kind).collect(),
            }
        };
        let members = placement.members.iter().zip(incarnations).map(entry).collect();
        Self { cluster: placement.cluster, term: placement.term, epoch: placement.epoch, members }
    }

    pub(super) fn placement(&self) -> Placement {
        let mut placement =
            Placement { cluster: self.cluster, epoch: self.epoch, ..Placement::default() };
        for entry in &self.members {
            let member = Participant::new(entry.id, &entry.address);
            for kind in &entry.owns {
                placement.owners.entry(*kind).or_default().push(member.clone());
            }
            placement.hosts.extend(entry.is_host.then_some(entry.id));
            placement.leaving.extend(entry.is_leaving.then_some(entry.id));
            placement.members.push(member);
        }
        placement
    }
}
