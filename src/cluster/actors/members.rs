//! What a [`Cluster`](crate::atomr::Cluster) tells its actors.

use super::{ActorsCore, RemoteActors};
use crate::wire::address::{Address, Incarnation};

impl RemoteActors {
    /// Programs expose their actors after they have joined, so messages wait for that.
    pub(crate) fn on_joining(&self) {
        self.core.startup.prolong();
    }

    /// This node has joined, or never will. Without a membership of its own, it has no `members`.
    pub(crate) fn on_members(&self, members: impl Iterator<Item = Address>) {
        *self.core.members.lock() = members.collect();
        self.core.startup.end_soon();
    }
}

impl ActorsCore {
    pub(crate) fn on_removed(&self, member: &Address, process: Incarnation) {
        let transport = self.transport.upgrade();
        if let Some(peer) = transport.and_then(|transport| transport.known_peer(member)) {
            peer.mark_removed(process);
        }
    }
}
