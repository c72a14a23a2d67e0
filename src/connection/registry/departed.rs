//! Remembers the sessions of forgotten clients that may come back, because they have not said goodbye.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::peer::resumption::Resumption;
use crate::util::sync::Mutex;
use crate::wire::address::Address;

pub(crate) struct DepartedClients {
    limit: usize,
    /// How long an entry is needed. It is dropped when a later one is added.
    lifetime: Duration,
    /// The oldest comes first.
    entries: Mutex<VecDeque<Entry>>,
}

struct Entry {
    address: Address,
    since: Instant,
    resumption: Resumption,
}

impl DepartedClients {
    pub(crate) fn new(limit: usize, lifetime: Duration) -> Self {
        Self { limit, lifetime, entries: Mutex::default() }
    }

    /// Returns `false` if the list is full. No entry makes way early, because it may be all that prevents a duplicate tell.
    pub(crate) fn try_put(&self, address: &Address, resumption: Resumption) -> bool {
        let mut entries = self.entries.lock();
        while entries.pop_front_if(|oldest| oldest.since.elapsed() >= self.lifetime).is_some() {}
        if entries.len() >= self.limit {
            return false;
        }
        entries.push_back(Entry { address: address.clone(), since: Instant::now(), resumption });
        true
    }

    /// Removes the entry for `address` and returns it, because the client is known again.
    pub(crate) fn take(&self, address: &Address) -> Option<Resumption> {
        let mut entries = self.entries.lock();
        let at = entries.iter().rposition(|entry| entry.address == *address)?;
        entries.remove(at).map(|entry| entry.resumption)
    }
}
