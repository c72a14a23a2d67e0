//! [`Memory`]: what a process that was cut off leaves for the next one at its address.
//!
//! Founding takes a majority of the seeds, and staying a majority of the voters. The two may be on different sides of a partition. So a
//! joiner with a memory counts towards founding only once its former cluster has ended.
//!
//! A cluster has ended if the voters that may still run are no winning set. A voter has ended if a joiner has its address. But it may
//! first have helped to choose a view with other voters. So a joiner counts only those that remember no later vote than it does itself.
//! The one with the latest vote can count them all, and the others take its word.

use atomr_cluster::{Member as AtomrMember, MemberStatus};
use serde::{Deserialize, Serialize};

use super::acceptor::Ballot;
use super::founding::Census;
use super::message::Past;
use super::obstacle::Obstacle;
use super::quorum::Verdict;
use super::view::{Position, View};
use super::{Membership, Time};
use crate::cluster::entities::term::Term;
use crate::wire::address::Address;

/// Stored data. The names of its fields are in the file, and so are those of the types in it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Memory {
    /// Of the process's last view.
    position: Position,
    term: Term,
    voters: Vec<Voter>,
    /// The next view that it had accepted, which may have been chosen.
    accepted: Option<Accepted>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Accepted {
    ballot: Ballot,
    voters: Vec<Voter>,
}

/// What a strategy needs to know about a voter, besides its rank.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Voter {
    address: Address,
    roles: Vec<String>,
}

fn voters_of(view: &View) -> Vec<Voter> {
    let records = view.ranked_voters().into_iter().map(|member| &member.record);
    records.map(|it| Voter { address: it.address.clone(), roles: it.roles.clone() }).collect()
}

impl Memory {
    /// The voters of each view that the cluster may have.
    fn electorates(&self) -> impl Iterator<Item = &[Voter]> {
        // View 0 goes on only with the vote of each of its members.
        let present = (self.position.number > 0).then_some(&self.voters);
        present.into_iter().chain(self.accepted.as_ref().map(|it| &it.voters)).map(Vec::as_slice)
    }

    fn ballot(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|it| it.ballot)
    }

    /// Whether a joiner with this `past` may know of a view that this memory lacks.
    fn is_behind(&self, past: Past) -> bool {
        match past {
            Past::CutOff { position, accepted } if position.cluster == self.position.cluster => {
                (position.number, accepted) > (self.position.number, self.ballot())
            }
            Past::Nothing | Past::CutOff { .. } | Past::Ended { .. } => false,
            Past::Unknown => true,
        }
    }
}

/// What a process has found of its predecessor's memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) enum Inheritance {
    #[default]
    Nothing,
    Memory(Memory),
    /// Says which file cannot be read, and why.
    Damaged(String),
}

impl Past {
    pub(super) fn counts_for_founding(self) -> bool {
        matches!(self, Self::Nothing | Self::Ended { .. })
    }
}

impl Membership {
    /// Call this before a member ends whose cluster may go on without it.
    pub(super) fn remember_cluster(&mut self) {
        let Some(view) = self.view.as_deref() else { return };
        let proposal = self.acceptor.accepted.as_ref();
        self.legacy = Some(Memory {
            position: view.position(),
            term: proposal.map_or(view.term, |it| it.view.term),
            voters: voters_of(view),
            accepted: proposal
                .map(|it| Accepted { ballot: it.ballot, voters: voters_of(&it.view) }),
        });
    }

    /// The term of the remembered cluster, unless that is the one of `view`.
    pub(super) fn remembered_rival_term(&self, view: &View) -> Option<Term> {
        let Inheritance::Memory(memory) = &self.inheritance else { return None };
        (memory.position.cluster != view.cluster).then_some(memory.term.if_plausible())
    }

    /// The other voters that this process remembers.
    pub(crate) fn former_voters(&self) -> Vec<Address> {
        let Inheritance::Memory(memory) = &self.inheritance else { return Vec::new() };
        let addresses = memory.electorates().flatten().map(|voter| &voter.address);
        addresses.filter(|address| **address != self.own.address).cloned().collect()
    }

    pub(super) fn past(&self) -> Past {
        match &self.inheritance {
            Inheritance::Nothing => Past::Nothing,
            Inheritance::Memory(memory) if self.search.has_former_cluster_ended => {
                Past::Ended { cluster: memory.position.cluster }
            }
            Inheritance::Memory(memory) => {
                Past::CutOff { position: memory.position, accepted: memory.ballot() }
            }
            Inheritance::Damaged(_) => Past::Unknown,
        }
    }

    /// Fails while the former cluster of this joiner may run.
    pub(super) fn check_former_cluster(&self, now: Time, census: &Census) -> Result<(), Obstacle> {
        let memory = match &self.inheritance {
            Inheritance::Memory(memory) if !self.search.has_former_cluster_ended => memory,
            Inheritance::Nothing | Inheritance::Memory(_) => return Ok(()),
            Inheritance::Damaged(why) => return Err(Obstacle::DamagedMemory(why.clone())),
        };
        let ended = Past::Ended { cluster: memory.position.cluster };
        if self.search.joiners(now).any(|joiner| joiner.past == ended) {
            return Ok(());
        }
        let may_run = |voter: &Voter| {
            let successor = self.search.joiner_at(now, &voter.address);
            voter.address != self.own.address
                && successor.is_none_or(|it| memory.is_behind(it.past))
        };
        for voters in memory.electorates() {
            let missed = Vec::from_iter(voters.iter().filter(|voter| may_run(voter)));
            // A vacant voter cannot say what it remembers. So it counts only if no voter is silent.
            let are_vacant = missed.iter().all(|it| census.vacant_voters.contains(&it.address));
            if !are_vacant && self.may_win(voters, may_run) {
                let addresses = missed.into_iter().map(|voter| voter.address.clone());
                return Err(Obstacle::FormerCluster(addresses.collect()));
            }
        }
        Ok(())
    }

    fn may_win(&self, voters: &[Voter], in_set: impl Fn(&Voter) -> bool) -> bool {
        let mut set = Vec::new();
        let mut rest = Vec::new();
        for (voter, up_number) in voters.iter().zip(1..) {
            let member = AtomrMember {
                address: (&voter.address).into(),
                up_number,
                status: MemberStatus::Up,
                roles: voter.roles.clone(),
            };
            if in_set(voter) { set.push(member) } else { rest.push(member) }
        }
        self.voters.decide(&Vec::from_iter(&set), &Vec::from_iter(&rest)) != Verdict::Loses
    }
}
