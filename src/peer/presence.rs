//! [`Presence`]: which process runs at a peer's address, and whether it can be reached. The actor cluster reads this, and locks nothing.

use super::Peer;
use crate::error::AssociationError;
use crate::telemetry::stats::PeerState;
use crate::wire::address::Incarnation;

/// A peer at one moment.
pub(crate) struct Presence {
    /// The latest process that this node has met there.
    pub(crate) process: Option<Incarnation>,
    pub(crate) is_connected: bool,
    /// How many associations there were so far.
    pub(crate) associations: u64,
    pub(crate) is_quarantined: bool,
    pub(crate) why_unreachable: Option<AssociationError>,
    /// The latest process that was [marked](Peer::mark_removed) as removed from the cluster.
    pub(crate) removed: Option<Incarnation>,
}

impl Peer {
    pub(crate) fn presence(&self) -> Presence {
        let status = self.core.status();
        Presence {
            process: status.incarnation,
            is_connected: status.link.is_some() && status.state == Some(PeerState::Connected),
            associations: status.associations,
            is_quarantined: status.quarantined.is_some(),
            why_unreachable: status.why_unreachable(),
            removed: status.removed,
        }
    }

    /// Waits until `read` returns something for the peer's presence. Cancel-safe.
    pub(crate) async fn wait_for_presence<T>(&self, read: impl Fn(Presence) -> Option<T>) -> T {
        loop {
            let changed = self.core.changed.notified();
            if let Some(value) = read(self.presence()) {
                return value;
            }
            changed.await;
        }
    }

    /// Why a request that has timed out may not have reached the peer.
    pub(crate) fn why_last_unreachable(&self) -> Option<AssociationError> {
        self.core.why_last_unreachable()
    }

    pub(crate) fn mark_removed(&self, process: Incarnation) {
        self.core.status().removed = Some(process);
        self.core.changed.notify_waiters();
    }
}
