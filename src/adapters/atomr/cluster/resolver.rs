//! The split-brain resolver: asks the strategy whether a set of members outweighs the rest.
//!
//! A member stays while the members that acknowledge its pings do not lose. The others down it only when the members that have
//! stopped doing so win. Two disjoint sets cannot both win, so by then the member has downed itself.
//!
//! That also has to hold while nodes disagree on who is a member. So whoever may count on another node, but not here, can only
//! count against a set: a member that is still joining, and one that has just ended.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use atomr_cluster::{DowningDecision, DowningStrategy, Member};

use super::lease::Lease;
use super::table::{Entry, Phase, Table};

/// The majority stays. In a tie, the side with the oldest member does.
pub(super) struct KeepMajorityOrOldest;

impl DowningStrategy for KeepMajorityOrOldest {
    fn decide(&self, reachable: &[&Member], unreachable: &[&Member]) -> DowningDecision {
        let oldest = reachable.iter().chain(unreachable).min_by(|a, b| Member::age_ordering(a, b));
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Wins,
    /// The strategy leaves the decision to an operator.
    Undecided,
    Loses,
}

pub(super) struct Resolver(pub(super) Box<dyn DowningStrategy>);

impl Resolver {
    /// Weighs the active members for which `is_in_set` holds against the others.
    pub(super) fn weigh(&self, table: &Table, is_in_set: impl Fn(&Entry) -> bool) -> Verdict {
        self.decide(table.active(), is_in_set)
    }

    /// Weighs the accusers of a member with this `lease`. Members that have ended may have supported it until then.
    pub(super) fn weigh_accusers(
        &self,
        now: Instant,
        table: &Table,
        lease: Lease,
        is_accuser: impl Fn(&Entry) -> bool,
    ) -> Verdict {
        let counts =
            |entry: &&Entry| entry.is_active() || now < entry.since + lease.fatal_silence();
        self.decide(table.all().filter(counts), |entry| entry.is_active() && is_accuser(entry))
    }

    fn decide<'a>(
        &self,
        members: impl Iterator<Item = &'a Entry>,
        is_in_set: impl Fn(&Entry) -> bool,
    ) -> Verdict {
        let mut set = Vec::new();
        let mut rest = Vec::new();
        for entry in members {
            if !is_in_set(entry) {
                rest.push(&entry.voter);
            } else if matches!(entry.record.phase, Phase::Up | Phase::Leaving) {
                set.push(&entry.voter);
            }
        }
        if rest.is_empty() {
            return Verdict::Wins;
        }
        match catch_unwind(AssertUnwindSafe(|| self.0.decide(&set, &rest))) {
            Ok(DowningDecision::DownUnreachable) => Verdict::Wins,
            Ok(DowningDecision::Stay) => Verdict::Undecided,
            // With `DownAll`, the other side comes to the same decision. After a panic, only losing is safe.
            _ => Verdict::Loses,
        }
    }
}
