//! [`View`]: a numbered list of the members, on which they have agreed.

use std::time::Duration;

use atomr_cluster::{Member, MemberStatus};
use serde::{Deserialize, Serialize};

use super::lease::Lease;
use super::message::Position;
use crate::wire::address::{Address, Incarnation};

/// A random number that tells a process from all others, whatever their clocks say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ProcessId(pub(crate) u64);

/// What a process says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: ProcessId,
    pub(crate) address: Address,
    /// By this the transport knows it.
    pub(crate) incarnation: Incarnation,
    pub(crate) roles: Vec<String>,
    pub(crate) lease: Lease,
}

/// A member's entry in a view.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Seat {
    pub(crate) record: Record,
    /// Counts the cluster's joins from 1.
    pub(crate) up_number: i32,
    /// Whether it has lost its vote, because it has missed heartbeats. So the dead never outvote the living.
    pub(super) is_suspect: bool,
    /// For how long it had certainly not renewed its lease when the view was chosen.
    pub(super) silence: Duration,
}

impl Seat {
    pub(crate) fn member(&self, status: MemberStatus) -> Member {
        let Record { address, roles, .. } = &self.record;
        Member { address: address.into(), up_number: self.up_number, status, roles: roles.clone() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct View {
    /// The founder.
    pub(super) cluster: ProcessId,
    pub(super) number: u64,
    /// The oldest first.
    pub(super) seats: Vec<Seat>,
    /// The greatest `up_number` so far.
    pub(super) joins: i32,
    /// The members of the previous view that have left, and were not downed.
    pub(crate) left: Vec<ProcessId>,
}

impl View {
    /// View 0 of a new cluster.
    pub(super) fn founded_by(
        founder: ProcessId,
        members: impl IntoIterator<Item = Record>,
    ) -> Self {
        let mut view =
            Self { cluster: founder, number: 0, seats: Vec::new(), joins: 0, left: Vec::new() };
        members.into_iter().for_each(|record| view.admit(record));
        view
    }

    pub(super) fn admit(&mut self, record: Record) {
        self.joins = self.joins.saturating_add(1);
        let up_number = self.joins;
        self.seats.push(Seat { record, up_number, is_suspect: false, silence: Duration::ZERO });
    }

    pub(super) fn position(&self) -> Position {
        Position { cluster: self.cluster, number: self.number }
    }

    pub(super) fn seat(&self, id: ProcessId) -> Option<&Seat> {
        self.seats.iter().find(|seat| seat.record.id == id)
    }

    /// The members that choose the next view and renew leases, the oldest first.
    pub(super) fn voters(&self) -> impl Iterator<Item = &Seat> {
        let mut suspects = match self.seats.iter().filter(|seat| !seat.is_suspect).count() {
            0 => usize::MAX,
            // Two voters would not survive the older one. With a third that comes back, they do.
            2 => 1,
            _ => 0,
        };
        self.seats.iter().filter(move |seat| {
            !seat.is_suspect || suspects.checked_sub(1).inspect(|left| suspects = *left).is_some()
        })
    }
}
