//! The envelopes that this library adds to the gossip of atomr's daemons, which merge them like any other.

use std::collections::HashMap;

use atomr_cluster::{
    GossipPdu, Member, MemberStatus, MembershipState, Reachability, ReachabilityStatus, VectorClock,
};
use atomr_core::actor::Address as AtomrAddress;

use crate::wire::address::{Address, Incarnation};

/// The scheme of the observer in a reachability record that names a departed incarnation. Daemons ignore received records.
const INCARNATION: &str = "incarnation";

/// The same for a record that names a quarantined one.
const QUARANTINE: &str = "quarantine";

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

/// An envelope in which a member speaks for itself.
pub(super) fn own_entry(member: Member) -> GossipPdu {
    envelope(&member.address.clone(), member, Reachability::new())
}

/// An envelope with only the entry of a member for which the daemon at `from` was told to `join`. It also shows the node's own filter
/// that there is a daemon.
pub(super) fn introduction(from: &AtomrAddress, member: Member) -> GossipPdu {
    let mut marker = Reachability::new();
    marker.reachable(member.address.clone(), member.address.clone());
    envelope(from, member, marker)
}

fn envelope(from: &AtomrAddress, member: Member, reachability: Reachability) -> GossipPdu {
    // The clock must not claim to know any other node.
    let mut version = VectorClock::new();
    if member.address == *from {
        version.tick(&from.to_string());
    }
    let state = MembershipState { members: vec![member], reachability };
    GossipPdu::Envelope { from: from.to_string(), version, state }
}

pub(super) fn is_departing(member: &Member) -> bool {
    use MemberStatus::{Down, Exiting, Leaving, Removed};
    matches!(member.status, Leaving | Exiting | Down | Removed)
}

/// Says which process the departing entry of `member` is about.
pub(super) fn name_incarnation(
    state: &mut MembershipState,
    member: &Member,
    incarnation: Option<Incarnation>,
) {
    if let Some(incarnation) = incarnation {
        add_record(state, INCARNATION, &member.address, incarnation);
    }
}

/// Says that the sender refuses this process at `member` for good.
pub(super) fn name_quarantine(
    state: &mut MembershipState,
    member: &AtomrAddress,
    incarnation: Incarnation,
) {
    add_record(state, QUARANTINE, member, incarnation);
}

/// Removes the records that [`name_incarnation`] has added, and returns what they say.
pub(super) fn take_incarnations(state: &mut MembershipState) -> HashMap<AtomrAddress, Incarnation> {
    take_records(state, INCARNATION)
}

/// The same for [`name_quarantine`].
pub(super) fn take_quarantines(state: &mut MembershipState) -> HashMap<AtomrAddress, Incarnation> {
    take_records(state, QUARANTINE)
}

fn add_record(
    state: &mut MembershipState,
    scheme: &str,
    member: &AtomrAddress,
    Incarnation(number): Incarnation,
) {
    let observer =
        AtomrAddress { protocol: scheme.into(), ..AtomrAddress::local(number.to_string()) };
    state.reachability.terminated(observer, member.clone());
}

fn take_records(state: &mut MembershipState, scheme: &str) -> HashMap<AtomrAddress, Incarnation> {
    let records = state.reachability.records.extract_if(|(observer, _), status| {
        observer.protocol == scheme && *status == ReachabilityStatus::Terminated
    });
    let parse = |observer: AtomrAddress| observer.system.parse().ok().map(Incarnation);
    records.filter_map(|((observer, member), _)| Some((member, parse(observer)?))).collect()
}
