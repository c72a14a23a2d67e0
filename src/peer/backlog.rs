//! [`Backlog`]: the calls to one peer that go on after their quorum has returned.
//!
//! Nobody awaits these calls, so nothing slows down the application that makes them, and no error tells it of a shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::node_state::log_limit::LogLimit;
use crate::util::sync::Mutex;

/// No further call of a quorum starts while the backlog has so many bytes. That is two requests of the largest size.
const MAX_BYTES: usize = 32 << 20;

/// What a call takes beside its request, in bytes.
const BYTES_PER_CALL: usize = 4096;

pub(crate) struct Backlog {
    counts: watch::Sender<Counts>,
    log: Mutex<LogLimit>,
}

impl Default for Backlog {
    fn default() -> Self {
        let log = Mutex::new(LogLimit::new(1, Duration::from_secs(60)));
        Self { counts: watch::Sender::default(), log }
    }
}

#[derive(Default)]
struct Counts {
    calls: u64,
    bytes: usize,
    /// The calls that this node's shutdown has ended.
    interrupted: u64,
}

/// Counts one call until it is dropped.
pub(crate) struct Entry {
    backlog: Arc<Backlog>,
    bytes: usize,
    is_interrupted: bool,
}

impl Backlog {
    pub(crate) fn add(self: &Arc<Self>, request_len: usize) -> Entry {
        let bytes = request_len + BYTES_PER_CALL;
        self.counts.send_modify(|counts| {
            (counts.calls, counts.bytes) = (counts.calls + 1, counts.bytes + bytes);
        });
        Entry { backlog: Arc::clone(self), bytes, is_interrupted: false }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.counts.borrow().bytes >= MAX_BYTES
    }

    /// Whether the log may say again that the backlog is full.
    pub(crate) fn is_news(&self) -> bool {
        self.log.lock().line(Instant::now().into_std())
    }

    pub(crate) async fn has_capacity(&self) {
        let _ = self.counts.subscribe().wait_for(|counts| counts.bytes < MAX_BYTES).await;
    }

    pub(crate) async fn drained(&self) {
        let _ = self.counts.subscribe().wait_for(|counts| counts.calls == 0).await;
    }

    /// How many calls the end of the node interrupts or has interrupted, given all calls `in_flight`, which may include some of these.
    pub(super) fn interrupted(&self, in_flight: u64) -> u64 {
        let counts = self.counts.borrow();
        in_flight.max(counts.calls) + counts.interrupted
    }
}

impl Entry {
    pub(crate) fn interrupt(mut self) {
        self.is_interrupted = true;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.backlog.counts.send_modify(|counts| {
            (counts.calls, counts.bytes) = (counts.calls - 1, counts.bytes - self.bytes);
            counts.interrupted += u64::from(self.is_interrupted);
        });
    }
}
