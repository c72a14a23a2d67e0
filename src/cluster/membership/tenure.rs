//! [`Tenure`]: until when this node is the oldest member, and may run entities.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use super::clock::Clock;
use super::protocol::Time;
use crate::wire::mailbox::micros;

/// What the application reads without waiting for its runtime.
#[derive(Debug)]
pub(super) struct Tenure {
    pub(super) clock: Clock,
    /// Until when this node is certainly the oldest member. It passes even if the driver does not run, as in a paused process.
    pub(super) oldest_until: Expiry,
    /// Until when it may start the handlers of entities.
    pub(super) hosts_until: Expiry,
    /// Whether the application has called `leave`, of which the driver may not know yet.
    pub(super) is_leaving: AtomicBool,
}

/// The time at which a right ends, rounded down to microseconds, or 0 if this node lacks the right.
///
/// Each handler of an entity reads one. With a lock, all cores would write to the same memory.
#[derive(Debug, Default)]
pub(super) struct Expiry(AtomicU64);

impl Expiry {
    /// Returns whether that is a change.
    pub(super) fn set(&self, until: Option<Time>) -> bool {
        let until = until.map_or(0, micros);
        self.0.swap(until, SeqCst) != until
    }
}

impl Tenure {
    pub(super) fn holds(&self, expiry: &Expiry) -> bool {
        let until = Time::from_micros(expiry.0.load(SeqCst));
        self.clock.now() < until
    }
}
