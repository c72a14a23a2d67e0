//! [`Memory`]: what a process that was cut off leaves for the next one at its address.
//!
//! Founding takes a majority of the seeds, and staying a majority of the voters. The two may be on different sides of a partition. So a
//! joiner with a memory counts towards founding only once its former cluster has ended.
//!
//! A cluster has ended if the voters that may still run are no winning set. A voter's memory proves that it has ended. But it may first
//! have helped to choose a view with other voters. So a joiner counts only the memories with no later vote than its own. The one with the
//! latest vote can count them all, and the others take its word.
//!
//! A voter that was killed leaves no memory, but an [`Abstention`], which counts in the same way and keeps nobody from founding.
//! A voter that has left neither may have voted for anything. Such voters count only if no other one may still run.

use atomr_cluster::{Member as AtomrMember, MemberStatus};
use serde::{Deserialize, Serialize};

use super::acceptor::Ballot;
use super::founding::Census;
use super::message::{Abstention, LastVote, Past};
use super::obstacle::Obstacle;
use super::quorum::Verdict;
use super::view::{Position, View};
use super::{Membership, ProcessId, Time};
use crate::cluster::entities::term::Term;
use crate::wire::address::Address;

/// Stored data. The names of its fields are in the file, and so are those of the types in it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Memory {
    process: ProcessId,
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

/// A list of them is in the order of their ranks.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Voter {
    id: ProcessId,
    address: Address,
    roles: Vec<String>,
}

fn voters_of(view: &View) -> Vec<Voter> {
    let records = view.ranked_voters().into_iter().map(|member| &member.record);
    records
        .map(|it| Voter { id: it.id, address: it.address.clone(), roles: it.roles.clone() })
        .collect()
}

impl Memory {
    /// The voters of each view that the cluster may have.
    fn electorates(&self) -> impl Iterator<Item = &[Voter]> {
        // View 0 goes on only with the vote of each of its members.
        let present = (self.position.number > 0).then_some(&self.voters);
        present.into_iter().chain(self.accepted.as_ref().map(|it| &it.voters)).map(Vec::as_slice)
    }

    fn last_vote(&self) -> LastVote {
        let accepted = self.accepted.as_ref().map(|it| it.ballot);
        LastVote { process: self.process, position: self.position, accepted }
    }
}

impl LastVote {
    /// In the same cluster.
    fn is_later_than(&self, other: &Self) -> bool {
        self.position.cluster == other.position.cluster
            && (self.position.number, self.accepted) > (other.position.number, other.accepted)
    }
}

/// The memories that a process has found when it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Inheritance {
    /// From its own address. The error says which file cannot be read, and why.
    pub(crate) own: Option<Result<Memory, String>>,
    /// From other addresses of its host. One may be its predecessor's, if it has got a new port or IP address.
    pub(crate) others: Vec<Memory>,
    pub(crate) abstention: Option<Abstention>,
}

impl Inheritance {
    fn memory(&self) -> Option<&Memory> {
        self.own.as_ref()?.as_ref().ok()
    }

    fn all(&self) -> impl Iterator<Item = &Memory> {
        self.memory().into_iter().chain(&self.others)
    }

    pub(super) fn last_votes(&self) -> Vec<LastVote> {
        self.all().map(Memory::last_vote).collect()
    }

    /// The greatest term of another cluster than that of `view`.
    pub(super) fn other_term(&self, view: &View) -> Term {
        let of_other_clusters = self.all().filter(|memory| memory.position.cluster != view.cluster);
        of_other_clusters.map(|memory| memory.term.if_plausible()).max().unwrap_or_default()
    }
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
            process: self.own.id,
            position: view.position(),
            term: proposal.map_or(view.term, |it| it.view.term),
            voters: voters_of(view),
            accepted: proposal
                .map(|it| Accepted { ballot: it.ballot, voters: voters_of(&it.view) }),
        });
    }

    /// What its successor may claim if this member is killed now.
    pub(crate) fn abstention(&self) -> Option<Abstention> {
        // A promise chooses nothing, and a member may keep one for long while too few respond.
        let abstains =
            self.is_in_view() && self.lease_end.is_some() && self.acceptor.accepted.is_none();
        let position = self.position().filter(|_| abstains)?;
        Some(Abstention { process: self.own.id, position })
    }

    /// Whether the voters that neither respond nor are known to have ended may go on without this member.
    pub(super) fn is_cut_off(&self, now: Time) -> bool {
        let is_silent = |id| {
            let contact = &self.contacts[&id];
            id != self.own.id && contact.end.is_none() && !contact.responds(now, self.own.lease)
        };
        self.is_in_view() && self.voters.weigh(is_silent) != Verdict::Loses
    }

    /// The other voters that this process remembers.
    pub(crate) fn former_voters(&self) -> Vec<Address> {
        let voters = self.inheritance.memory().into_iter().flat_map(Memory::electorates).flatten();
        voters.map(|voter| voter.address.clone()).filter(|it| *it != self.own.address).collect()
    }

    pub(super) fn past(&self) -> Past {
        match &self.inheritance.own {
            None => Past::Nothing,
            Some(Ok(memory)) if self.search.has_former_cluster_ended => {
                Past::Ended { cluster: memory.position.cluster }
            }
            Some(_) => Past::CutOff,
        }
    }

    /// Fails while the former cluster of this joiner may run.
    pub(super) fn check_former_cluster(&self, now: Time, census: &Census) -> Result<(), Obstacle> {
        let memory = match &self.inheritance.own {
            Some(Ok(memory)) if !self.search.has_former_cluster_ended => memory,
            Some(Err(why)) => return Err(Obstacle::DamagedMemory(why.clone())),
            _ => return Ok(()),
        };
        let ended = Past::Ended { cluster: memory.position.cluster };
        if self.search.joiners(now).any(|joiner| joiner.past == ended) {
            return Ok(());
        }
        let mut votes = self.inheritance.last_votes();
        votes.extend(self.search.joiners(now).flat_map(|joiner| &joiner.last_votes));
        let abstentions = self.search.joiners(now).filter_map(|joiner| joiner.abstention);
        let abstentions = abstentions.filter(|it| it.position.cluster == memory.position.cluster);
        votes.extend(abstentions.map(|Abstention { process, position }| LastVote {
            process,
            position,
            accepted: None,
        }));
        let own = memory.last_vote();
        let is_counted = |voter: &Voter| {
            votes.iter().any(|it| it.process == voter.id && !it.is_later_than(&own))
        };
        // Whoever has the memory of a later vote decides.
        let knows_more = |voter: &Voter| {
            let successor = self.search.joiner_at(now, &voter.address);
            successor.is_some_and(|it| it.last_votes.iter().any(|vote| vote.is_later_than(&own)))
        };
        let is_gone = |voter: &Voter| {
            census.vacant_voters.contains(&voter.address)
                || (self.search.joiner_at(now, &voter.address).is_some() && !knows_more(voter))
        };
        for voters in memory.electorates() {
            let missed = Vec::from_iter(voters.iter().filter(|it| !is_counted(it) && !is_gone(it)));
            if !missed.is_empty() && self.may_win(voters, |voter| !is_counted(voter)) {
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
