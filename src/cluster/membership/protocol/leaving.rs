//! Ends a membership: this process's own, or another's on an operator's word or on proof that it has ended.

use super::contact::{End, Phase};
use super::message::{Body, Farewell};
use super::quorum::Verdict;
use super::{Membership, ProcessId, Sender, Stage, Time};
use crate::cluster::membership::Removal;
use crate::wire::address::{Address, Incarnation};

/// How long a member that has left waits for a view without it.
const CONFIRM_WITHIN_HEARTBEATS: u32 = 3;

impl Membership {
    /// The next tick should be a whole interval later.
    pub(crate) fn leave(&mut self, now: Time) {
        match self.stage {
            Stage::Outside => self.end(now, Removal::Left),
            Stage::Member => {
                self.enter(Stage::Leaving { until: now + self.own.lease.heartbeat_interval() });
                self.note_leaving(self.own.id, None);
                self.offer.is_leaving = !self.offer.kinds.is_empty();
                self.ping_all(now);
                self.propose_open_offers(now);
            }
            _ => {}
        }
    }

    pub(super) fn advance_leaving(&mut self, now: Time) {
        match self.stage {
            Stage::Leaving { .. } if self.is_handing_over => {
                self.stage = Stage::Leaving { until: now }
            }
            Stage::Leaving { until } if now >= until => {
                let wait = CONFIRM_WITHIN_HEARTBEATS * self.own.lease.heartbeat_interval();
                self.enter(Stage::Left { until: until + wait });
                self.note_leaving(self.own.id, Some(now));
            }
            Stage::Left { until } | Stage::Removed { until } if now >= until => {
                self.end(now, Removal::Left)
            }
            _ => {}
        }
    }

    /// Ends this membership at once, and says farewell.
    pub(crate) fn end(&mut self, now: Time, removal: Removal) {
        let removal = match self.stage {
            Stage::Ended { .. } => return,
            Stage::Left { .. } | Stage::Removed { .. } => Removal::Left,
            _ => removal,
        };
        if matches!(removal, Removal::Downed | Removal::LeaseExpired) && self.is_cut_off(now) {
            self.remember_cluster();
        }
        // An outsider may have been admitted without knowing it.
        if let Some(view) = self.view.as_deref() {
            let farewell = Farewell {
                has_left: matches!(removal, Removal::Left | Removal::ShutDown),
                view: view.clone(),
                acceptor: self.acceptor.clone(),
                silences: self.silences(now),
            };
            let to = self.addresses(|id| self.contacts[&id].end.is_none());
            self.send(to, Body::Farewell(Box::new(farewell)));
        }
        let is_confirmed = matches!(self.stage, Stage::Outside | Stage::Removed { .. });
        self.enter(Stage::Ended { removal, is_confirmed });
    }

    /// The application has made no progress for a whole lease. That ends a member whose singletons another one could take over,
    /// unless its fate is left to an operator.
    pub(crate) fn on_application_stopped(&mut self, now: Time) {
        if (self.stage == Stage::Member || self.is_handing_over)
            && self.members().len() > 1
            && self.voters.weigh(|voter| voter != self.own.id) != Verdict::Undecided
        {
            self.end(now, Removal::LeaseExpired);
        }
    }

    /// The present view lacks this process.
    pub(super) fn on_removed_from_view(&mut self, now: Time) {
        let Stage::Left { until } = self.stage else {
            return self.enter(Stage::Ended { removal: Removal::Downed, is_confirmed: false });
        };
        self.enter(Stage::Removed { until });
        self.contacts.retain(|_, contact| contact.responds(now, self.own.lease));
        self.ping_all(now);
        self.end_if_all_know(now);
    }

    /// Strikes `sender` off if it has a view without this process.
    pub(super) fn on_message_after_removal(&mut self, now: Time, sender: Sender<'_>) {
        if sender.position == self.position() || self.is_behind(sender.position) {
            self.contacts.remove(&sender.id);
            self.end_if_all_know(now);
        }
    }

    fn end_if_all_know(&mut self, now: Time) {
        // One that is leaving too may not respond any more.
        if self.contacts.values().all(|contact| contact.phase != Phase::Up) {
            self.end(now, Removal::Left);
        }
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.has_news = true;
    }

    /// An operator's `down`.
    pub(crate) fn down(&mut self, now: Time, member: ProcessId) {
        if self.is_in_view() {
            self.condemn(now, member);
            self.ping_all(now);
        }
    }

    /// The member ends when it hears of this. Otherwise it is silent, and is removed for that.
    pub(super) fn condemn(&mut self, now: Time, member: ProcessId) {
        if member == self.own.id {
            let has_met_other = self.surrender.is_some();
            self.end(now, if has_met_other { Removal::OtherCluster } else { Removal::Downed });
        } else if let Some(contact) =
            self.contacts.get_mut(&member).filter(|it| it.condemned.is_none())
        {
            contact.condemned = Some(now);
            contact.phase = Phase::Down;
            self.has_news = true;
        }
    }

    /// `removal`: from when it may be removed.
    pub(super) fn note_leaving(&mut self, member: ProcessId, removal: Option<Time>) {
        let Some(contact) = self.contacts.get_mut(&member) else { return };
        contact.removal = contact.removal.or(removal);
        if contact.phase == Phase::Up {
            contact.phase = Phase::Leaving;
            self.has_news = true;
        }
    }

    fn note_down(&mut self, now: Time, member: ProcessId) {
        let Some(contact) = self.contacts.get_mut(&member) else { return };
        contact.removal.get_or_insert(now + contact.lease.removal_margin());
        if contact.phase == Phase::Up {
            contact.phase = Phase::Down;
            self.has_news = true;
        }
    }

    fn note_end(&mut self, now: Time, member: ProcessId, end: End, has_left: bool) {
        if has_left {
            self.note_leaving(member, Some(now));
        }
        self.note_down(now, member);
        let contact = self.contacts.get_mut(&member);
        if let Some(contact) = contact.filter(|it| !matches!(it.end, Some(End::Farewell { .. }))) {
            contact.end = Some(end);
        }
    }

    pub(super) fn on_farewell(&mut self, now: Time, sender: Sender<'_>, farewell: Farewell) {
        let Farewell { has_left, view, acceptor, silences } = farewell;
        let end = End::Farewell { view: view.number, acceptor: Box::new(acceptor) };
        if self.is_behind(Some(view.position())) {
            self.install(now, view);
        }
        self.candidates.retain(|_, (record, ..)| record.id != sender.id);
        if !self.is_in_view() || !self.is_from_member(sender) {
            return;
        }
        // From now on, this member's reports also stand for the sender's.
        for (id, contact) in &mut self.contacts {
            let silence = silences.get(id).map(|it| it.length).unwrap_or_default();
            contact.vouched = contact.vouched.max(now.saturating_sub(silence));
        }
        self.note_end(now, sender.id, end, has_left);
    }

    /// `sender` has acknowledged a ping of the time `sent`. If a member had its address before that, the member has ended.
    ///
    /// A name can move to another host while its process still runs and votes. A quorum may drop that process all the same, unless it
    /// is the oldest or hosts entities.
    pub(super) fn note_restart(&mut self, now: Time, sender: Sender<'_>, sent: Time) {
        let oldest = self.members().first().map(|member| member.record.id);
        let before = self.ids(|it| it.address == *sender.address && it.since <= sent);
        for member in before.into_iter().filter(|id| *id != sender.id) {
            if self.contacts[&member].ip == sender.ip {
                self.note_end(now, member, End::Silent, false);
            } else if Some(member) != oldest && !self.is_host(member) {
                self.note_down(now, member);
            }
        }
    }

    /// A process has shut its node down.
    pub(crate) fn on_goodbye(&mut self, now: Time, from: &Address, incarnation: Incarnation) {
        let mut records = self.members().iter().map(|member| &member.record);
        let found = records.find(|it| it.address == *from && it.incarnation == incarnation);
        if let Some(member) = found.map(|record| record.id).filter(|_| self.is_in_view()) {
            // If its farewell has said that it was downed, it stays so.
            let has_left = self.contacts[&member].end.is_none();
            self.note_end(now, member, End::Silent, has_left);
        }
    }

    /// A node has quarantined this process. If it is a member, it has removed this one.
    pub(crate) fn on_quarantined_by(&mut self, now: Time, peer: &Address) {
        // An outsider may have been admitted and removed while it was cut off.
        let asked = self.search.asked.as_deref().filter(|_| self.stage == Stage::Outside);
        let was_asked =
            asked.is_some_and(|it| it.members.iter().any(|member| member.record.address == *peer));
        if self.lists(peer) || was_asked {
            self.end(now, Removal::Downed);
        }
    }
}
