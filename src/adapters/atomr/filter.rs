//! Corrects the gossip that atomr's daemon receives.
//!
//! The daemon overwrites each entry with the one that arrived last, and forgets whom it has removed. So the entry of a member that
//! has left or was downed would circulate for ever, and also remove the next process at its address. The filter has these rules:
//!
//! * A departure reaches the daemon once. The node where it begins sends it to all members, with the incarnation that it is about.
//! * Other nodes can introduce a member, but only that member can change its entry, or bring it back after a departure.
//! * A node that has departed corrects whoever still lists it.
//!
//! A program gives the node only the daemon's inbox. So the filter learns the daemon's list as a peer would, by asking for it.

use std::any::Any;
use std::collections::HashMap;

use atomr_cluster::{
    GossipPdu, Member, MemberStatus, MembershipState, ReachabilityStatus, VectorClock,
};
use atomr_core::actor::Address as AtomrAddress;
use futures_util::FutureExt;

use super::{lost_member, send_unfiltered};
use crate::messaging::sink::{GossipInbox, GossipReceiver, Handover};
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::Mutex;
use crate::wire::address::{Address, Incarnation};
use crate::wire::frame;

/// The scheme of the observer in a reachability record that names a departed incarnation. Daemons ignore received records.
const INCARNATION: &str = "incarnation";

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
        self.inbox.put(own, request).now_or_never();
    }

    fn on_receive(&self, from: &Address, pdu: &mut GossipPdu) {
        let Some(transport) = self.transport.upgrade() else { return };
        let mut ledger = self.ledger.lock();
        match pdu {
            GossipPdu::Envelope { state, version, .. } => {
                let from = AtomrAddress::from(from);
                let incarnations = take_incarnations(state);
                let is_member =
                    state.members.iter().any(|it| it.address == from && !is_departing(it));
                if let Some(departure) = ledger.departed.get_mut(&from) {
                    departure.is_untold &= is_member || version.versions.is_empty();
                }
                state.members.retain(|member| {
                    if is_departing(member) {
                        let incarnation = incarnations.get(&member.address).copied();
                        ledger.admits_departure(&transport, member, incarnation)
                    } else {
                        !ledger.has_daemon || ledger.admits_member(&transport, &from, member)
                    }
                });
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
    fn receive<'a>(&'a self, from: &'a Address, frame: &'a [u8]) -> Handover<'a> {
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
        let statuses: HashMap<_, _> = members.iter().map(|it| (&it.address, it.status)).collect();
        for member in members.iter().filter(|member| !is_departing(member)) {
            let incarnation = incarnation_of(transport, &member.address);
            self.departed.remove(&member.address);
            self.listed
                .insert(member.address.clone(), Entry { member: member.clone(), incarnation });
        }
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
        // A notice would wait out a partition, and then remove a member that the other side has never lost.
        let is_lost = |member: &AtomrAddress| lost_member(transport, member).is_some();
        for member in self.listed.keys().filter(|member| !is_lost(member)) {
            entry.send(transport, member);
        }
        self.listed.remove(address);
        self.departed.insert(address.clone(), Departure { entry, is_untold: is_lost(address) });
    }

    fn admits_departure(
        &mut self,
        transport: &ClusterTransport,
        member: &Member,
        incarnation: Option<Incarnation>,
    ) -> bool {
        if incarnation.is_some() && incarnation < incarnation_of(transport, &member.address) {
            return false;
        }
        if self.has_daemon && self.departed.contains_key(&member.address) {
            return false;
        }
        let listed = self.listed.remove(&member.address);
        let incarnation = incarnation.or(listed.and_then(|entry| entry.incarnation));
        let entry = Entry { member: member.clone(), incarnation };
        self.departed.insert(member.address.clone(), Departure { entry, is_untold: false });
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
        let Some(Departure { entry, is_untold }) = self.departed.get(address) else {
            return true;
        };
        if *address == self.own {
            entry.send(transport, from);
            return false;
        }
        if address == from {
            if !*is_untold || has_restarted(entry) {
                return true;
            }
            entry.send(transport, from);
        }
        // Its response shows whether it counts itself a member.
        let request = GossipPdu::Merge { from: self.own.to_string(), version: VectorClock::new() };
        send_if_quic(transport, address, &request);
        false
    }
}

impl Entry {
    fn send(&self, transport: &ClusterTransport, to: &AtomrAddress) {
        send_if_quic(transport, to, &notice(transport.address(), &self.member, self.incarnation));
    }
}

/// A daemon may still list addresses of atomr's TCP transport.
fn send_if_quic(transport: &ClusterTransport, to: &AtomrAddress, pdu: &GossipPdu) {
    if Address::try_from(to).is_ok() {
        send_unfiltered(transport, to, pdu);
    }
}

/// An envelope with only the entry of a departing member. Its clock is empty, because it is not the sender's list.
pub(super) fn notice(
    from: &Address,
    member: &Member,
    incarnation: Option<Incarnation>,
) -> GossipPdu {
    let mut state = MembershipState::new();
    state.members.push(member.clone());
    name_incarnation(&mut state, member, incarnation);
    GossipPdu::Envelope { from: from.to_string(), version: VectorClock::new(), state }
}

/// An envelope with only the entry of a joining daemon. It also tells the node's own filter that there is a daemon.
pub(super) fn introduction(member: Member) -> GossipPdu {
    let from = member.address.to_string();
    // The clock must not claim to know any other node.
    let mut version = VectorClock::new();
    version.tick(&from);
    let mut state = MembershipState::new();
    state.reachability.reachable(member.address.clone(), member.address.clone());
    state.members.push(member);
    GossipPdu::Envelope { from, version, state }
}

/// A daemon's own envelopes have no reachability records.
fn is_introduction(state: &MembershipState) -> bool {
    let [Member { address, .. }] = &state.members[..] else { return false };
    state.reachability.records.contains_key(&(address.clone(), address.clone()))
}

pub(super) fn is_departing(member: &Member) -> bool {
    use MemberStatus::{Down, Exiting, Leaving, Removed};
    matches!(member.status, Leaving | Exiting | Down | Removed)
}

/// The latest process at `member` that this node was connected to.
fn incarnation_of(transport: &ClusterTransport, member: &AtomrAddress) -> Option<Incarnation> {
    let address = Address::try_from(member).ok()?;
    if address == *transport.address() {
        return Some(transport.incarnation());
    }
    transport.registry().get(&address)?.status().incarnation
}

fn name_incarnation(
    state: &mut MembershipState,
    member: &Member,
    incarnation: Option<Incarnation>,
) {
    if let Some(Incarnation(number)) = incarnation {
        let observer = AtomrAddress {
            protocol: INCARNATION.into(),
            ..AtomrAddress::local(number.to_string())
        };
        state.reachability.terminated(observer, member.address.clone());
    }
}

/// Removes the records that [`name_incarnation`] has added, and returns what they say.
fn take_incarnations(state: &mut MembershipState) -> HashMap<AtomrAddress, Incarnation> {
    let records = state.reachability.records.extract_if(|(observer, _), status| {
        observer.protocol == INCARNATION && *status == ReachabilityStatus::Terminated
    });
    let parse = |observer: AtomrAddress| observer.system.parse().ok().map(Incarnation);
    records.filter_map(|((observer, member), _)| Some((member, parse(observer)?))).collect()
}
