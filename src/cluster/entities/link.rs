//! [`Link`]: the way to an owner in one epoch.

use std::sync::Arc;

use tokio::sync::Notify;

use super::Region;
use super::placement::ProcessId;
use crate::peer::Peer;
use crate::wire::address::Incarnation;
use crate::wire::mailbox::OwnerHeader;

pub(super) struct Link {
    pub(super) owner: ProcessId,
    pub(super) epoch: u64,
    pub(super) peer: Peer,
    sender: Incarnation,
    news: Arc<Notify>,
}

impl Link {
    pub(super) fn new(owner: ProcessId, epoch: u64, peer: Peer, region: &Region) -> Self {
        Self { owner, epoch, peer, sender: region.node.incarnation, news: Arc::clone(&region.news) }
    }

    /// That of each message that is sent on it.
    pub(super) fn header(&self) -> OwnerHeader {
        OwnerHeader { process: self.owner.0, epoch: self.epoch, sender: self.sender.0 }
    }
}

/// An owner that is leaving waits for this.
impl Drop for Link {
    fn drop(&mut self) {
        self.news.notify_one();
    }
}

/// Routes hold their messages for an owner that is unreachable. If it has crashed, only those that were sent before are in doubt.
pub(super) fn is_reachable(peer: &Peer) -> bool {
    peer.presence().why_unreachable.is_none()
}

pub(super) async fn reachable(peer: &Peer) {
    peer.wait_for_presence(|presence| presence.why_unreachable.is_none().then_some(())).await;
}
