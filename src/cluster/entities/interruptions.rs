//! [`Interruptions`]: reports the entities that were cut short, thousands of them in one event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::node_state::NodeState;
use crate::telemetry::event::{Event, Interruption};
use crate::util::sync::Mutex;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Interruptions {
    node: Arc<NodeState>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By the name of the kind.
    unreported: BTreeMap<(String, Interruption), u64>,
    has_task: bool,
}

impl Interruptions {
    pub(super) fn new(node: &Arc<NodeState>) -> Arc<Self> {
        Arc::new(Self { node: Arc::clone(node), state: Mutex::default() })
    }

    pub(super) fn note(self: &Arc<Self>, kind: &str, cause: Interruption) {
        let mut state = self.state.lock();
        *state.unreported.entry((kind.into(), cause)).or_default() += 1;
        if !std::mem::replace(&mut state.has_task, true) {
            self.node.runtime.spawn(Arc::clone(self).keep_reporting());
        }
    }

    async fn keep_reporting(self: Arc<Self>) {
        loop {
            self.report();
            sleep(REPORT_INTERVAL).await;
            let mut state = self.state.lock();
            if state.unreported.is_empty() {
                state.has_task = false;
                return;
            }
        }
    }

    /// Reports all that were noted so far.
    pub(super) fn report(&self) {
        let unreported = std::mem::take(&mut self.state.lock().unreported);
        for ((kind, cause), count) in unreported {
            tracing::warn!(kind, count, %cause, "entities were interrupted");
            self.node.emit(Event::EntitiesInterrupted { kind, count, cause });
        }
    }
}
