//! How a member refuses atomr's own daemon. The daemon's adapter uses the same marks.

use std::time::UNIX_EPOCH;

use atomr_cluster::{GossipPdu, Member, MembershipState, VectorClock};
use atomr_core::actor::Address as AtomrAddress;

use crate::wire::address::Address;

/// Whether `state` announces a daemon's `join`. A daemon's own envelopes have no reachability records.
pub(crate) fn is_introduction(state: &MembershipState) -> bool {
    let [Member { address, .. }] = &state.members[..] else { return false };
    state.reachability.records.contains_key(&(address.clone(), address.clone()))
}

/// The response to a daemon's request to join. The daemon merges its clock, where `join_through` finds it.
pub(super) fn refusal(own: &Address, daemon: &Address) -> GossipPdu {
    // The time makes each refusal greater than the one before.
    let micros = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    let versions = [(refusal_key(&own.into(), &daemon.into()), micros)].into();
    GossipPdu::Envelope {
        from: own.to_string(),
        version: VectorClock { versions },
        state: MembershipState::new(),
    }
}

pub(crate) fn refusal_key(seed: &AtomrAddress, daemon: &AtomrAddress) -> String {
    format!("{seed} refuses {daemon}")
}
