//! [`Tenure`]: until when this node is the oldest member, and may run entities.

use std::sync::atomic::AtomicBool;

use super::clock::Clock;
use super::protocol::Time;
use crate::util::sync::Mutex;

/// What the application reads without waiting for its runtime.
#[derive(Debug)]
pub(super) struct Tenure {
    pub(super) clock: Clock,
    /// Until when this node is certainly the oldest member. It passes even if the driver does not run, as in a paused process.
    pub(super) oldest_until: Mutex<Option<Time>>,
    /// Until when it may start the handlers of entities.
    pub(super) hosts_until: Mutex<Option<Time>>,
    /// Whether the application has called `leave`, of which the driver may not know yet.
    pub(super) is_leaving: AtomicBool,
}

impl Tenure {
    pub(super) fn holds(&self, until: &Mutex<Option<Time>>) -> bool {
        let until = *until.lock();
        until.is_some_and(|until| self.clock.now() < until)
    }
}
