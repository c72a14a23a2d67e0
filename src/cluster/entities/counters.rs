//! [`Counters`]: what the entities of one kind have done on this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::telemetry::stats::KindStats;

/// The fields are those of [`KindStats`].
#[derive(Default)]
pub(super) struct Counters {
    pub(super) live: Counter,
    pub(super) starts: Counter,
    pub(super) failed_starts: Counter,
    pub(super) panics: Counter,
    pub(super) expired_asks: Counter,
    pub(super) waiting: Counter,
    pub(super) handler_micros: Counter,
}

#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    pub(super) fn subtract(&self, count: u64) {
        self.0.fetch_sub(count, Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Counters {
    pub(super) fn read(&self, name: &Arc<str>) -> KindStats {
        KindStats {
            name: Arc::clone(name),
            live: self.live.get(),
            starts: self.starts.get(),
            failed_starts: self.failed_starts.get(),
            panics: self.panics.get(),
            expired_asks: self.expired_asks.get(),
            waiting: self.waiting.get(),
            handler_micros: self.handler_micros.get(),
        }
    }
}
