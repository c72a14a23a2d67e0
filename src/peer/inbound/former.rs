//! Keeps the order of a target's tells across a restart of their sender.
//!
//! Handlers still finish the tells of the former process. The new process does not know which lanes those took, and may choose others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::lane::InboundLane;
use crate::wire::frame::Run;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The lanes whose handlers may still have tells of a former process.
pub(crate) struct FormerTells(pub(super) Vec<Arc<InboundLane>>);

impl FormerTells {
    /// Waits until none of them has a target in common with `run`.
    pub(crate) async fn wait_before(&mut self, run: &Run) {
        self.0.retain(|lane| lane.has_former_tells(|_| true));
        if self.0.is_empty() {
            return;
        }
        let targets = BTreeSet::from_iter(run.targets());
        while self.0.iter().any(|lane| lane.has_former_tells(|target| targets.contains(target))) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
