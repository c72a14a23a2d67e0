//! What a [`Cluster`](crate::atomr::Cluster) tells its actors.

use super::RemoteActors;
use crate::wire::address::{Address, Incarnation};

impl RemoteActors {
    /// Programs expose their actors after they have joined, so messages wait for that.
    pub(in crate::adapters::atomr) fn on_joining(&self) {
        self.inner.startup.prolong();
    }

    /// This node has joined, or never will. Without a membership of its own, it has no `members`.
    pub(in crate::adapters::atomr) fn on_members(&self, members: impl Iterator<Item = Address>) {
        *self.inner.members.lock() = members.collect();
        self.inner.startup.end_soon();
    }

    pub(in crate::adapters::atomr) fn on_removed(&self, member: &Address, process: Incarnation) {
        let transport = self.inner.transport.upgrade();
        if let Some(peer) = transport.and_then(|transport| transport.registry().get(member)) {
            peer.status().removed = Some(process);
            peer.changed.notify_waiters();
        }
    }
}
