//! Decides when a peer gets this node's context. It may hold a token, so only a request makes it travel.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::shared::{PeerCore, SentContext};
use crate::payload::context::NodeContext;

impl PeerCore {
    /// The context of the process that sends this peer's requests now.
    pub(crate) fn sender_context(&self) -> Arc<NodeContext> {
        match &self.node.parent {
            Some(own) => Arc::clone(&own.context),
            None => self.inbound.context(),
        }
    }

    /// Starts over for a new connection.
    pub(crate) fn reset_sent_context(&self) {
        self.sent_context.required.store(0, Ordering::Release);
        self.sent_context.confirmed.store(0, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Returns whether the peer has this `version` or a later one. If not, has the control lane send it.
    pub(super) fn require_context(&self, version: u64) -> bool {
        let SentContext { required, confirmed } = &self.sent_context;
        let is_confirmed = confirmed.load(Ordering::Acquire) >= version;
        if !is_confirmed && required.fetch_max(version, Ordering::AcqRel) < version {
            self.inbound.ack_soon();
        }
        is_confirmed
    }

    /// Sends the context if tells are unacknowledged, because they may wait for their handler at the peer.
    pub(crate) fn send_context_for_pending_tells(&self) {
        if !self.is_settled() {
            self.send_context();
        }
    }

    /// Sends the context over the present connection, unless the peer has it.
    pub(crate) fn send_context(&self) {
        self.require_context(self.node.context.version());
    }

    /// Sends the context, and waits until the peer has it. A request that left earlier could overtake it.
    pub(crate) async fn context_confirmed(&self) {
        let version = self.node.context.version();
        while !self.require_context(version) {
            let changed = self.changed.notified();
            if !self.require_context(version) {
                changed.await;
            }
        }
    }

    /// The version that the control lane has to send.
    pub(crate) fn required_context(&self) -> u64 {
        self.sent_context.required.load(Ordering::Acquire)
    }

    pub(crate) fn on_context_seen(&self, version: u64) {
        self.sent_context.confirmed.fetch_max(version, Ordering::AcqRel);
        self.changed.notify_waiters();
    }
}
