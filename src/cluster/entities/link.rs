//! [`Link`]: the way to an owner in one epoch.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::Region;
use super::placement::ProcessId;
use crate::error::AssociationError;
use crate::peer::Peer;
use crate::wire::address::Incarnation;
use crate::wire::mailbox::OwnerHeader;

/// How long a member that leaves waits for a sender whose connection is open, but silent. A peer is unreachable after half a second of
/// silence, which a short pause or a burst on a slow link causes too. A sender that has crashed delays the leave by this time.
const MAX_SILENCE: Duration = Duration::from_secs(3);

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

/// Waits until a member that leaves should stop waiting for the messages of `peer`. Cancel-safe.
pub(in crate::cluster) async fn stays_unreachable(peer: &Peer) {
    let is_silent = |reason: &_| matches!(reason, AssociationError::Silent(_));
    while is_silent(&peer.wait_for_presence(|presence| presence.why_unreachable).await) {
        let silence_ends = peer
            .wait_for_presence(|it| it.why_unreachable.filter(is_silent).is_none().then_some(()));
        if timeout(MAX_SILENCE, silence_ends).await.is_err() {
            return;
        }
    }
}
