//! [`View`]: a numbered list of the members, on which they have agreed.

use std::collections::BTreeSet;
use std::time::Duration;

use atomr_cluster::{Member as AtomrMember, MemberStatus};
use serde::{Deserialize, Serialize};

use super::ProcessId;
use super::lease::Lease;
use crate::cluster::entities::placement::KindId;
use crate::cluster::entities::term::Term;
use crate::wire::address::{Address, Incarnation};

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

/// What a member says about its entities. It only grows, so the order in which offers arrive does not matter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) kinds: BTreeSet<KindId>,
    /// If so, it owns only the kinds that no other member hosts.
    pub(super) is_leaving: bool,
    /// The greatest term of another cluster that it has heard of.
    pub(super) other_term: Term,
    /// Counts its requests for a view that only has a later term.
    pub(super) renewals: u64,
}

impl Offer {
    pub(super) fn with(&self, other: &Self) -> Self {
        Self {
            kinds: &self.kinds | &other.kinds,
            is_leaving: self.is_leaving || other.is_leaving,
            other_term: self.other_term.max(other.other_term),
            renewals: self.renewals.max(other.renewals),
        }
    }
}

/// A member's entry in a view.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) record: Record,
    /// Counts the cluster's joins from 1.
    pub(crate) up_number: i32,
    /// Whether it has lost its vote, because it has missed heartbeats. So the dead never outvote the living.
    pub(super) is_suspect: bool,
    /// For how long it had certainly not renewed its lease when the view was chosen.
    pub(super) silence: Duration,
    pub(super) offer: Offer,
    /// The view since which it has hosted entities without a break.
    pub(super) host_since: Option<u64>,
}

impl Member {
    pub(crate) fn to_atomr(&self, status: MemberStatus) -> AtomrMember {
        let Record { address, roles, .. } = &self.record;
        AtomrMember {
            address: address.into(),
            up_number: self.up_number,
            status,
            roles: roles.clone(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) cluster: ProcessId,
    pub(super) number: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct View {
    /// The founder.
    pub(super) cluster: ProcessId,
    pub(crate) number: u64,
    /// The oldest first.
    pub(super) members: Vec<Member>,
    /// The greatest `up_number` so far.
    pub(super) joins: i32,
    /// The members of the previous view that have left, and were not downed.
    pub(crate) left: Vec<ProcessId>,
    /// Counts the views in which the owners of entities have changed.
    pub(super) epoch: u64,
    /// Greater than that of the previous view, and than `other_term`.
    pub(super) term: Term,
    /// The greatest that any member has offered so far.
    pub(super) other_term: Term,
}

impl View {
    /// View 0 of a new cluster.
    pub(super) fn founded_by(
        founder: ProcessId,
        members: impl IntoIterator<Item = Record>,
    ) -> Self {
        let mut view = Self {
            cluster: founder,
            number: 0,
            members: Vec::new(),
            joins: 0,
            left: Vec::new(),
            epoch: 0,
            term: Term::default(),
            other_term: Term::default(),
        };
        for record in members {
            view.admit(record);
        }
        view
    }

    pub(super) fn admit(&mut self, record: Record) {
        self.joins = self.joins.saturating_add(1);
        let up_number = self.joins;
        self.members.push(Member {
            record,
            up_number,
            is_suspect: false,
            silence: Duration::ZERO,
            offer: Offer::default(),
            host_since: None,
        });
    }

    pub(super) fn position(&self) -> Position {
        Position { cluster: self.cluster, number: self.number }
    }

    pub(super) fn member(&self, id: ProcessId) -> Option<&Member> {
        self.members.iter().find(|member| member.record.id == id)
    }

    /// The voters, in the order in which they win a tie. A suspect is probably dead, and must not win one.
    pub(super) fn ranked_voters(&self) -> Vec<&Member> {
        let mut voters = Vec::from_iter(self.voters());
        voters.sort_by_key(|member| member.is_suspect);
        voters
    }

    /// The members that choose the next view and renew leases, the oldest first.
    pub(super) fn voters(&self) -> impl Iterator<Item = &Member> {
        let mut voting_suspects = match self.members.iter().filter(|it| !it.is_suspect).count() {
            0 => usize::MAX,
            // Two voters would not survive the older one. With a third that comes back, they do.
            2 => 1,
            _ => 0,
        };
        self.members.iter().filter(move |member| {
            if member.is_suspect && voting_suspects > 0 {
                voting_suspects -= 1;
                return true;
            }
            !member.is_suspect
        })
    }
}
