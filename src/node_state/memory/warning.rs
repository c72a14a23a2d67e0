//! Logs who holds the memory when work keeps waiting for it.

use std::sync::Weak;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep};

use super::Account;

/// A shortage has ended if nothing has lacked memory for so long.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const WARN_AFTER: Duration = Duration::from_secs(10);
const WARN_AGAIN: Duration = Duration::from_secs(60);

impl Account {
    /// Never ends.
    pub(crate) async fn warn_of_shortages(&self) {
        loop {
            self.denied.notified().await;
            let mut warn_at = Instant::now() + WARN_AFTER;
            while self.stays_short().await {
                if Instant::now() >= warn_at {
                    self.warn();
                    warn_at = Instant::now() + WARN_AGAIN;
                }
            }
        }
    }

    async fn stays_short(&self) -> bool {
        sleep(CHECK_INTERVAL).await;
        let was_denied = self.denied.notified().now_or_never().is_some();
        was_denied && self.is_under_pressure() || self.usage.waiters.load(Relaxed) > 0
    }

    fn warn(&self) {
        // Collected first, because dropping a holder takes the lock.
        let holders = Vec::from_iter(self.holders.lock().values().filter_map(Weak::upgrade));
        let largest = holders.into_iter().max_by_key(|holder| holder.held());
        let Some(largest) = largest else { return };
        tracing::warn!(
            largest_holder = %largest,
            held = largest.held(),
            used = self.used(),
            total_memory = self.total,
            "work has been waiting for memory: raise `total_memory`, or find out why the largest holder is slow"
        );
    }
}
