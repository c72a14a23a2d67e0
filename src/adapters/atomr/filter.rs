//! Corrects the gossip that atomr's daemon receives.
//!
//! The daemon overwrites each entry with the one that arrived last, and forgets whom it has removed. So the entry of a member that
//! has left or was downed would circulate for ever, and also remove the next process at its address. The filter has these rules:
//!
//! * The node where a departure begins sends a notice to all members, with the incarnation that it is about. The daemon gets it once.
//! * What other nodes repeat of it is hearsay, which counts only if this node cannot reach that member either.
//! * A notice passes a quarantine on. Otherwise the node that was first to down a lost member would be the only one to refuse it.
//! * Other nodes can name a new member, but only that member can change its entry. After a departure, only its own word or a
//!   new `join` brings it back.
//! * A node that has departed corrects whoever still lists it.
//! * A leaver's entry has no incarnation in the list of a node that never knew one. The next process at its address ignores it, and
//!   corrects whoever drops it.
//!
//! A program gives the node only the daemon's inbox. So the filter learns the daemon's list as a peer would, by asking for it.

use std::any::Any;
use std::collections::HashMap;

use atomr_cluster::{GossipPdu, Member, MemberStatus, MembershipState, VectorClock};
use atomr_core::actor::Address as AtomrAddress;
use futures_util::FutureExt;
use tokio::task::unconstrained;

use super::lost_members::lost_member;
use super::notices::{
    introduction, is_departing, name_incarnation, name_quarantine, notice, own_entry,
    take_incarnations, take_quarantines,
};
use super::send_unfiltered;
use crate::cluster::daemon::is_introduction;
use crate::messaging::sink::{GossipInbox, GossipReceiver, Handover};
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};
use crate::wire::frame;

struct Filter {
    inbox: GossipInbox<GossipPdu>,
    transport: WeakTransport,
    ledger: Mutex<Ledger>,
}

struct Ledger {
    own: AtomrAddress,
    /// This node's own counter in the last `Status` that it sent.
    clock: Option<u64>,
    /// Whether a daemon has reported its list. Until then the inbox may belong to something else, which wants all gossip.
    has_daemon: bool,
    /// Whether old nodes have said that this node is leaving, which is about its previous process.
    is_taken_for_leaver: bool,
    /// How often the daemon was asked for its list, and how often it has responded.
    requests: u64,
    responses: u64,
    listed: HashMap<AtomrAddress, Entry>,
    departed: HashMap<AtomrAddress, Departure>,
}

struct Entry {
    member: Member,
    /// `None` if this node was never connected to the member.
    incarnation: Option<Incarnation>,
}

struct Departure {
    entry: Entry,
    /// Whether it was downed here while it could not be reached, and has yet to show that it knows.
    is_untold: bool,
    /// Whether gossip has brought it back, and the daemon has yet to report that.
    is_returning: bool,
    /// The responses up to this number were requested before the departure.
    requests: u64,
}

/// Puts the filter in front of an inbox for atomr's gossip, and returns any other inbox as it is.
pub(in crate::adapters) fn wrap(
    transport: &ClusterTransport,
    receiver: Box<dyn GossipReceiver>,
) -> Box<dyn GossipReceiver> {
    if !(&*receiver as &dyn Any).is::<GossipInbox<GossipPdu>>() {
        return receiver;
    }
    let inbox = *(receiver as Box<dyn Any>).downcast().expect("the type was checked");
    let ledger = Mutex::new(Ledger {
        own: transport.address().into(),
        clock: None,
        has_daemon: false,
        is_taken_for_leaver: false,
        requests: 0,
        responses: 0,
        listed: HashMap::new(),
        departed: HashMap::new(),
    });
    Box::new(Filter { inbox, transport: transport.downgrade(), ledger })
}

/// Shows outgoing gossip to the node's filter, if it has one.
pub(super) fn on_send(transport: &ClusterTransport, target: &AtomrAddress, pdu: &mut GossipPdu) {
    let Some(receiver) = transport.handlers().gossip.inbox.get() else { return };
    let Some(filter) = (&**receiver as &dyn Any).downcast_ref::<Filter>() else { return };
    let mut ledger = filter.ledger.lock();
    match pdu {
        GossipPdu::Status { from, version } if *from == ledger.own.to_string() => {
            // A daemon advances its counter in each round, just after it has removed members.
            let clock = version.versions.get(from).copied();
            let before = std::mem::replace(&mut ledger.clock, clock);
            drop(ledger);
            if before.is_some() && before < clock {
                filter.ask_for_list(transport);
            }
        }
        GossipPdu::Envelope { state, .. } if is_introduction(state) => {
            drop(ledger);
            filter.ask_for_list(transport);
        }
        GossipPdu::Envelope { state, .. } if *target == ledger.own => {
            ledger.on_list(transport, &state.members);
        }
        GossipPdu::Envelope { state, .. } => {
            for member in state.members.clone().into_iter().filter(is_departing) {
                ledger.on_own_departure(transport, &member.address, member.status);
                let departure = ledger.departed.get(&member.address);
                name_incarnation(state, &member, departure.and_then(|it| it.entry.incarnation));
            }
        }
        _ => {}
    }
}

impl Filter {
    /// The daemon responds with an envelope to the node's own address.
    fn ask_for_list(&self, transport: &ClusterTransport) {
        let own = transport.address();
        let request = GossipPdu::Merge { from: own.to_string(), version: VectorClock::new() };
        // If the inbox is full, the next round asks again.
        if unconstrained(self.inbox.put(own, request)).now_or_never().is_some() {
            self.ledger.lock().requests += 1;
        }
    }

    fn on_receive(&self, from: &Address, pdu: &mut GossipPdu) {
        let Some(transport) = self.transport.upgrade() else { return };
        let mut ledger = self.ledger.lock();
        match pdu {
            GossipPdu::Envelope { state, version, .. } => {
                let is_list = !version.versions.is_empty();
                ledger.on_envelope(&transport, &from.into(), state, is_list);
            }
            // A daemon that has removed its last peer sends no `Status` of its own.
            GossipPdu::Status { .. } if ledger.has_daemon => {
                drop(ledger);
                self.ask_for_list(&transport);
            }
            _ => {}
        }
    }
}

impl GossipReceiver for Filter {
    fn receive<'a>(&'a self, from: &'a Address, frame: &'a [u8], _checksum: u64) -> Handover<'a> {
        Box::pin(async move {
            let mut pdu = frame::decode_gossip(frame)?;
            self.on_receive(from, &mut pdu);
            self.inbox.put(from, pdu).await;
            Ok(())
        })
    }
}

impl Ledger {
    /// Takes the daemon's present list.
    fn on_list(&mut self, transport: &ClusterTransport, members: &[Member]) {
        self.has_daemon = true;
        self.responses += 1;
        for member in members.iter().filter(|member| !is_departing(member)) {
            let address = &member.address;
            if self.departed.get(address).is_some_and(|it| self.responses <= it.requests) {
                continue;
            }
            // Otherwise the application has called `join` for it, which the others would not believe.
            if self.departed.remove(address).is_some_and(|departure| !departure.is_returning) {
                let pdu = introduction(&self.own, member.clone());
                self.send_to_members(transport, &pdu);
                send_if_quic(transport, address, &pdu);
            }
            let incarnation = incarnation_of(transport, address);
            self.listed.insert(address.clone(), Entry { member: member.clone(), incarnation });
        }
        let statuses: HashMap<_, _> = members.iter().map(|it| (&it.address, it.status)).collect();
        for address in Vec::from_iter(self.listed.keys().cloned()) {
            // A downed member is gone from the list after one round.
            let status = statuses.get(&address).copied().unwrap_or(MemberStatus::Down);
            self.on_own_departure(transport, &address, status);
        }
    }

    /// Tells the members if the daemon itself has given a listed member a departing `status`.
    fn on_own_departure(
        &mut self,
        transport: &ClusterTransport,
        address: &AtomrAddress,
        status: MemberStatus,
    ) {
        let Some(entry) = self.listed.get(address) else { return };
        let entry = Entry { member: entry.member.copy_with_status(status), ..*entry };
        if !is_departing(&entry.member) {
            return;
        }
        self.send_to_members(transport, &notice_of(transport, &entry));
        self.depart(entry, is_lost(transport, address));
    }

    fn send_to_members(&self, transport: &ClusterTransport, pdu: &GossipPdu) {
        // A notice would wait out a partition, and then remove a member that the other side has never lost.
        for member in self.listed.keys().filter(|member| !is_lost(transport, member)) {
            send_if_quic(transport, member, pdu);
        }
    }

    fn depart(&mut self, mut entry: Entry, is_untold: bool) {
        let address = entry.member.address.clone();
        let listed = self.listed.remove(&address);
        entry.incarnation = entry.incarnation.or(listed.and_then(|listed| listed.incarnation));
        let departure =
            Departure { entry, is_untold, is_returning: false, requests: self.requests };
        self.departed.insert(address, departure);
    }

    /// Leaves in `state` what the daemon should get. `is_list`: whether it is the sender's list, and not a notice.
    fn on_envelope(
        &mut self,
        transport: &ClusterTransport,
        from: &AtomrAddress,
        state: &mut MembershipState,
        is_list: bool,
    ) {
        let lists = |address: &AtomrAddress| {
            state.members.iter().any(|it| it.address == *address && !is_departing(it))
        };
        if let Some(departure) = self.departed.get_mut(from).filter(|_| is_list && !lists(from)) {
            departure.is_untold = false;
        }
        if self.is_taken_for_leaver
            && is_list
            && !lists(&self.own)
            && let Some(own) = self.listed.get(&self.own)
        {
            send_if_quic(transport, from, &own_entry(own.member.clone()));
        }
        if is_introduction(state) {
            if let Some(departure) = self.departed.get_mut(&state.members[0].address) {
                departure.is_returning = true;
            }
            return;
        }
        for (member, incarnation) in take_quarantines(state) {
            if self.listed.contains_key(from) && member != self.own {
                quarantine_if_latest(transport, &member, incarnation);
            }
        }
        let mut incarnations = take_incarnations(state);
        state.members.retain(|member| {
            if !is_departing(member) {
                return !self.has_daemon || self.admits_member(transport, from, member);
            }
            // An entry without an incarnation has to count, because its sender may never have known one.
            if is_list && member.address != *from && incarnations.contains_key(&member.address) {
                return false;
            }
            if is_list && member.address == self.own && member.status != MemberStatus::Down {
                self.is_taken_for_leaver = true;
                return false;
            }
            // A member that this node does not list yet may leave too. Without an incarnation in the response, it would take
            // its entry for that of a previous process, and correct it.
            let of_sender = || incarnation_of(transport, from).filter(|_| member.address == *from);
            let incarnation = incarnations.remove(&member.address).or_else(of_sender);
            self.admits_departure(transport, Entry { member: member.clone(), incarnation })
        });
        for (address, incarnation) in incarnations {
            if let Some(listed) = self.listed.get(&address).filter(|_| is_lost(transport, &address))
            {
                let member = listed.member.copy_with_status(MemberStatus::Down);
                let entry = Entry { member: member.clone(), incarnation: Some(incarnation) };
                if self.admits_departure(transport, entry) {
                    state.members.push(member);
                }
            }
        }
    }

    fn admits_departure(&mut self, transport: &ClusterTransport, entry: Entry) -> bool {
        let address = &entry.member.address;
        let is_outdated =
            entry.incarnation.is_some() && entry.incarnation < incarnation_of(transport, address);
        let is_known = self.departed.get(address).is_some_and(|known| !known.is_returning);
        if is_outdated || (is_known && self.has_daemon) {
            return false;
        }
        self.depart(entry, false);
        true
    }

    fn admits_member(
        &mut self,
        transport: &ClusterTransport,
        from: &AtomrAddress,
        member: &Member,
    ) -> bool {
        let address = &member.address;
        let has_restarted = |entry: &Entry| entry.incarnation != incarnation_of(transport, address);
        if let Some(entry) = self.listed.get(address) {
            // The same entry again would undo a `down` that the daemon has not reported yet.
            return address == from && (entry.member != *member || has_restarted(entry));
        }
        let Some(departure) = self.departed.get_mut(address) else { return true };
        let entry = &departure.entry;
        if address == from && (!departure.is_untold || has_restarted(entry)) {
            departure.is_returning = true;
            return true;
        }
        let mut correction = notice_of(transport, entry);
        if let GossipPdu::Envelope { state, .. } = &mut correction
            && address != from
            && *address != self.own
        {
            // The incarnation alone is hearsay, which old nodes ignore.
            state.members.clear();
        }
        send_if_quic(transport, from, &correction);
        // Its response shows whether it counts itself a member.
        let request = GossipPdu::Merge { from: self.own.to_string(), version: VectorClock::new() };
        send_if_quic(transport, address, &request);
        false
    }
}

fn notice_of(transport: &ClusterTransport, entry: &Entry) -> GossipPdu {
    let mut pdu = notice(transport.address(), &entry.member, entry.incarnation);
    let quarantined = quarantined_at(transport, &entry.member.address);
    if let (GossipPdu::Envelope { state, .. }, Some(incarnation)) = (&mut pdu, quarantined) {
        name_quarantine(state, &entry.member.address, incarnation);
    }
    pdu
}

fn quarantined_at(transport: &ClusterTransport, member: &AtomrAddress) -> Option<Incarnation> {
    let peer = transport.registry().get(&Address::try_from(member).ok()?)?;
    let status = peer.status();
    status.quarantine.max(status.quarantined)
}

fn quarantine_if_latest(transport: &ClusterTransport, member: &AtomrAddress, process: Incarnation) {
    if incarnation_of(transport, member) == Some(process)
        && let Ok(address) = Address::try_from(member)
        && let Ok(peer) = transport.peer(&address)
    {
        peer.quarantine(process);
    }
}

fn is_lost(transport: &ClusterTransport, member: &AtomrAddress) -> bool {
    lost_member(transport, member).is_some()
}

/// A daemon may still list addresses of atomr's TCP transport.
fn send_if_quic(transport: &ClusterTransport, to: &AtomrAddress, pdu: &GossipPdu) {
    if Address::try_from(to).is_ok() {
        send_unfiltered(transport, to, pdu);
    }
}

/// The latest process at `member` that this node was connected to.
fn incarnation_of(transport: &ClusterTransport, member: &AtomrAddress) -> Option<Incarnation> {
    let address = Address::try_from(member).ok()?;
    if address == *transport.address() {
        return Some(transport.incarnation());
    }
    transport.registry().get(&address)?.status().incarnation
}
