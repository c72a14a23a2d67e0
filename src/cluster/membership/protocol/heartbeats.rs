//! Pings and their acknowledgements. They renew this member's lease, and show which members are silent.

use std::collections::BTreeSet;

use super::contact::{Contact, Phase};
use super::message::{Ack, Body, Intent, Ping, Report, Silences, Standing};
use super::quorum::Verdict;
use super::view::View;
use super::{Membership, ProcessId, Sender, Stage, Time};
use crate::cluster::membership::Removal;
use crate::wire::address::Address;

impl Membership {
    /// A member's phase, and whether this process reaches it.
    pub(crate) fn health(&self, now: Time, member: ProcessId) -> (Phase, bool) {
        let contact = &self.contacts[&member];
        let limit =
            contact.answered.unwrap_or(contact.since) + self.own.lease.unreachable_silence();
        (contact.phase, member == self.own.id || now < limit)
    }

    pub(super) fn update_contacts(&mut self, now: Time, view: &View) {
        let mut known = std::mem::take(&mut self.contacts);
        for member in &view.members {
            let id = member.record.id;
            let mut contact = known.remove(&id).unwrap_or_else(|| Contact::new(now, member));
            contact.vouched = contact.vouched.max(now.saturating_sub(member.silence));
            contact.support = None;
            contact.awaits_view = false;
            self.contacts.insert(id, contact);
        }
        let others = self.contacts.iter().filter(|(id, _)| **id != self.own.id);
        self.due_pings = others.map(|(id, contact)| (contact.ping_due(), *id)).collect();
    }

    pub(super) fn silences(&self, now: Time) -> Silences {
        let overdue = self.due_pings.iter().take_while(|(due, _)| *due <= now);
        overdue.filter_map(|(_, id)| Some((*id, self.contacts.get(id)?.silence(now)?))).collect()
    }

    pub(super) fn ping_all(&mut self, now: Time) {
        self.candidates.retain(|_, (it, asked, _)| now < *asked + it.lease.suspicious_silence());
        let mut to = BTreeSet::from_iter(self.addresses(|id| self.contacts[&id].end.is_none()));
        to.extend(self.search.contact_points(now));
        self.ping(now, Vec::from_iter(to));
    }

    pub(super) fn ping(&mut self, now: Time, to: Vec<Address>) {
        let intent = match self.stage {
            Stage::Outside if self.view.is_none() => Intent::Discover(self.as_joiner(now)),
            Stage::Outside if self.search.may_join => Intent::Join(Box::new(self.own.clone())),
            Stage::Outside => Intent::Observe,
            Stage::Member => Intent::Stay,
            Stage::Leaving { .. } => Intent::Leave,
            Stage::Left { .. } | Stage::Removed { .. } => Intent::Exit,
            Stage::Ended { .. } => return,
        };
        let condemned = Vec::from_iter(self.ids(|contact| contact.condemned.is_some()));
        let offer = self.open_offer();
        let yielded_term = self.yielded_term();
        self.send(to, Body::Ping(Ping { sent: now, intent, condemned, offer, yielded_term }));
    }

    pub(super) fn on_ping(&mut self, now: Time, sender: Sender<'_>, ping: Ping) {
        let Ping { sent, intent, condemned, offer, yielded_term } = ping;
        let is_of_other_cluster = self.is_in_view() && !self.shares_cluster(sender.position);
        if self.is_in_view() && self.is_from_member(sender) {
            self.on_ping_of_member(now, sender.id, &intent);
            for member in condemned {
                self.condemn(now, member);
            }
        } else {
            self.on_ping_of_stranger(now, sender, intent);
        }
        if let Some(term) = yielded_term.filter(|_| is_of_other_cluster) {
            self.adopt_term(now, term);
        }
        let standing = match self.stage {
            Stage::Ended { .. } => return,
            Stage::Outside if self.view.is_none() => Standing::Joiner(self.as_joiner(now)),
            Stage::Outside => Standing::Observer,
            _ => Standing::Member(Report {
                supports: self.shares_view(sender) && self.acceptor.supports(sender.id),
                awaits_view: self.acceptor.promised.is_some(),
                reach: if self.shares_cluster(sender.position) { 0 } else { self.reach(now) },
                silences: self.silences(now),
                other_term: self
                    .view
                    .as_ref()
                    .filter(|_| is_of_other_cluster)
                    .map(|it| it.other_term),
            }),
        };
        self.send(vec![sender.address.clone()], Body::Ack(Ack { to: sender.id, sent, standing }));
        if let Some(offer) = offer
            && self.is_from_member(sender)
        {
            self.on_offer(now, sender.id, &offer);
        }
    }

    fn on_ping_of_member(&mut self, now: Time, member: ProcessId, intent: &Intent) {
        let is_heard = |id| id == self.own.id || self.contacts[&id].silence(now).is_none();
        if !is_heard(member) && self.voters.weigh(is_heard) == Verdict::Loses {
            self.reconnected = now;
        }
        let Some(contact) = self.contacts.get_mut(&member) else { return };
        self.due_pings.remove(&(contact.ping_due(), member));
        contact.heard = now;
        contact.vouched = now;
        if member != self.own.id {
            self.due_pings.insert((contact.ping_due(), member));
        }
        match intent {
            Intent::Leave => self.note_leaving(member, None),
            Intent::Exit => self.note_leaving(member, Some(now)),
            _ => {}
        }
    }

    fn reach(&self, now: Time) -> u32 {
        let others = self.contacts.values().filter(|it| it.responds(now, self.own.lease)).count();
        if self.lease_end.is_some() { others as u32 + 1 } else { 0 }
    }

    pub(super) fn on_ack(&mut self, now: Time, sender: Sender<'_>, ack: Ack) {
        let Ack { sent, standing, .. } = ack;
        // Whoever has a later view may know that this process was removed, and must be heard first.
        if self.is_in_view() && !self.is_from_member(sender) && !self.is_behind(sender.position) {
            self.note_restart(now, sender, sent);
        }
        let shares_view = self.shares_view(sender);
        let contact =
            self.is_from_member(sender).then(|| self.contacts.get_mut(&sender.id)).flatten();
        let (Some(contact), Standing::Member(report)) = (contact, &standing) else {
            return self.on_ack_of_stranger(now, sender, sent, standing);
        };
        contact.answered = Some(now);
        contact.ip = sender.ip;
        contact.silences.clone_from(&report.silences);
        contact.awaits_view = shares_view && report.awaits_view;
        if shares_view && report.supports {
            contact.support = contact.support.max(Some(sent));
        }
        if self.stage == Stage::Outside {
            self.on_ack_to_observer(now);
        } else if self.is_lease_stale(now) {
            self.renew_lease(now);
        }
    }

    /// Whether this process should not wait for the next tick to get a lease.
    pub(super) fn is_lease_stale(&self, now: Time) -> bool {
        let lease = self.own.lease;
        self.lease_end.is_none_or(|end| end + lease.suspicious_silence() <= now + lease.length())
    }

    /// The lease begins with the latest ping that enough voters have supported.
    pub(super) fn renew_lease(&mut self, now: Time) {
        if self.position().is_none_or(|position| position.number == 0) {
            return;
        }
        let support = |voter| match voter == self.own.id {
            true => self.acceptor.supports(voter).then_some(now),
            false => self.contacts[&voter].support,
        };
        let pings = Vec::from_iter(BTreeSet::from_iter(self.voters.ids().filter_map(support)));
        let enough = pings.partition_point(|sent| {
            self.voters.weigh(|voter| support(voter) >= Some(*sent)) != Verdict::Loses
        });
        if let Some(sent) = pings[..enough].last() {
            self.has_news |= self.is_lease_stale(now);
            self.lease_end = self.lease_end.max(Some(*sent + self.own.lease.length()));
        }
    }

    pub(super) fn check_lease(&mut self, now: Time) {
        self.renew_lease(now);
        let first_end = self.contacts[&self.own.id].since + self.own.lease.length();
        // Its own vote is withheld for a moment in each round. That must not end a member whose fate is left to an operator.
        let is_undecided = || self.voters.weigh(|id| id == self.own.id) == Verdict::Undecided;
        if now >= self.lease_end.unwrap_or(first_end)
            && !(self.lease_end.is_some() && is_undecided())
        {
            self.remember_cluster();
            self.end(now, Removal::LeaseExpired);
        }
    }
}
