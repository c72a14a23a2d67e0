//! The lock of a tell lane, which lets the node's own tasks go before senders.
//!
//! A sender copies its tell under the lock, and a mutex is not fair. So a loop of large tells would keep the lane's writer out
//! until the lane is full. The writer would block its worker thread for as long, and with it the tasks that carry gossip.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::sync::{Mutex, MutexGuard};

#[derive(Debug)]
pub(super) struct PriorityMutex<T> {
    value: Mutex<T>,
    /// Held by the task that waits with priority.
    turnstile: Mutex<()>,
    /// Whether the turnstile is held. It saves each tell a second lock.
    closed: AtomicBool,
}

impl<T> PriorityMutex<T> {
    pub(super) fn new(value: T) -> Self {
        Self { value: Mutex::new(value), turnstile: Mutex::new(()), closed: AtomicBool::new(false) }
    }

    /// Waits for at most one [`lock_low`](Self::lock_low) of each other thread.
    pub(super) fn lock(&self) -> MutexGuard<'_, T> {
        let _turnstile = self.turnstile.lock();
        self.closed.store(true, Relaxed);
        let guard = self.value.lock();
        self.closed.store(false, Relaxed);
        guard
    }

    /// Locks with low priority.
    pub(super) fn lock_low(&self) -> MutexGuard<'_, T> {
        if self.closed.load(Relaxed) {
            drop(self.turnstile.lock());
        }
        self.value.lock()
    }

    #[cfg(test)]
    pub(super) fn has_waiter(&self) -> bool {
        self.closed.load(Relaxed)
    }
}
