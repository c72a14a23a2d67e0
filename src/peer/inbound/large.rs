//! Limits how much memory large frames from one peer take.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::node_state::memory::{Class, Lease, PeerMemory};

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
    /// Frames may need the node's memory too.
    shared: Option<(Arc<PeerMemory>, Class)>,
}

/// The capacity of one large frame. Dropping it gives the capacity back.
#[derive(Debug)]
pub(crate) struct Grant {
    _peer: Option<OwnedSemaphorePermit>,
    _node: Option<Box<Lease>>,
    is_backed: bool,
}

impl Grant {
    /// Whether `total_memory` has room for the frame, so that the frame's buffer may be allocated at once.
    pub(crate) fn is_backed(&self) -> bool {
        self.is_backed
    }
}

/// The unit in which the capacity is counted, in bytes.
const GRAIN: usize = 1024;

impl LargeFrames {
    pub(crate) fn new(above: usize, bytes: usize) -> Self {
        let all = u32::try_from(bytes / GRAIN).unwrap_or(u32::MAX);
        let all = all.min(u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX));
        Self { capacity: Arc::new(Semaphore::new(all as usize)), all, above, shared: None }
    }

    /// Also draws on the node's memory.
    pub(crate) fn within(self, memory: &Arc<PeerMemory>, class: Class) -> Self {
        Self { shared: Some((Arc::clone(memory), class)), ..self }
    }

    /// The node's memory, if it has a `total_memory`.
    pub(crate) fn bounded_memory(&self) -> Option<&PeerMemory> {
        self.shared.as_ref().map(|(memory, _)| &**memory).filter(|memory| memory.is_bounded())
    }

    /// Waits for capacity for a frame of `len` bytes. Calls are served in order. Returns `None` if the frame is not
    /// large. Cancel-safe.
    pub(crate) async fn grant(&self, len: usize) -> Option<Grant> {
        let shared = self.shared.as_ref().filter(|(memory, class)| memory.covers(*class, len));
        let is_backed = shared.is_some_and(|(memory, _)| memory.is_bounded());
        if len <= self.above && !is_backed {
            return None;
        }
        // Boxed, to keep the futures of small messages small.
        Box::pin(async move {
            // The peer's first, so that a frame which waits for it takes nothing from other peers.
            let mut grant = Grant { _peer: self.of_peer(len).await, _node: None, is_backed };
            if let Some((memory, class)) = shared {
                grant._node = Some(memory.lease(*class, len).await.into());
            }
            Some(grant)
        })
        .await
    }

    async fn of_peer(&self, len: usize) -> Option<OwnedSemaphorePermit> {
        if len <= self.above {
            return None;
        }
        let grains = u32::try_from(len.div_ceil(GRAIN)).unwrap_or(u32::MAX).min(self.all);
        // The semaphore is never closed.
        Arc::clone(&self.capacity).acquire_many_owned(grains).await.ok()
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
        large.grant(usize::MAX).await.expect("all of the capacity, for one larger than it");
    }
}
