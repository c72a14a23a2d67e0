//! What groups and membership protocols can ask about the seeds that have been found so far.

use std::collections::BTreeMap;

use super::{Entry, Seeds};
use crate::error::AssociationError;
use crate::wire::address::Address;

impl Seeds {
    /// Whether all seeds are known to be this node itself, as for the first node of a cluster.
    pub fn are_only_this_node(&self) -> bool {
        let own = &self.registry.node.address;
        let is_own = |record| {
            let found = self.records.get(record).and_then(|entry| entry.value.as_ref());
            found.is_some_and(|found| found.address == *own)
        };
        self.names
            .values()
            .all(|name| name.value.as_ref().is_some_and(|all| all.iter().all(is_own)))
    }

    /// Whether this node is the lowest seed: the lowest record of the lowest name leads to it. That does not depend on which other
    /// seeds respond, so all nodes with the same seeds agree on it.
    #[cfg(feature = "atomr")]
    pub(crate) fn is_this_node_lowest(&self) -> bool {
        let Some(records) = self.names.values().next().and_then(|name| name.value.as_ref()) else {
            return false;
        };
        let is_own = |record: &&Address| {
            let found = self.records.get(record).and_then(|entry| entry.value.as_ref());
            found.is_some_and(|found| found.address == self.registry.node.address)
        };
        // Nodes may listen on only one IP version, so only the records of one version are compared.
        let is_v6 = |record: &Address| record.host().contains(':');
        let own = records.iter().filter(is_own).min_by_key(|record| (is_v6(record), *record));
        own.is_some_and(|own| {
            records.iter().all(|other| is_v6(other) != is_v6(own) || own <= other)
        })
    }

    /// Whether each name was looked up, and each record was identified or has failed.
    pub(crate) fn are_all_tried(&self) -> bool {
        self.names.values().all(Entry::is_tried) && self.records.values().all(Entry::is_tried)
    }

    /// Whether a record at which no node has responded yet has a closed port.
    pub(crate) fn has_closed_port(&self) -> bool {
        let closed = Some(AssociationError::PortClosed.kind());
        let is_closed =
            |record| self.records.get(record).is_some_and(|entry| entry.error == closed);
        self.addresses().iter().any(|(record, is_known)| !is_known && is_closed(record))
    }

    /// The advertised address of the node behind each record with `true`, or the record itself with `false` while that is not known.
    pub(crate) fn addresses(&self) -> BTreeMap<Address, bool> {
        let found = |record: &Address| Some(&self.records.get(record)?.value.as_ref()?.address);
        let is_v6 = |record: &Address| record.host().contains(':');
        let mut addresses = BTreeMap::new();
        for records in self.names.values().filter_map(|name| name.value.as_ref()) {
            // A node may have a record of each IP version and listen on only one, so only one version can count the missing nodes.
            let score = |v6| {
                let records = records.iter().filter(move |record| is_v6(record) == v6);
                (records.clone().filter_map(found).count(), records.count())
            };
            let counts_v6 = score(true) > score(false);
            for record in records {
                if let Some(address) = found(record) {
                    addresses.insert(address.clone(), true);
                } else if is_v6(record) == counts_v6 {
                    addresses.entry(record.clone()).or_insert(false);
                }
            }
        }
        addresses
    }
}
