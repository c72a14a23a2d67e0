//! Keeps the order of a target's tells across a restart of their sender.
//!
//! Handlers still finish the tells of the former process. The new process does not know which lanes those took, and may choose others.
//! So its tells wait for a former handler by their target, and not by their lane.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::lane::InboundLane;
use crate::wire::frame::Run;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// So many busy handlers of former processes may stand beside the present one of a lane. Each holds memory.
const MAX_FORMER_HANDLERS: usize = 1;

/// The lanes whose handlers may still have tells of a former process.
pub(crate) struct FormerTells(pub(super) Vec<Arc<InboundLane>>);

impl FormerTells {
    /// Waits until none of them has a target in common with `run`, which came in `lane`. A sender with one lane orders all its tells.
    pub(crate) async fn wait_before(&mut self, run: &Run, lane: &InboundLane, is_only_lane: bool) {
        self.0.retain(|lane| lane.former_handlers(|_| true) > 0);
        if self.0.is_empty() {
            return;
        }
        let targets = BTreeSet::from_iter(run.targets());
        let matters = |target: &_| is_only_lane || targets.contains(target);
        while lane.former_handlers(|_| true) > MAX_FORMER_HANDLERS
            || self.0.iter().any(|lane| lane.former_handlers(matters) > 0)
        {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
