//! [`Backlog`]: the calls to one peer that may go on after their quorum has returned.
//!
//! Then nobody awaits these calls, so nothing slows down the application that makes them, and no error tells it of a shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::node_state::log_limit::LogLimit;
use crate::util::sync::Mutex;

/// While the background calls hold so many bytes, only calls that their quorum needs start. That is two requests of the largest size.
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
    /// The calls in the background, and what they hold.
    calls: u64,
    bytes: usize,
    is_draining: bool,
    /// The calls that began before this node's shutdown, in the background or not.
    early: u64,
    /// The background calls that this node's shutdown has ended.
    interrupted: u64,
}

/// Counts one call until it is dropped.
pub(crate) struct Entry {
    backlog: Arc<Backlog>,
    is_early: bool,
    /// `Some` in the background.
    bytes: Option<usize>,
    is_interrupted: bool,
}

impl Backlog {
    pub(crate) fn add(self: Arc<Self>) -> Entry {
        let mut is_early = false;
        self.counts.send_if_modified(|counts| {
            is_early = !counts.is_draining;
            counts.early += u64::from(is_early);
            false
        });
        Entry { backlog: self, is_early, bytes: None, is_interrupted: false }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.counts.borrow().bytes >= MAX_BYTES
    }

    /// The numbers that decide whether it is full, for the log.
    pub(crate) fn describe(&self) -> String {
        let Counts { calls, bytes, .. } = *self.counts.borrow();
        format!("{calls} background calls hold {bytes} of {MAX_BYTES} bytes")
    }

    /// Whether the log may say again that the backlog is full.
    pub(crate) fn is_news(&self) -> bool {
        self.log.lock().line(Instant::now().into_std())
    }

    pub(crate) async fn has_capacity(&self) {
        let _ = self.counts.subscribe().wait_for(|counts| counts.bytes < MAX_BYTES).await;
    }

    /// Waits for the calls that have begun by now. An application that keeps making quorums would otherwise never let it end.
    pub(crate) fn drained(&self) -> impl Future<Output = ()> + use<> {
        self.counts.send_modify(|counts| counts.is_draining = true);
        let mut counts = self.counts.subscribe();
        async move { _ = counts.wait_for(|counts| counts.early == 0).await }
    }

    /// How many calls the end of the node interrupts or has interrupted, given all calls `in_flight`, which may include some of these.
    pub(super) fn interrupted(&self, in_flight: u64) -> u64 {
        let counts = self.counts.borrow();
        in_flight.max(counts.calls) + counts.interrupted
    }
}

impl Entry {
    /// Moves the call to the background.
    pub(crate) fn detach(&mut self, request_len: usize) {
        let bytes = *self.bytes.insert(request_len + BYTES_PER_CALL);
        self.backlog.counts.send_modify(|counts| {
            (counts.calls, counts.bytes) = (counts.calls + 1, counts.bytes + bytes);
        });
    }

    pub(crate) fn interrupt(mut self) {
        self.is_interrupted = true;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.backlog.counts.send_modify(|counts| {
            counts.calls -= u64::from(self.bytes.is_some());
            counts.bytes -= self.bytes.unwrap_or(0);
            counts.early -= u64::from(self.is_early);
            counts.interrupted += u64::from(self.is_interrupted);
        });
    }
}
