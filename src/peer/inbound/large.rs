//! Limits how much memory large frames from one peer take.

use std::fmt;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The capacity that all lanes from one peer share for large frames. A frame gets its capacity when it begins to
/// arrive, and gives it back when the handler has finished with it. Without this limit every lane could hold a
/// frame of the largest size.
#[derive(Debug, Clone)]
pub(crate) struct LargeFrames {
    /// Counted in units of [`GRAIN`] bytes.
    capacity: Arc<Semaphore>,
    all: u32,
    /// Frames up to this length are not large. They need no capacity here.
    above: usize,
}

/// The capacity of one large frame. Dropping it gives the capacity back.
pub(crate) type Grant = OwnedSemaphorePermit;

/// The unit in which the capacity is counted, in bytes.
const GRAIN: usize = 1024;

impl LargeFrames {
    pub(crate) fn new(above: usize, bytes: usize) -> Self {
        let all = u32::try_from(bytes / GRAIN).unwrap_or(u32::MAX);
        let all = all.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Self { capacity: Arc::new(Semaphore::new(all as usize)), all, above }
    }

    /// Waits for capacity for a frame of `len` bytes. Calls are served in order. Returns `None` if the frame is not
    /// large. Cancel-safe.
    pub(crate) async fn grant(&self, len: usize) -> Option<Grant> {
        if len <= self.above {
            return None;
        }
        // The semaphore is never closed.
        Arc::clone(&self.capacity).acquire_many_owned(self.grains(len)).await.ok()
    }

    /// Whether a large frame of `len` bytes would get its capacity at once.
    pub(crate) fn has_capacity(&self, len: usize) -> bool {
        self.capacity.available_permits() >= self.grains(len) as usize
    }

    fn grains(&self, len: usize) -> u32 {
        u32::try_from(len.div_ceil(GRAIN)).unwrap_or(u32::MAX).min(self.all)
    }
}

impl fmt::Display for LargeFrames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.all as usize;
        write!(f, "{} of {} bytes", (all - self.capacity.available_permits()) * GRAIN, all * GRAIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_frames_share_their_budget_and_small_ones_need_none() {
        const MIB: usize = 1 << 20;
        let large = LargeFrames::new(MIB, 32 * MIB);
        assert!(large.grant(MIB).await.is_none());
        let first = large.grant(16 * MIB + 4).await.expect("a large one");
        let limit = std::time::Duration::from_secs(1);
        let second = tokio::time::timeout(limit, large.grant(16 * MIB)).await;
        assert!(second.is_err(), "no capacity for a second one");
        assert!(large.grant(MIB).await.is_none(), "small ones do not wait");
        drop(first);
        assert!(large.grant(usize::MAX).await.is_some(), "one larger than the capacity takes all");
    }
}
