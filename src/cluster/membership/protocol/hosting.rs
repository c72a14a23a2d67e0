//! Which members host entities. The views carry that, so that all members agree on each [`Placement`].
//!
//! A member may start an entity's handler only in the first quarter of its lease. A view takes its entities away only if it proves a
//! longer silence than that. The member then renews its lease only in that view or a later one, where it sees the break.

use std::collections::{BTreeMap, BTreeSet};

use super::message::Body;
use super::view::{Member, Offer, View};
use super::{Membership, ProcessId, Sender, Stage, Time};
use crate::cluster::entities::Handover;
use crate::cluster::entities::placement::{KindId, Participant, Placement};

impl Member {
    /// Sets the `offer` and `host_since` of this entry in view `number`, in which both are still those of the previous view.
    pub(super) fn update_hosting(&mut self, number: u64, offer: &Offer, may_fence: bool) {
        let was_fenced = !self.offer.kinds.is_empty() && self.host_since.is_none();
        let is_silent = self.silence >= self.record.lease.fencing_silence();
        let is_fenced =
            if was_fenced { is_silent || self.is_suspect } else { is_silent && may_fence };
        self.offer = self.offer.with(offer);
        if is_fenced || self.offer.kinds.is_empty() {
            self.host_since = None;
        } else {
            self.host_since.get_or_insert(number);
        }
    }
}

impl View {
    fn hosts(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.host_since.is_some())
    }

    fn owners(&self) -> BTreeMap<KindId, Vec<&Member>> {
        let mut owners = BTreeMap::<_, Vec<_>>::new();
        for member in self.hosts() {
            for kind in &member.offer.kinds {
                owners.entry(*kind).or_default().push(member);
            }
        }
        for members in owners.values_mut() {
            if members.iter().any(|member| !member.offer.is_leaving) {
                members.retain(|member| !member.offer.is_leaving);
            }
        }
        owners
    }

    pub(super) fn has_same_owners(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|view| {
            let ids = |(kind, members): (KindId, Vec<&Member>)| {
                (kind, Vec::from_iter(members.iter().map(|member| member.record.id)))
            };
            Vec::from_iter(view.owners().into_iter().map(ids))
        });
        own == other
    }
}

impl Membership {
    /// Offers to host the entities of these `kinds`.
    pub(crate) fn offer(&mut self, now: Time, kinds: BTreeSet<KindId>) {
        if matches!(self.stage, Stage::Outside | Stage::Member) && self.offer.kinds != kinds {
            self.offer.kinds = kinds;
            if self.is_in_view() {
                self.ping_all(now);
                self.propose_open_offers(now);
            }
        }
    }

    /// Asks for a view with a later term.
    pub(crate) fn renew_term(&mut self) {
        if self.stage == Stage::Member && self.open_offer().is_none() {
            self.offer.renewals += 1;
        }
    }

    pub(super) fn is_host(&self, member: ProcessId) -> bool {
        self.view.as_ref().and_then(|view| view.member(member)?.host_since).is_some()
    }

    /// What this member's entry in the view lacks of its offer.
    pub(super) fn open_offer(&self) -> Option<Offer> {
        let member = self.view.as_ref()?.member(self.own.id)?;
        (member.offer != self.offer).then(|| self.offer.clone())
    }

    pub(super) fn offer_of(&self, member: ProcessId) -> &Offer {
        if member == self.own.id { &self.offer } else { &self.contacts[&member].offer }
    }

    pub(super) fn on_offer(&mut self, now: Time, member: ProcessId, offer: &Offer) {
        let Some(contact) = self.contacts.get_mut(&member) else { return };
        let offer = contact.offer.with(offer);
        if contact.offer != offer {
            contact.offer = offer;
            self.propose_open_offers(now);
        }
    }

    /// Begins a round for the open offers without waiting for the next tick, because a member that shuts down has little time.
    pub(super) fn propose_open_offers(&mut self, now: Time) {
        let is_open =
            |member: &Member| member.offer != member.offer.with(self.offer_of(member.record.id));
        if self.is_in_view() && self.round.is_none() && self.members().iter().any(is_open) {
            self.drive_round(now);
        }
    }

    /// `None` unless this process is in its view.
    pub(crate) fn placement(&self) -> Option<Placement> {
        let view = self.view.as_deref().filter(|_| self.is_in_view())?;
        let participant =
            |member: &Member| Participant::new(member.record.id, &member.record.address);
        let participants = |(kind, members): (KindId, Vec<&Member>)| {
            (kind, members.into_iter().map(participant).collect())
        };
        let leaving = view.hosts().filter(|member| member.offer.is_leaving);
        Some(Placement {
            cluster: Some(view.cluster),
            epoch: view.epoch,
            term: view.term,
            other_term: view.other_term,
            owners: view.owners().into_iter().map(participants).collect(),
            members: view.members.iter().map(participant).collect(),
            hosts: view.hosts().map(|member| member.record.id).collect(),
            leaving: leaving.map(|member| member.record.id).collect(),
            own: Some(self.own.id),
            host_since: view.member(self.own.id)?.host_since,
        })
    }

    /// Until when no view can take this member's entities away without its consent.
    pub(crate) fn hosts_until(&self) -> Option<Time> {
        let lease = self.own.lease;
        let end = self
            .lease_end
            .filter(|_| matches!(self.stage, Stage::Member | Stage::Leaving { .. }))?;
        Some(end - lease.length() + lease.for_entities())
    }

    /// If it `is_request`, the receiver responds with its own.
    pub(crate) fn send_handover(&mut self, to: ProcessId, handover: Handover, is_request: bool) {
        self.send(self.addresses(|id| id == to), Body::Handover { handover, is_request });
    }

    pub(super) fn on_handover(&mut self, sender: Sender<'_>, handover: Handover, is_request: bool) {
        if self.is_in_view() && self.is_from_member(sender) {
            self.handovers.push((sender.id, handover, is_request));
        }
    }
}
