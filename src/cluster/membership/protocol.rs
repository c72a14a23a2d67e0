//! [`Membership`]: one process's part in the membership protocol. It is a pure state machine, which gets the time and messages.
//!
//! The members agree on a sequence of numbered [`View`]s. Each view is chosen by the voters of the one before.
//!
//! * `founding` finds a cluster, or makes its view 0. `memory` keeps it from making a second one, and `split_brain` ends one of two.
//! * `heartbeats` renews this member's lease, and measures the silence of the others. It keeps a `contact` for each.
//! * `planning` says what the next view should be, `quorum` who may choose it, and `consensus` runs Paxos to choose it,
//!   in which each voter is an `acceptor`.
//! * `hosting` says which members host entities, and `leaving` ends a membership.
//!
//! # Why only one process is the oldest
//!
//! A process acts as a member only while it holds a lease. It gets one from the time of a ping, if a winning set of its view's
//! voters *supports* it in their acknowledgements. A view drops a running process only if a winning set has promised that it has not
//! heard that process for longer than its lease. Two winning sets share a voter, and that one has withheld its support since.
//!
//! The two sets may belong to different views. So each view carries the silence that its choosers have proved, and a voter never
//! reports more than that and the time since. A voter that has accepted a proposal supports nobody, so no old view grants a lease
//! after its successor is chosen.
//!
//! A process never votes after a restart, because it has a new [`ProcessId`]. So none of this needs a disk, or a wall clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::entities::Handover;
pub(super) use crate::cluster::entities::placement::ProcessId;
use crate::cluster::entities::term::Term;
use crate::cluster::membership::Removal;
use crate::wire::address::Address;

mod acceptor;
mod consensus;
mod contact;
mod founding;
mod heartbeats;
mod hosting;
mod lease;
mod leaving;
mod memory;
mod message;
mod obstacle;
mod planning;
mod quorum;
mod split_brain;
#[cfg(test)]
mod tests;
mod view;

use acceptor::Acceptor;
use consensus::Round;
use contact::Contact;
pub(super) use contact::Phase;
pub(super) use founding::Census;
use founding::Search;
pub(super) use lease::{Lease, RANGE as LEASE_RANGE};
pub(super) use memory::{Inheritance, Memory};
use message::Body;
pub(super) use message::{Abstention, Message};
pub(super) use obstacle::{JOIN_REQUEST, Obstacle};
pub(super) use quorum::{KeepMajorityOrOldest, Voters};
use split_brain::Surrender;
pub(super) use view::{Member, Record, View};
use view::{Offer, Position};

/// A time on this process's own clock.
pub(super) type Time = Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    /// It is in no view, as far as it knows.
    Outside,
    Member,
    /// It is not the oldest any more, and gives the application time to stop its work.
    Leaving {
        until: Time,
    },
    /// It has asked to be removed, and votes until then.
    Left {
        until: Time,
    },
    /// Its view lacks it, and it waits until the members that it reaches have that view too.
    Removed {
        until: Time,
    },
    Ended {
        removal: Removal,
        is_confirmed: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Membership {
    pub(super) own: Record,
    pub(super) stage: Stage,
    /// The latest that this process knows. An outsider has that of the cluster which it wants to join.
    pub(super) view: Option<Arc<View>>,
    /// When its lease ends. `None` before the first one.
    pub(super) lease_end: Option<Time>,
    /// Whether something has happened that the application should see.
    pub(super) has_news: bool,
    /// Each message with its receivers.
    pub(super) outbox: Vec<(Vec<Address>, Message)>,
    /// Each that has arrived, with its sender and whether that wants a response.
    pub(super) handovers: Vec<(ProcessId, Handover, bool)>,
    /// Keeps a member that is leaving in its view, until its entities have moved.
    pub(super) is_handing_over: bool,
    /// Its wall clock at the last tick.
    pub(super) wall_clock: Term,
    pub(super) inheritance: Inheritance,
    /// What it leaves for the next process, once it has ended.
    pub(super) legacy: Option<Memory>,
    offer: Offer,
    voters: Voters,
    /// One for each member of the view, this one included.
    contacts: BTreeMap<ProcessId, Contact>,
    /// The other members, by the time at which their next ping is overdue. So an acknowledgement need not visit all contacts.
    due_pings: BTreeSet<(Time, ProcessId)>,
    /// The outsiders that ask to join, each with the time of its request and the number of the view that it had then.
    candidates: BTreeMap<Address, (Record, Time, u64)>,
    acceptor: Acceptor,
    round: Option<Round>,
    /// When this member begins a round, unless another one does.
    turn: Option<Time>,
    /// Whether it has asked for a view since the last tick.
    is_fetching: bool,
    /// When it has last heard a member again while it heard no winning set.
    reconnected: Time,
    search: Search,
    surrender: Option<Surrender>,
}

impl Membership {
    pub(super) fn new(now: Time, own: Record, voters: Voters) -> Self {
        Self {
            own,
            stage: Stage::Outside,
            view: None,
            lease_end: None,
            has_news: false,
            outbox: Vec::new(),
            handovers: Vec::new(),
            is_handing_over: false,
            wall_clock: Term::default(),
            inheritance: Inheritance::default(),
            legacy: None,
            offer: Offer::default(),
            voters,
            contacts: BTreeMap::new(),
            due_pings: BTreeSet::new(),
            candidates: BTreeMap::new(),
            acceptor: Acceptor::default(),
            round: None,
            turn: None,
            is_fetching: false,
            reconnected: Time::ZERO,
            search: Search::new(now),
            surrender: None,
        }
    }

    /// Call this once in each heartbeat interval. `census` counts only for an outsider.
    pub(super) fn tick(&mut self, now: Time, census: &Census) {
        self.is_fetching = false;
        if self.stage == Stage::Outside {
            self.discover(now, census);
        }
        self.advance_leaving(now);
        if self.is_in_view() {
            self.check_lease(now);
        }
        if self.is_in_view() {
            self.advance_surrender(now);
        }
        if self.is_in_view() {
            self.drive_round(now);
        }
        self.ping_all(now);
    }

    /// `ip` is where the message came from, if the network has IP addresses.
    pub(super) fn receive(
        &mut self,
        now: Time,
        address: &Address,
        ip: Option<IpAddr>,
        message: Message,
    ) {
        if self.has_ended() {
            return;
        }
        let Message { from, position, body } = message;
        let sender = Sender { address, ip, id: from, position };
        if matches!(self.stage, Stage::Removed { .. }) {
            return self.on_message_after_removal(now, sender);
        }
        if self.is_behind(position) && !matches!(body, Body::View(_) | Body::Farewell(_)) {
            self.fetch(address);
        }
        match body {
            Body::Ping(ping) => self.on_ping(now, sender, ping),
            Body::Ack(ack) if ack.to == self.own.id && ack.sent <= now => {
                self.on_ack(now, sender, ack)
            }
            Body::Fetch if self.is_in_view() => self.send_view(vec![address.clone()]),
            Body::View(view) => self.on_view(now, view),
            Body::Farewell(farewell) => self.on_farewell(now, sender, *farewell),
            Body::Paxos(step) if self.is_in_view() && self.shares_view(sender) => {
                self.on_paxos(now, sender, step);
            }
            Body::Handover { handover, is_request } => {
                self.on_handover(sender, handover, is_request)
            }
            Body::Ack(_) | Body::Fetch | Body::Paxos(_) | Body::Unknown => {}
        }
    }

    /// Whether this process is listed in its view, and takes part in the protocol.
    pub(super) fn is_in_view(&self) -> bool {
        matches!(self.stage, Stage::Member | Stage::Leaving { .. } | Stage::Left { .. })
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended { .. })
    }

    pub(super) fn members(&self) -> &[Member] {
        self.view.as_ref().map_or(&[], |view| &view.members)
    }

    /// Whether this process is a member, and so is one at `address`.
    pub(super) fn lists(&self, address: &Address) -> bool {
        self.is_in_view() && self.members().iter().any(|member| member.record.address == *address)
    }

    /// Until when no other process can be the oldest member.
    pub(super) fn oldest_until(&self) -> Option<Time> {
        let is_oldest =
            self.members().first().is_some_and(|member| member.record.id == self.own.id);
        self.lease_end.filter(|_| is_oldest && self.stage == Stage::Member)
    }

    fn position(&self) -> Option<Position> {
        self.view.as_deref().map(View::position)
    }

    /// Whether `position` is a later view of this process's cluster.
    fn is_behind(&self, position: Option<Position>) -> bool {
        let both = self.position().zip(position);
        both.is_some_and(|(own, other)| own.cluster == other.cluster && own.number < other.number)
    }

    fn shares_cluster(&self, position: Option<Position>) -> bool {
        self.position().zip(position).is_some_and(|(own, other)| own.cluster == other.cluster)
    }

    /// Whether `sender` has the same view as this process, and is listed in it.
    fn shares_view(&self, sender: Sender<'_>) -> bool {
        sender.position == self.position() && self.is_from_member(sender)
    }

    fn is_from_member(&self, sender: Sender<'_>) -> bool {
        self.shares_cluster(sender.position)
            && self.contacts.get(&sender.id).is_some_and(|it| it.address == *sender.address)
    }

    fn fetch(&mut self, from: &Address) {
        if !std::mem::replace(&mut self.is_fetching, true) {
            self.send(vec![from.clone()], Body::Fetch);
        }
    }

    fn on_view(&mut self, now: Time, view: View) {
        let admits_this_process =
            self.stage == Stage::Outside && view.member(self.own.id).is_some();
        let is_of_other_cluster = !self.shares_cluster(Some(view.position()));
        if self.is_behind(Some(view.position()))
            || (is_of_other_cluster && (admits_this_process || self.view.is_none()))
        {
            self.install(now, view);
        }
    }

    /// Makes a chosen view the present one.
    fn install(&mut self, now: Time, view: View) {
        let was_in_view = self.is_in_view();
        let is_listed = view.member(self.own.id).is_some();
        if !was_in_view {
            // Nothing that it has noted as an outsider says how long a member has been silent.
            self.contacts.clear();
            self.search.note_cluster(now);
            self.offer.other_term = self.inheritance.other_term(&view);
        }
        tracing::debug!(
            view = view.number,
            epoch = view.epoch,
            members = view.members.len(),
            voters = view.voters().count(),
            is_listed,
            "installing a view"
        );
        self.update_contacts(now, &view);
        self.voters.elect(&view);
        self.view = Some(Arc::new(view));
        self.reset_paxos();
        self.is_fetching = false;
        self.has_news = true;
        match (was_in_view, is_listed) {
            (true, false) => return self.on_removed_from_view(now),
            (false, true) => self.stage = Stage::Member,
            _ => {}
        }
        if is_listed {
            self.renew_lease(now);
        }
        if self.is_lease_stale(now) {
            self.ping_all(now);
        }
        self.propose_open_offers(now);
    }

    /// Each view has a Paxos instance of its own for its successor.
    fn reset_paxos(&mut self) {
        self.acceptor = Acceptor::default();
        self.round = None;
        self.turn = None;
    }

    /// The addresses of those other members whose ids are `chosen`.
    fn addresses(&self, chosen: impl Fn(ProcessId) -> bool) -> Vec<Address> {
        let others = self.contacts.iter().filter(|(id, _)| **id != self.own.id && chosen(**id));
        others.map(|(_, contact)| contact.address.clone()).collect()
    }

    fn ids(&self, chosen: impl Fn(&Contact) -> bool) -> BTreeSet<ProcessId> {
        self.contacts.iter().filter(|(_, contact)| chosen(contact)).map(|(id, _)| *id).collect()
    }

    fn send_view(&mut self, to: Vec<Address>) {
        if let Some(view) = self.view.as_deref() {
            self.send(to, Body::View(view.clone()));
        }
    }

    fn send(&mut self, to: Vec<Address>, body: Body) {
        if !to.is_empty() {
            self.outbox.push((to, Message { from: self.own.id, position: self.position(), body }));
        }
    }
}

/// The process that has sent a message.
#[derive(Debug, Clone, Copy)]
struct Sender<'a> {
    address: &'a Address,
    ip: Option<IpAddr>,
    id: ProcessId,
    position: Option<Position>,
}
