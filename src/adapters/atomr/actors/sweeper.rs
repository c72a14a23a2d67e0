//! [`Sweeper`]: stops the sentries of actors whose end atomr did not report.
//!
//! atomr drops a watch request that arrives after an actor was told to stop, and notifies no watcher if `pre_start` or
//! `post_stop` panics. Then only polling shows that the actor has ended.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Exposed;
use crate::util::sync::Mutex;

const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Lengthens the interval with the number of actors, which bounds the share of CPU time.
const INTERVAL_PER_ACTOR: Duration = Duration::from_micros(20);

/// The actors whose sentries run, including those whose path another actor has taken. One task polls them while there
/// are any.
#[derive(Clone, Default)]
pub(super) struct Sweeper(Arc<Mutex<Vec<Arc<Exposed>>>>);

impl Sweeper {
    pub(super) fn add(&self, exposed: Arc<Exposed>) {
        let mut all = self.0.lock();
        all.push(exposed);
        if all.len() == 1 {
            tokio::spawn(self.clone().run());
        }
    }

    async fn run(self) {
        while let left @ 1.. = self.sweep() {
            sleep(MIN_INTERVAL.max(INTERVAL_PER_ACTOR * left)).await;
        }
    }

    /// Returns how many actors are left.
    fn sweep(&self) -> u32 {
        let mut all = self.0.lock();
        all.retain(|exposed| {
            let ended = exposed.actor.has_ended();
            if ended {
                exposed.sentry.stop();
            }
            !ended && !exposed.sentry.is_terminated()
        });
        all.len().try_into().unwrap_or(u32::MAX)
    }
}
