//! Notices that the peer has stopped a sending stream, without `SendStream::stopped`.
//!
//! Once that future is pending, quinn keeps a record until the stream is acknowledged to its end, or stopped. If this side
//! resets the stream, the record stays for the life of the connection. So a stream that may yet be reset is probed instead.

use std::sync::Arc;
use std::time::Duration;

use quinn::Connection;
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep};

use crate::backend::BidiError;

/// The time between probes doubles from the first to the last.
const FIRST_INTERVAL: Duration = Duration::from_millis(5);
const LAST_INTERVAL: Duration = Duration::from_millis(100);

/// The same for a byte stream, whose stop the peer announces. These probes are only for an announcement that has overtaken the stream's opening.
const ANNOUNCED_INTERVAL: Duration = Duration::from_secs(60);

/// What a [`StopWatcher`] needs of its sending stream.
pub(super) trait Watched: Send + Sync {
    /// Set when nothing more can be sent.
    fn end_signal(&self) -> &SetOnce<Result<(), BidiError>>;

    /// Notified when the end is near.
    fn ending(&self) -> &Notify;

    /// Ends the stream if it is acknowledged to its end, or was stopped. Returns `false` if quinn does not tell now.
    ///
    /// Probing an open stream sends an empty frame, so that needs a STOP_SENDING on the connection as a `suspicion`.
    fn probe(&self, suspicion: bool) -> bool;

    /// Takes the end that quinn knows already, which leaves no record.
    fn settle(&self);

    /// Ends the stream if it is still open when its watcher ends, which happens with the runtime.
    fn abandon(&self);
}

/// Watches one stream until it has ended. Dropping it ends the stream, because nobody else would wake its waiters.
pub(super) struct StopWatcher {
    pub(super) outbound: Arc<dyn Watched>,
    /// Whether the peer announces that it stops this stream.
    pub(super) is_announced: bool,
}

impl StopWatcher {
    /// All watchers of a connection keep time from its `start`, so that their probes share packets.
    pub(super) async fn run(self, connection: Connection, start: Instant) {
        let mut interval = if self.is_announced { 10 * LAST_INTERVAL } else { FIRST_INTERVAL };
        let mut last_interval = if self.is_announced { ANNOUNCED_INTERVAL } else { LAST_INTERVAL };
        let mut seen = 0;
        loop {
            let stops = connection.stats().frame_rx.stop_sending;
            if self.outbound.probe(stops != seen) {
                seen = stops;
            }
            let phase = (start.elapsed().as_nanos() % interval.as_nanos()) as u64;
            tokio::select! {
                biased;
                _ = self.outbound.end_signal().wait() => return,
                _ = connection.closed() => return self.outbound.settle(),
                () = self.outbound.ending().notified() => {
                    interval = FIRST_INTERVAL;
                    last_interval = LAST_INTERVAL;
                }
                () = sleep(interval - Duration::from_nanos(phase)) => interval = last_interval.min(2 * interval),
            }
        }
    }
}

impl Drop for StopWatcher {
    fn drop(&mut self) {
        self.outbound.abandon();
    }
}
