//! What the next view should be.

use std::collections::BTreeSet;

use super::contact::Phase;
use super::quorum::{Premises, Reports, Verdict};
use super::view::{Member, View};
use super::{Membership, Time};

impl Membership {
    /// The successor of `view`, if the voters with `reports` choose it.
    pub(super) fn plan(
        &self,
        now: Time,
        view: &View,
        premises: &Premises,
        reports: &Reports<'_>,
    ) -> View {
        let mut next = View {
            number: view.number.saturating_add(1),
            members: Vec::new(),
            left: Vec::new(),
            ..*view
        };
        // Weighing visits all voters, so it is spared for the members that no report names.
        let silent = BTreeSet::from_iter(reports.values().flat_map(|silences| silences.keys()));
        for member in &view.members {
            let id = member.record.id;
            let contact = &self.contacts[&id];
            let silence = self.proven_silence(premises, reports, id);
            let is_undecided = || self.voters.weigh(|voter| voter != id) == Verdict::Undecided;
            if contact.removal.is_some_and(|due| due <= now)
                || silence >= Some(member.record.lease.fatal_silence())
                || (contact.is_dismissed(now) && is_undecided())
            {
                next.left.extend((contact.phase == Phase::Leaving).then_some(id));
                continue;
            }
            let suspects = |voter| {
                reports.get(&voter).map(|it| it.get(&id).is_some_and(|it| it.is_suspicious))
            };
            let is_suspect = match member.is_suspect {
                false => {
                    silent.contains(&id)
                        && self.wins(premises, |voter| suspects(voter) == Some(true))
                }
                true => !self.wins(premises, |voter| voter == id || suspects(voter) == Some(false)),
            };
            let mut member =
                Member { is_suspect, silence: silence.unwrap_or_default(), ..member.clone() };
            member.update_hosting(next.number, self.offer_of(id), premises.may_fence);
            next.other_term = next.other_term.max(member.offer.other_term);
            next.members.push(member);
        }
        for (record, asked, number) in self.candidates.values() {
            // An older request may be from a process that has joined and was removed since.
            let is_current =
                number.saturating_add(1) >= view.number && view.member(record.id).is_none();
            let is_free = next.members.iter().all(|member| member.record.address != record.address);
            if is_current && is_free && now < *asked + record.lease.suspicious_silence() {
                next.admit(record.clone());
            }
        }
        next.epoch += u64::from(!next.has_same_owners(view));
        next.term = view.term.max(next.other_term).next();
        next
    }
}

/// Whether `next` differs from `view` in more than its number and its silences.
pub(super) fn is_change(view: &View, next: &View) -> bool {
    let differ = |(member, next): (&Member, &Member)| {
        (member.record.id, member.is_suspect, &member.offer, member.host_since)
            != (next.record.id, next.is_suspect, &next.offer, next.host_since)
    };
    view.members.len() != next.members.len() || view.members.iter().zip(&next.members).any(differ)
}
