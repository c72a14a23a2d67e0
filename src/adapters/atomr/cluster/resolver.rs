//! The split-brain resolver: asks the strategy whether a set of members outweighs the rest.
//!
//! A member stays while the members that acknowledge its pings do not lose. The others down it only when the members that have
//! stopped doing so win. Two disjoint sets cannot both win, so by then the member has downed itself.
//!
//! That also has to hold while nodes disagree on who is a member. So whoever may count on another node, but not here, can only
//! count against a set: a member that is still joining, and one that has just ended.

use std::panic::{AssertUnwindSafe, catch_unwind};

use atomr_cluster::{DowningDecision, DowningStrategy, Member};

use super::table::{Entry, Phase};

/// The majority stays. In a tie, the side with the oldest member does.
pub(super) struct KeepMajorityOrOldest;

impl DowningStrategy for KeepMajorityOrOldest {
    fn decide(&self, reachable: &[&Member], unreachable: &[&Member]) -> DowningDecision {
        let oldest = reachable.iter().chain(unreachable).min_by_key(|member| member.up_number);
        let has_oldest = oldest.is_some_and(|oldest| reachable.contains(oldest));
        if reachable.len() > unreachable.len()
            || (reachable.len() == unreachable.len() && has_oldest)
        {
            DowningDecision::DownUnreachable
        } else {
            DowningDecision::DownSelf
        }
    }
}

/// How a member counts for a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vote {
    For,
    Against,
    Abstains,
}

impl From<bool> for Vote {
    fn from(is_in_set: bool) -> Self {
        if is_in_set { Self::For } else { Self::Against }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Wins,
    /// The strategy leaves the decision to an operator.
    Undecided,
    Loses,
}

pub(super) struct Resolver(pub(super) Box<dyn DowningStrategy>);

impl Resolver {
    pub(super) fn weigh<'a>(
        &self,
        members: impl Iterator<Item = &'a Entry>,
        vote: impl Fn(&Entry) -> Vote,
    ) -> Verdict {
        let counts = |(entry, vote): &(&Entry, Vote)| match vote {
            Vote::For => matches!(entry.record.phase, Phase::Up | Phase::Leaving),
            Vote::Against => true,
            Vote::Abstains => false,
        };
        let mut votes = Vec::from_iter(members.map(|entry| (entry, vote(entry))).filter(counts));
        if votes.iter().all(|(_, vote)| *vote == Vote::For) {
            return Verdict::Wins;
        }
        // atomr's strategies count only members that are up, and take members with the same number for equally old.
        votes.sort_by(|(a, _), (b, _)| Member::age_ordering(&a.as_up, &b.as_up));
        let rank = |((entry, vote), up_number): ((&Entry, Vote), i32)| {
            (Member { up_number, ..entry.as_up.clone() }, vote)
        };
        let ranked = Vec::from_iter(votes.into_iter().zip(1..).map(rank));
        let side = |side| Vec::from_iter(ranked.iter().filter(|it| it.1 == side).map(|it| &it.0));
        let (set, rest) = (side(Vote::For), side(Vote::Against));
        match catch_unwind(AssertUnwindSafe(|| self.0.decide(&set, &rest))) {
            Ok(DowningDecision::DownUnreachable) => Verdict::Wins,
            Ok(DowningDecision::Stay) => Verdict::Undecided,
            // With `DownAll`, the other side comes to the same decision. After a panic, only losing is safe.
            _ => Verdict::Loses,
        }
    }
}
