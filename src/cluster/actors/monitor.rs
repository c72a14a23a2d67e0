//! The task that checks the nodes on both sides of death watch. Its work grows with the nodes, and not with the watches.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::ActorsCore;
use crate::transport::Events;
use crate::util::tasks::Pulse;

/// How often the nodes are checked in each `idle_timeout`.
const CHECKS_PER_IDLE_TIMEOUT: u32 = 4;

impl ActorsCore {
    pub(super) fn start_monitor(&self) {
        self.monitor.call_once(|| {
            if let Some(transport) = self.transport.upgrade() {
                let period = self.node.config.idle_timeout / CHECKS_PER_IDLE_TIMEOUT;
                self.node.runtime.spawn(run(self.this.clone(), transport.events(), period));
            }
        });
    }
}

/// Ends with the node, or with the last user of `actors`.
async fn run(actors: Weak<ActorsCore>, mut events: Events, period: Duration) {
    let mut check_at = Instant::now() + period;
    let mut pulse = Pulse::new();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(check_at) => {
                let Some(actors) = actors.upgrade() else { return };
                let Some(transport) = actors.transport.upgrade() else { return };
                actors.check_watched_nodes(&transport, pulse.beat(period));
                actors.check_watching_nodes(&transport);
                check_at = Instant::now() + period;
            }
            event = events.recv() => {
                let (Some(event), Some(actors)) = (event, actors.upgrade()) else { return };
                actors.on_event(event);
            }
        }
    }
}
