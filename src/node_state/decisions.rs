//! Logs why work is shed, refused or held back, at the level DEBUG.
//!
//! An overloaded node makes such decisions by the thousand. So each place in the code has a rate limit, which the nodes of a process share.

use std::time::{Duration, Instant};

use super::log_limit::LogLimit;
use crate::util::sync::Mutex;

/// Each place may write so many lines at once, and then one in each [`REFILL`].
const BURST_LINES: u32 = 10;
const REFILL: Duration = Duration::from_secs(1);

/// The rate limit of one place in the code.
pub(crate) struct Site(Mutex<LogLimit>);

impl Site {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(LogLimit::new(BURST_LINES, REFILL)))
    }

    /// If a line may be written now, returns how many were suppressed before it.
    pub(crate) fn line(&self) -> Option<u64> {
        let mut limit = self.0.lock();
        limit.line(Instant::now()).then(|| limit.take_left_out())
    }
}

/// Whether [`log_decision`] may write a line here.
macro_rules! logs_decisions {
    () => {
        // `tracing::enabled!` does not ask the `log` logger, which gets the events while there is no subscriber.
        tracing::enabled!(tracing::Level::DEBUG) || log::log_enabled!(log::Level::Debug)
    };
}
pub(crate) use logs_decisions;

/// Like `tracing::debug!`, with a rate limit. The arguments are evaluated only for a line that is written.
///
/// The subscriber may ask a peer for its statistics. So hold no lock of a pool, of the peer's status or of quinn.
macro_rules! log_decision {
    ($($event:tt)+) => {
        if $crate::node_state::decisions::logs_decisions!() {
            static SITE: $crate::node_state::decisions::Site =
                $crate::node_state::decisions::Site::new();
            if let Some(suppressed) = SITE.line() {
                tracing::debug!(suppressed, $($event)+);
            }
        }
    };
}
pub(crate) use log_decision;
