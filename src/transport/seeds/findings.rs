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

    /// Whether each name was looked up, and each record was identified or has failed.
    pub(crate) fn are_all_tried(&self) -> bool {
        self.names.values().all(Entry::is_tried) && self.records.values().all(Entry::is_tried)
    }

    /// Whether a record at which no node has responded yet has a closed port.
    pub(crate) fn has_closed_port(&self) -> bool {
        let closed = Some(AssociationError::PortClosed);
        let is_closed =
            |record| self.records.get(record).is_some_and(|entry| entry.error == closed);
        self.addresses().iter().any(|(record, is_known)| !is_known && is_closed(record))
    }

    /// The advertised address of the node behind each record with `true`, or the record itself with `false` while that is not known.
    pub(crate) fn addresses(&self) -> BTreeMap<Address, bool> {
        let mut addresses = BTreeMap::new();
        for record in self.names.values().flat_map(|name| self.counted_records(name)) {
            match self.found(record) {
                Some(address) => _ = addresses.insert(address.clone(), true),
                None => _ = addresses.entry(record.clone()).or_insert(false),
            }
        }
        addresses
    }

    /// The advertised address of the last node that has responded at `record`.
    pub(super) fn found(&self, record: &Address) -> Option<&Address> {
        Some(&self.records.get(record)?.value.as_ref()?.address)
    }

    /// A node may have a record of each IP version and listen on only one, so only one version can count the missing nodes.
    pub(super) fn counted_records<'a>(&self, name: &'a Entry<Vec<Address>>) -> Vec<&'a Address> {
        let is_v6 = |record: &Address| record.host().contains(':');
        let records = || name.value.iter().flatten();
        let score = |v6| {
            let records = records().filter(move |record| is_v6(record) == v6);
            (records.clone().filter_map(|record| self.found(record)).count(), records.count())
        };
        let counts_v6 = score(true) > score(false);
        records().filter(|it| self.found(it).is_some() || is_v6(it) == counts_v6).collect()
    }
}
