//! Notices that the application has stopped, although the transport goes on.
//!
//! Progress is any task of ours that the application's runtime gets to, and any message or call that a handler finishes. The first
//! alone is too rare, because a few actors with a backlog can keep all worker threads for longer than a lease.
//!
//! Neither shows a backlog that is local, because atomr has no hook for that. On Linux, the kernel at least says that a worker
//! thread runs. An endless loop looks the same, so that counts only for a while.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::protocol::Lease;
use crate::node_state::NodeState;
use crate::util::sync::Mutex;

/// For so many leases a running worker thread stands in for other signs of progress.
const MAX_BUSY_LEASES: u32 = 15;

#[derive(Default)]
pub(super) struct ProgressCheck {
    probe: Arc<Mutex<Probe>>,
    /// The worker thread's `schedstat`, which changes whenever that thread has run.
    schedstat: Option<Vec<u8>>,
    /// Counted in heartbeats, so that a pause of the whole process does not add to them.
    without_progress: Duration,
    blocked_for: Duration,
}

#[derive(Default)]
struct Probe {
    /// Whether its task waits for the application's runtime.
    is_waiting: bool,
    /// The thread on which it has last run, as a folder of `/proc`.
    worker: Option<PathBuf>,
}

impl ProgressCheck {
    /// Call this at each heartbeat. Returns whether there has been no progress for a whole `lease`.
    pub(super) fn has_stopped(&mut self, node: &NodeState, lease: Lease) -> bool {
        let has_run = !std::mem::replace(&mut self.probe.lock().is_waiting, true);
        if has_run {
            let probe = Arc::clone(&self.probe);
            node.application.spawn(async move {
                let worker = std::fs::read_link("/proc/thread-self").ok();
                *probe.lock() = Probe { is_waiting: false, worker };
            });
        }
        if node.take_progress() || has_run {
            self.without_progress = Duration::ZERO;
            self.blocked_for = Duration::ZERO;
            self.schedstat = None;
            return false;
        }
        if self.has_worker_run() {
            self.blocked_for = Duration::ZERO;
        }
        self.without_progress += lease.heartbeat_interval();
        self.blocked_for += lease.heartbeat_interval();
        self.blocked_for >= lease.length()
            || self.without_progress >= MAX_BUSY_LEASES * lease.length()
    }

    fn has_worker_run(&mut self) -> bool {
        let worker = self.probe.lock().worker.clone();
        let read = |worker| std::fs::read(Path::new("/proc").join(worker).join("schedstat")).ok();
        std::mem::replace(&mut self.schedstat, worker.and_then(read)) != self.schedstat
    }
}
