//! Tells messages whose handlers are stuck from those that are only slow. Stuck handlers may be waiting for further messages.
//!
//! Time is an argument, counted from any fixed moment.

use std::collections::BTreeMap;
use std::time::Duration;

/// Messages are stuck once they are so many seconds old, unless a slow one was freed within that time.
const STUCK_SECS: u64 = 3;
/// A quicker message is unrelated to the stuck ones, and shows no progress of theirs.
const SLOW: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// The bytes that are held, by the second in which they came.
    held: BTreeMap<u64, u64>,
    slow_freed: Option<Duration>,
}

impl Stalls {
    pub(super) fn add(&mut self, now: Duration, bytes: u64) {
        *self.held.entry(now.as_secs()).or_default() += bytes;
    }

    pub(super) fn remove(&mut self, now: Duration, added: Duration, bytes: u64) {
        let held = self.held.entry(added.as_secs()).or_default();
        *held = held.saturating_sub(bytes);
        if *held == 0 {
            self.held.remove(&added.as_secs());
        }
        if now >= added + SLOW {
            self.slow_freed = Some(now);
        }
    }

    pub(super) fn stuck_bytes(&self, now: Duration) -> u64 {
        let Some(before) = now.as_secs().checked_sub(STUCK_SECS) else { return 0 };
        if self.slow_freed.is_some_and(|freed| freed.as_secs() > before) {
            return 0;
        }
        self.held.range(..=before).map(|(_, bytes)| bytes).sum()
    }
}
