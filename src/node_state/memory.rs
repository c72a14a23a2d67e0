//! The pools that all peers share under `total_memory`.
//!
//! A peer may hold only as much of a pool as it leaves free, like a port of a shared-memory switch with dynamic thresholds.
//! So one busy peer gets half, and a few stalled peers cannot exhaust a pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::config::memory_plan::{MemoryPlan, RESERVES, SMALL_MESSAGE};
use crate::node_state::overdrafts::Overdrafts;
use crate::wire::MAX_FRAME;
use crate::wire::bidi::Tier;

/// The task of a call or byte stream, and a small response.
const STREAM_OVERHEAD: u64 = 2 * SMALL_MESSAGE as u64;

/// A peer is offered at least so many concurrent calls.
const MIN_CALLS: u64 = 8;

/// How often a message that queues for its reserve tries the pool again. Waking thousands at each release would be quadratic.
const FIRST_RETRY: Duration = Duration::from_millis(5);
const LAST_RETRY: Duration = Duration::from_secs(1);

/// A message of one class may be held while one of another is awaited. So each class has a reserve for one largest frame.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Class {
    Tell,
    Gossip,
    Request(Tier),
    ResponseToSend(Tier),
    ReceivedResponse(Tier),
}

impl Class {
    fn index(self) -> usize {
        match self {
            Self::Tell => 0,
            Self::Gossip => 1,
            Self::Request(Tier::OUTERMOST) => 2,
            Self::Request(Tier::Reserved) => 3,
            Self::Request(_) => 4,
            Self::ResponseToSend(Tier::OUTERMOST) => 5,
            Self::ResponseToSend(_) => 6,
            Self::ReceivedResponse(Tier::OUTERMOST) => 7,
            Self::ReceivedResponse(_) => 8,
        }
    }
}

#[derive(Debug)]
pub(crate) struct NodeMemory {
    messages: Arc<Pool>,
    streams: Arc<Pool>,
    reserves: [Arc<Semaphore>; RESERVES],
    /// Of outermost calls, and of the others.
    overdrafts: [Overdrafts; 2],
}

/// One peer's access to the pools.
#[derive(Debug)]
pub(crate) struct PeerMemory {
    node: Arc<NodeMemory>,
    messages: Arc<Account>,
    streams: Arc<Account>,
}

#[derive(Debug)]
struct Pool {
    size: u64,
    free: AtomicU64,
}

#[derive(Debug)]
struct Account {
    pool: Arc<Pool>,
    held: AtomicU64,
}

/// Bytes of a pool. Dropping it returns them.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Arc<Account>,
    bytes: u64,
}

/// The memory of one message.
#[derive(Debug)]
#[expect(dead_code, reason = "held")]
pub(crate) enum Lease {
    Pool(Charge),
    Reserve(OwnedSemaphorePermit),
}

impl NodeMemory {
    pub(crate) fn new(plan: &MemoryPlan) -> Arc<Self> {
        let pool = |size: u64| Arc::new(Pool { size, free: size.into() });
        Arc::new(Self {
            messages: pool(plan.messages),
            streams: pool(plan.streams),
            reserves: std::array::from_fn(|_| Arc::new(Semaphore::new(MAX_FRAME))),
            overdrafts: Default::default(),
        })
    }

    pub(crate) fn for_peer(self: &Arc<Self>) -> Arc<PeerMemory> {
        let [messages, streams] = [&self.messages, &self.streams]
            .map(|pool| Arc::new(Account { pool: Arc::clone(pool), held: 0.into() }));
        Arc::new(PeerMemory { node: Arc::clone(self), messages, streams })
    }
}

impl PeerMemory {
    /// Waits for the memory of a whole message, so that partly received ones never wait for each other. Cancel-safe.
    pub(crate) async fn lease(&self, class: Class, len: usize) -> Lease {
        let from_pool = async {
            let mut delay = FIRST_RETRY;
            loop {
                if let Some(charge) = self.messages.charge(len as u64, 0) {
                    return charge;
                }
                sleep(delay).await;
                delay = LAST_RETRY.min(2 * delay);
            }
        };
        let reserve = Arc::clone(&self.node.reserves[class.index()]);
        tokio::select! {
            biased;
            charge = from_pool => Lease::Pool(charge),
            Ok(permit) = reserve.acquire_many_owned(len.min(MAX_FRAME) as u32) => Lease::Reserve(permit),
        }
    }

    /// Memory for a longer read. That only saves CPU time, so it leaves half of the pool to messages.
    pub(crate) fn batch(&self, len: usize) -> Option<Charge> {
        self.messages.charge(len as u64, self.messages.pool.size / 2)
    }

    /// Memory for an incoming call or byte stream that buffers up to `buffered` bytes. `None` means that it must be
    /// refused: its first window needs no credit, so it would take the memory while it waited.
    pub(crate) fn admit(&self, tier: Tier, buffered: u64) -> Option<Charge> {
        let sixteenths = match tier {
            Tier::Reserved => 0,
            Tier::OUTERMOST | Tier::Spare if self.streams.held.load(Relaxed) > 0 => 4,
            Tier::OUTERMOST | Tier::Spare => 2,
            Tier::Depth(_) => 1,
        };
        self.streams.charge(STREAM_OVERHEAD + buffered, self.streams.pool.size / 16 * sixteenths)
    }

    /// The `max_calls` to announce to the peer now, so that excess calls mostly wait there and are not refused here.
    pub(crate) fn concurrency(&self, max_calls: u32, window: u64) -> u32 {
        let (size, peers) = (self.streams.pool.size, Arc::strong_count(&self.node) as u64 - 1);
        let large_alone = size / 4 / (STREAM_OVERHEAD + 2 * window);
        let small_together = size / peers.max(1) / STREAM_OVERHEAD;
        large_alone.min(small_together).max(MIN_CALLS).min(max_calls.into()) as u32
    }

    /// How many byte streams one peer can open before it may be refused.
    pub(crate) fn streams(&self, window: u64) -> u32 {
        (self.streams.pool.size / 3 / (STREAM_OVERHEAD + window * 5 / 2))
            .try_into()
            .unwrap_or(u32::MAX)
    }

    pub(crate) fn overdrafts(&self, tier: Tier) -> &Overdrafts {
        &self.node.overdrafts[usize::from(tier != Tier::OUTERMOST)]
    }
}

impl Account {
    /// Takes `bytes`, if that leaves `headroom` free, and as much as the account then holds.
    fn charge(self: &Arc<Self>, bytes: u64, headroom: u64) -> Option<Charge> {
        let least = headroom.max(self.held.load(Relaxed) + bytes);
        let take = |free: u64| free.checked_sub(bytes).filter(|left| *left >= least);
        self.pool.free.fetch_update(Relaxed, Relaxed, take).ok()?;
        self.held.fetch_add(bytes, Relaxed);
        Some(Charge { account: Arc::clone(self), bytes })
    }
}

impl Charge {
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        self.account.held.fetch_sub(surplus, Relaxed);
        self.account.pool.free.fetch_add(surplus, Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
