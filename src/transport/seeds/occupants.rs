//! Who runs at each seed, and where certainly nobody does. Silence proves nothing, because a partition looks the same.

use std::net::IpAddr;

use super::Seeds;
use crate::error::AssociationError;
use crate::telemetry::stats::PeerState;
use crate::wire::address::Address;

#[derive(Debug)]
pub(crate) enum Occupant {
    /// The node with this advertised address.
    Node(Address),
    Nobody,
    /// The seed is a name that DNS does not know, although it knows this node. That answer may be an old one.
    Unregistered,
    /// The seed is a record that does not respond, for this reason.
    Unknown(String),
    /// The seed is a name whose lookup fails, for this reason.
    Unresolved(String),
}

fn is_loopback(record: &Address) -> bool {
    record.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

impl Seeds {
    /// Each record of the seeds, and each name that has none.
    pub(crate) fn occupants(&self) -> Vec<(Address, Occupant)> {
        let mut occupants = Vec::new();
        for (name, entry) in &self.names {
            let records = self.counted_records(entry).into_iter();
            occupants.extend(records.map(|record| (record.clone(), self.occupant(record))));
            let occupant = match &entry.error {
                _ if entry.value.is_some() => continue,
                _ if self.is_absent(name) => Occupant::Nobody,
                // A StatefulSet starts its pods in order, and a pod gets its name only then.
                Some(error) if error.is_unknown_name() && self.does_dns_know_this_node() => {
                    Occupant::Unregistered
                }
                Some(error) => Occupant::Unresolved(error.to_string()),
                None => Occupant::Unresolved("no response from DNS yet".into()),
            };
            occupants.push((name.clone(), occupant));
        }
        // Two names may have the same record.
        occupants.sort_by(|a, b| a.0.cmp(&b.0));
        occupants.dedup_by(|a, b| a.0 == b.0);
        occupants
    }

    fn occupant(&self, record: &Address) -> Occupant {
        if self.is_absent(record) {
            return Occupant::Nobody;
        }
        let is_on_this_host = || {
            is_loopback(record)
                || self.records_of_this_node().any(|own| own.host() == record.host())
        };
        match (self.records.get(record).and_then(|entry| entry.error.as_ref()), self.found(record))
        {
            // On another host, a firewall may say the same.
            (Some(AssociationError::PortClosed), _) if is_on_this_host() => Occupant::Nobody,
            (_, Some(address)) => Occupant::Node(address.clone()),
            (Some(error), None) => Occupant::Unknown(error.to_string()),
            (None, None) => Occupant::Unknown("no response yet".into()),
        }
    }

    /// Whether certainly no node runs at an `address` that this node dials, and that need not be a seed.
    pub(crate) fn is_vacant(&self, address: &Address) -> bool {
        let is_on_this_host = is_loopback(address)
            || address.host() == "localhost"
            || address.host() == self.registry.node.address.host();
        let is_closed = self.registry.get(address).is_some_and(|peer| {
            let status = peer.status();
            status.state != Some(PeerState::Connected)
                && matches!(status.last_error, Some(AssociationError::PortClosed))
        });
        self.is_absent(address) || (is_on_this_host && is_closed)
    }

    fn is_absent(&self, seed: &Address) -> bool {
        self.discovery.upgrade().is_some_and(|network| network.is_absent(seed))
    }

    fn is_this_node(&self, record: &Address) -> bool {
        self.found(record) == Some(&self.registry.node.address)
    }

    fn records_of_this_node(&self) -> impl Iterator<Item = &Address> {
        self.records.keys().filter(|record| self.is_this_node(record)).chain(&self.own_records)
    }

    fn does_dns_know_this_node(&self) -> bool {
        let mut names =
            self.names.iter().filter(|(name, _)| name.host().parse::<IpAddr>().is_err());
        names.any(|(name, entry)| match *name == self.registry.node.address {
            true => !self.own_records.is_empty(),
            false => {
                entry.error.is_none()
                    && entry.value.iter().flatten().any(|it| self.is_this_node(it))
            }
        })
    }

    /// Whether a name stands for a set of nodes, of which a resolver may return only some.
    pub(crate) fn may_hide_nodes(&self) -> bool {
        self.names.iter().any(|(name, entry)| {
            let records = self.counted_records(entry);
            let is_alias = |record: &&Address| {
                *record != name
                    && !is_loopback(record)
                    && self.found(record).is_some_and(|node| node != name)
            };
            (self.names.len() == 1 || records.len() > 1) && records.iter().any(is_alias)
        })
    }
}
