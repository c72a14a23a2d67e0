//! Limits how many calls or byte streams are in flight in one direction.
//!
//! Work that holds a permit must never wait for a permit of the same pool. So every [`Tier`] but the first has a reserve
//! that no other can take: the innermost calls can always finish, and then those that wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::wire::bidi::{MAX_DEPTH, Tier};

/// How many of Raft's calls may be in flight. The application's calls may wait for Raft, so Raft must not wait for
/// them. A Raft group has up to three.
pub(crate) const RESERVED: u32 = 32;

/// The permit of one call or stream. It is free again when that has ended and the transport has sent all of it.
pub(crate) type Permit = Arc<OwnedSemaphorePermit>;

/// A fixed number of permits, served in order.
pub(crate) struct Permits {
    free: Arc<Semaphore>,
    total: u32,
}

impl Permits {
    pub(crate) fn new(total: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(total as usize)), total }
    }

    /// Cancel-safe.
    pub(crate) async fn acquire(&self) -> Permit {
        match Arc::clone(&self.free).acquire_owned().await {
            Ok(permit) => Arc::new(permit),
            Err(_) => unreachable!("the semaphore is never closed"),
        }
    }

    pub(crate) fn try_acquire(&self) -> Option<Permit> {
        Arc::clone(&self.free).try_acquire_owned().ok().map(Arc::new)
    }

    pub(crate) fn in_use(&self) -> u64 {
        u64::from(self.total) - self.free.available_permits() as u64
    }
}

/// Shared permits, and the reserve of each tier.
pub(crate) struct Pool {
    shared: Permits,
    /// Only one outermost call at a time queues for `shared`, so nested ones overtake the others.
    turnstile: Permits,
    nested: [Permits; MAX_DEPTH as usize],
    spare: Permits,
    reserved: Permits,
    granted: AtomicU64,
}

impl Pool {
    pub(crate) fn for_calls(limit: u32) -> Self {
        let (spare, reserved) = (Permits::new(limit / 8), Permits::new(RESERVED));
        Self { spare, reserved, ..Self::for_streams(limit) }
    }

    pub(crate) fn for_streams(limit: u32) -> Self {
        Self {
            shared: Permits::new(limit),
            turnstile: Permits::new(1),
            // An eighth for the first level, and half as many for each further one.
            nested: std::array::from_fn(|level| Permits::new((limit >> (3 + level)).max(1))),
            spare: Permits::new(0),
            reserved: Permits::new(0),
            granted: AtomicU64::new(0),
        }
    }

    /// Cancel-safe.
    pub(crate) async fn acquire(&self, tier: Tier) -> Permit {
        let permit = match (tier, self.reserve(tier)) {
            (Tier::Reserved, _) => self.reserved.acquire().await,
            (_, Some(reserve)) => tokio::select! {
                biased;
                permit = reserve.acquire() => permit,
                permit = self.shared.acquire() => permit,
            },
            (_, None) => {
                let _turn = self.turnstile.acquire().await;
                self.shared.acquire().await
            }
        };
        self.granted.fetch_add(1, Ordering::Relaxed);
        permit
    }

    /// Returns a permit if one is free, and nobody has waited longer for it.
    pub(crate) fn try_acquire(&self, tier: Tier) -> Option<Permit> {
        let may_share = tier != Tier::Reserved && self.turnstile.in_use() == 0;
        let own = self.reserve(tier).and_then(Permits::try_acquire);
        let permit = own.or_else(|| may_share.then(|| self.shared.try_acquire())?)?;
        self.granted.fetch_add(1, Ordering::Relaxed);
        Some(permit)
    }

    /// How many permits there are, with all reserves.
    pub(crate) fn total(&self) -> u32 {
        self.parts().map(|permits| permits.total).sum()
    }

    pub(crate) fn in_use(&self) -> u64 {
        self.parts().map(Permits::in_use).sum()
    }

    /// How many permits were granted so far.
    pub(crate) fn granted(&self) -> u64 {
        self.granted.load(Ordering::Relaxed)
    }

    fn reserve(&self, tier: Tier) -> Option<&Permits> {
        match tier {
            Tier::Depth(depth) => self.nested.get(usize::from(depth.checked_sub(1)?)),
            Tier::Spare => Some(&self.spare),
            Tier::Reserved => Some(&self.reserved),
        }
    }

    fn parts(&self) -> impl Iterator<Item = &Permits> {
        [&self.shared, &self.spare, &self.reserved].into_iter().chain(&self.nested)
    }
}
