//! [`ByteSemaphore`]: a number of bytes that messages take in the order in which they ask.

use std::fmt;
use std::sync::Arc;

use super::sync::Semaphore;

/// Counts in whole grains of `GRAIN` bytes.
#[derive(Debug)]
pub(crate) struct ByteSemaphore<const GRAIN: usize> {
    grains: usize,
    free: Semaphore,
}

/// Dropping it gives its bytes back.
#[derive(Debug)]
pub(crate) struct BytePermit<const GRAIN: usize> {
    semaphore: Arc<ByteSemaphore<GRAIN>>,
    grains: u32,
}

impl<const GRAIN: usize> ByteSemaphore<GRAIN> {
    pub(crate) fn new(bytes: usize) -> Self {
        let grains = (bytes / GRAIN).min(Semaphore::MAX_PERMITS);
        Self { grains, free: Semaphore::new(grains) }
    }

    pub(crate) fn free(&self) -> usize {
        self.free.available_permits() * GRAIN
    }

    pub(crate) fn used(&self) -> usize {
        self.grains * GRAIN - self.free()
    }

    /// What a message of `bytes` takes, if one that is longer than the whole may pass alone.
    pub(crate) fn at_most_all(&self, bytes: usize) -> usize {
        bytes.min(self.grains * GRAIN)
    }

    pub(crate) fn try_acquire(self: &Arc<Self>, bytes: usize) -> Option<BytePermit<GRAIN>> {
        let grains = Self::grains_of(bytes);
        self.free.try_acquire_many(grains).ok()?.forget();
        Some(BytePermit { semaphore: Arc::clone(self), grains })
    }

    /// Cancel-safe.
    pub(crate) async fn acquire(self: &Arc<Self>, bytes: usize) -> BytePermit<GRAIN> {
        let grains = Self::grains_of(bytes);
        self.free.acquire_many(grains).await.expect("nobody closes the semaphore").forget();
        BytePermit { semaphore: Arc::clone(self), grains }
    }

    /// Takes back `bytes` that were [kept](BytePermit::keep).
    pub(crate) fn give_back(&self, bytes: usize) {
        self.free.add_permits(bytes / GRAIN);
    }

    /// The result fits, because a frame's length has 32 bits.
    fn grains_of(bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(GRAIN)).unwrap_or(u32::MAX)
    }
}

impl<const GRAIN: usize> BytePermit<GRAIN> {
    /// Returns its bytes, which the caller must [give back](ByteSemaphore::give_back).
    pub(crate) fn keep(mut self) -> usize {
        std::mem::take(&mut self.grains) as usize * GRAIN
    }
}

impl<const GRAIN: usize> Drop for BytePermit<GRAIN> {
    fn drop(&mut self) {
        self.semaphore.free.add_permits(self.grains as usize);
    }
}

impl<const GRAIN: usize> fmt::Display for ByteSemaphore<GRAIN> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.used(), self.grains * GRAIN)
    }
}
