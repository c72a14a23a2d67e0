//! Which sets of voters win against the rest, and which may choose the next view.
//!
//! Any two winning sets share a voter, which is all that Paxos needs. But half of the voters may win a tie, and if one of them
//! then restarts, the other half would have to fear for ever that they had chosen a view. So a set that is no majority chooses only
//! once the leases of the rest have expired. A member that still has its lease thereby knows that no such set has chosen anything.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{DowningDecision, DowningStrategy, Member as AtomrMember, MemberStatus};

use super::contact::End;
use super::message::Silences;
use super::view::View;
use super::{Membership, ProcessId, Time};

/// The majority stays. In a tie, the side with the oldest member does.
pub(crate) struct KeepMajorityOrOldest;

impl DowningStrategy for KeepMajorityOrOldest {
    fn decide(&self, reachable: &[&AtomrMember], unreachable: &[&AtomrMember]) -> DowningDecision {
        let oldest = |side: &[&AtomrMember]| side.iter().map(|member| member.up_number).min();
        if reachable.len() > unreachable.len()
            || (reachable.len() == unreachable.len() && oldest(reachable) < oldest(unreachable))
        {
            DowningDecision::DownUnreachable
        } else {
            DowningDecision::DownSelf
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Wins,
    /// The strategy leaves the decision to an operator.
    Undecided,
    Loses,
}

/// The voters of the present view, and the strategy that weighs them.
#[derive(Clone)]
pub(crate) struct Voters {
    strategy: Arc<dyn DowningStrategy>,
    /// Each as the strategy sees it, the oldest first.
    all: Arc<[(ProcessId, AtomrMember)]>,
}

impl Voters {
    pub(crate) fn new(strategy: Arc<dyn DowningStrategy>) -> Self {
        Self { strategy, all: Arc::default() }
    }

    pub(super) fn elect(&mut self, view: &View) {
        let ranked = view.ranked_voters().into_iter().zip(1..).map(|(member, up_number)| {
            (member.record.id, AtomrMember { up_number, ..member.to_atomr(MemberStatus::Up) })
        });
        self.all = ranked.collect();
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ProcessId> {
        self.all.iter().map(|(id, _)| *id)
    }

    pub(super) fn contains(&self, id: ProcessId) -> bool {
        self.ids().any(|voter| voter == id)
    }

    /// Weighs the voters that are `in_set` against all others.
    pub(super) fn weigh(&self, in_set: impl Fn(ProcessId) -> bool) -> Verdict {
        self.weigh_without(|_| false, in_set)
    }

    fn weigh_without(
        &self,
        abstains: impl Fn(ProcessId) -> bool,
        in_set: impl Fn(ProcessId) -> bool,
    ) -> Verdict {
        let mut set = Vec::new();
        let mut rest = Vec::new();
        for (id, member) in self.all.iter().filter(|(id, _)| !abstains(*id)) {
            if in_set(*id) { set.push(member) } else { rest.push(member) }
        }
        self.decide(&set, &rest)
    }

    /// Weighs a `set` of any view's voters against the `rest`.
    pub(super) fn decide(&self, set: &[&AtomrMember], rest: &[&AtomrMember]) -> Verdict {
        if set.is_empty() {
            return Verdict::Loses;
        }
        if rest.is_empty() {
            return Verdict::Wins;
        }
        match catch_unwind(AssertUnwindSafe(|| self.strategy.decide(set, rest))) {
            Ok(DowningDecision::DownUnreachable) => Verdict::Wins,
            Ok(DowningDecision::Stay) => Verdict::Undecided,
            // With `DownAll`, the other side comes to the same decision. After a panic, only losing is safe.
            _ => Verdict::Loses,
        }
    }
}

impl fmt::Debug for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ids()).finish()
    }
}

impl PartialEq for Voters {
    fn eq(&self, other: &Self) -> bool {
        self.ids().eq(other.ids())
    }
}

impl Eq for Voters {}

impl Hash for Voters {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.ids().for_each(|id| id.hash(state));
    }
}

/// What a proposer knows when it begins a round. What it learns later must not count, because it may have happened after a vote.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Premises {
    /// These have said farewell, so their last votes are known.
    pub(super) retired: BTreeSet<ProcessId>,
    /// These have ended in another way.
    ended: BTreeSet<ProcessId>,
    /// These are silent, and an operator has downed them.
    dismissed: BTreeSet<ProcessId>,
    has_lease: bool,
    /// `false` just after the proposer was cut off itself. The others' links may then be about to return.
    pub(super) may_fence: bool,
}

/// Some voters, each with the silences that it reports. The proposer is one of them.
pub(super) type Reports<'a> = BTreeMap<ProcessId, &'a Silences>;

impl Membership {
    pub(super) fn premises(&self, now: Time) -> Premises {
        Premises {
            retired: self.ids(|it| matches!(it.end, Some(End::Farewell { .. }))),
            ended: self.ids(|it| it.end == Some(End::Silent)),
            dismissed: self.ids(|it| it.is_dismissed(now)),
            has_lease: self.lease_end.is_some_and(|end| now < end),
            may_fence: now >= self.reconnected + self.own.lease.reconnection_time(),
        }
    }

    /// Whether the voters with `reports` may choose the next view.
    pub(super) fn is_quorum(&self, premises: &Premises, reports: &Reports<'_>) -> bool {
        let Premises { retired, ended, dismissed, has_lease, .. } = premises;
        let in_set = |id| reports.contains_key(&id);
        // View 0 needs all its members. Each has only one view 0, so of two that share a member at most one has a successor.
        if self.position().is_some_and(|position| position.number == 0) {
            return self.voters.ids().all(in_set);
        }
        let counted = self.voters.ids().filter(|id| !retired.contains(id));
        let (set, rest): (Vec<_>, Vec<_>) = counted.partition(|id| in_set(*id));
        let has_expired = |id: &ProcessId| {
            self.proven_silence(premises, reports, *id)
                >= Some(self.contacts[id].lease.fatal_silence())
        };
        let is_quorum = match self.voters.weigh_without(|id| retired.contains(&id), in_set) {
            Verdict::Wins => set.len() > rest.len() || rest.iter().all(has_expired),
            Verdict::Undecided => {
                rest.iter().all(|id| ended.contains(id) || dismissed.contains(id))
            }
            Verdict::Loses => false,
        };
        // Half of the voters share one with each majority. Two halves cannot each know that a voter of the other has ended.
        let is_gone = |id| retired.contains(&id) || ended.contains(&id);
        is_quorum
            || (*has_lease
                && set.len() >= rest.len()
                && rest.iter().any(|id| ended.contains(id))
                && self.voters.weigh_without(is_gone, in_set) == Verdict::Wins)
    }

    /// The longest time for which a winning set has not supported `member`. `None` if no such set misses it.
    pub(super) fn proven_silence(
        &self,
        premises: &Premises,
        reports: &Reports<'_>,
        member: ProcessId,
    ) -> Option<Duration> {
        let silence_at = |voter| reports.get(&voter)?.get(&member).map(|it| it.length);
        // The proposer's own report also stands for the retired voters.
        let limit = silence_at(self.own.id)?;
        let lengths = reports.keys().filter_map(|voter| silence_at(*voter));
        let lengths = Vec::from_iter(BTreeSet::from_iter(lengths.map(|length| length.min(limit))));
        let proven = lengths.partition_point(|length| {
            self.wins(premises, |voter| silence_at(voter) >= Some(*length))
        });
        lengths[..proven].last().copied()
    }

    pub(super) fn wins(&self, premises: &Premises, in_set: impl Fn(ProcessId) -> bool) -> bool {
        self.voters.weigh_without(|id| premises.retired.contains(&id), in_set) == Verdict::Wins
    }
}
