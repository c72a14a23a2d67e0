//! Notices that the application has stopped, although the transport goes on.
//!
//! Progress is any task of ours that the application's runtime gets to, and any message or call that a handler finishes. The first
//! alone is too rare, because a few actors with a backlog can keep all worker threads for longer than a lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::protocol::Lease;
use crate::node_state::NodeState;

#[derive(Default)]
pub(super) struct ProgressCheck {
    /// Whether a task waits for the application's runtime.
    is_probing: Arc<AtomicBool>,
    /// Counted in heartbeats, so that a pause of the whole process does not add to it.
    stopped_for: Duration,
}

impl ProgressCheck {
    /// Call this at each heartbeat. Returns whether there has been no progress for a whole `lease`.
    pub(super) fn has_stopped(&mut self, node: &NodeState, lease: Lease) -> bool {
        let has_run = !self.is_probing.swap(true, Ordering::Relaxed);
        if has_run {
            let is_probing = Arc::clone(&self.is_probing);
            node.application.spawn(async move { is_probing.store(false, Ordering::Relaxed) });
        }
        if node.take_progress() || has_run {
            self.stopped_for = Duration::ZERO;
        } else {
            self.stopped_for += lease.heartbeat_interval();
        }
        self.stopped_for >= lease.length()
    }
}
