//! [`Link`]: the way to an owner in one epoch.

use std::sync::Arc;

use tokio::sync::Notify;

use super::tag::{Direction, Tag};
use crate::adapters::atomr::placement::ProcessId;
use crate::peer::Peer;

pub(super) struct Link {
    pub(super) owner: ProcessId,
    pub(super) epoch: u64,
    pub(super) peer: Peer,
    /// That of a message which is no ask.
    pub(super) tag: String,
    news: Arc<Notify>,
}

impl Link {
    pub(super) fn new(owner: ProcessId, epoch: u64, peer: Peer, news: &Arc<Notify>) -> Self {
        let tag = Tag { owner, epoch, ask: None, direction: Direction::ToOwner }.to_string();
        Self { owner, epoch, peer, tag, news: Arc::clone(news) }
    }

    pub(super) fn has_sent(&self, tag: Tag) -> bool {
        (tag.owner, tag.epoch) == (self.owner, self.epoch)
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
    peer.core.status().why_unreachable().is_none()
}

pub(super) async fn reachable(peer: &Peer) {
    loop {
        let changed = peer.core.changed.notified();
        if is_reachable(peer) {
            return;
        }
        changed.await;
    }
}
