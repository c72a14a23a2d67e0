//! Limits how much memory large frames from one peer take.

use std::sync::Arc;

use crate::util::byte_semaphore::{BytePermit, ByteSemaphore};

/// The capacity that all lanes from one peer share for large frames. A frame gets its capacity when it begins to
/// arrive, and gives it back when the handler has finished with it. Without this limit every lane could hold a
/// frame of the largest size.
#[derive(Debug, Clone)]
pub(crate) struct LargeFrames {
    capacity: Arc<ByteSemaphore<GRAIN>>,
    /// Frames up to this length are not large. They need no capacity here.
    above: usize,
}

/// The capacity of one large frame. Dropping it gives the capacity back.
pub(crate) type Grant = BytePermit<GRAIN>;

/// The unit in which the capacity is counted, in bytes.
const GRAIN: usize = 1024;

impl LargeFrames {
    pub(crate) fn new(above: usize, bytes: usize) -> Self {
        Self { capacity: Arc::new(ByteSemaphore::new(bytes)), above }
    }

    /// Waits for capacity for a frame of `len` bytes. Calls are served in order. Returns `None` if the frame is not
    /// large. Cancel-safe.
    pub(crate) async fn grant(&self, len: usize) -> Option<Grant> {
        if len <= self.above {
            return None;
        }
        Some(self.capacity.acquire(self.capacity.at_most_all(len)).await)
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
