//! Turns what the node has found out about its seeds into a [`Census`], for the decision to found a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use super::protocol::{Census, Time};
use crate::error::AssociationError;
use crate::telemetry::stats::PeerState;
use crate::transport::ClusterTransport;
use crate::transport::seeds::{Occupant, Seeds};
use crate::wire::address::Address;

/// For how long a record counts after DNS has last returned it. Some resolvers return a few records of many each time.
const RECORD_MEMORY: Duration = Duration::from_secs(35);

#[derive(Debug, Default)]
pub(super) struct CensusTaker {
    /// Each record, with its state and the time when DNS has last returned it.
    records: BTreeMap<Address, (Occupant, Time)>,
}

impl CensusTaker {
    pub(super) fn take(
        &mut self,
        now: Time,
        seeds: &Seeds,
        node: &ClusterTransport,
        former_voters: &[Address],
    ) -> Census {
        let mut census = Census {
            may_hide_seeds: seeds.may_hide_nodes(),
            refused_by: refusing_peer(node),
            vacant_voters: former_voters.iter().filter(|it| seeds.is_vacant(it)).cloned().collect(),
            ..Census::default()
        };
        self.records.retain(|_, (occupant, seen)| {
            matches!(occupant, Occupant::Node(_) | Occupant::Unknown(_))
                && now < *seen + RECORD_MEMORY
        });
        self.records.extend(seeds.occupants().into_iter().map(|(seed, it)| (seed, (it, now))));
        for (seed, (occupant, _)) in &self.records {
            match occupant {
                Occupant::Node(address) if address == node.address() => census.is_seed = true,
                Occupant::Node(address) => _ = census.running.insert(address.clone()),
                Occupant::Nobody => census.vacant += 1,
                Occupant::Unregistered => census.unregistered += 1,
                Occupant::Unresolved(why) | Occupant::Unknown(why) => {
                    census.unknown.insert(seed.clone(), why.clone());
                }
            }
        }
        census
    }
}

/// A peer that takes this process for a stale one, as after a restart with the clock set back.
fn refusing_peer(node: &ClusterTransport) -> Option<Address> {
    use AssociationError::{Outdated, Quarantined, Stale};
    let mut unconnected =
        node.peers().into_iter().filter(|peer| peer.state != PeerState::Connected);
    let refusing = unconnected
        .find(|peer| matches!(peer.last_error, Some(Outdated(_) | Quarantined | Stale { .. })));
    refusing.map(|peer| peer.address)
}
