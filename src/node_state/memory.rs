//! The node's account for what its peers make it buffer.
//!
//! A peer may hold only as much of the pool as it leaves free, like a port of a shared-memory switch with dynamic thresholds.
//! So one busy peer gets half, and a few stalled peers cannot exhaust the pool. A message that finds no room waits, and flow control
//! holds its sender back. To rule out deadlocks, it may also take the reserve of its [`Class`].
//!
//! | | by default | with `total_memory` |
//! |---|---|---|
//! | the pool covers | large tells, requests, responses and items | messages over 4 KiB, and incoming calls and byte streams |
//! | its size | 2 GiB, or four times a larger `large_budget` | as [planned](crate::config::memory_plan); it is larger while peers are absent |
//! | a class's reserve | two largest frames for each peer | one largest frame for the node |
//!
//! By default, a tell is large above 256 KiB, and another message above 64 KiB. A message that waits takes one window of 256 KiB at
//! the receiver.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::config::Config;
use crate::config::memory_plan::{MemoryPlan, RESERVES, SMALL_MESSAGE};
use crate::node_state::overdrafts::Overdrafts;
use crate::wire::MAX_FRAME;
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;

/// The task of a call or byte stream, and a small response.
const STREAM_OVERHEAD: u64 = 2 * SMALL_MESSAGE as u64;

/// A peer is offered at least so many concurrent calls.
const MIN_CALLS: u64 = 8;

/// However small its share is, so many bytes of responses to a peer are no overdraft.
const MIN_RESPONSE_BYTES: u64 = 512 << 10;

/// How often a waiting message looks whether other peers have freed memory. Waking thousands at each release would be quadratic.
const FIRST_RETRY: Duration = Duration::from_millis(5);
const LAST_RETRY: Duration = Duration::from_secs(1);

/// Without `total_memory`, the least size of the pool, and the size of each reserve of a peer.
const MIN_POOL_BYTES: u64 = 2 << 30;
pub(crate) const PEER_RESERVE_BYTES: usize = 2 * MAX_FRAME;

/// A message of one class may be held while one of another is awaited. So each class has a reserve.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Class {
    Tell,
    Gossip,
    Request(Tier),
    ResponseToSend(Tier),
    ReceivedResponse(Tier),
    /// Of a typed stream, while it arrives.
    Item,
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
            // A task of the node receives both, and frees them as soon as they have arrived, so neither can wait for the other.
            Self::ReceivedResponse(Tier::OUTERMOST) | Self::Item => 7,
            Self::ReceivedResponse(_) => 8,
        }
    }
}

/// How many 32nds of the pool each use must leave free for the more urgent ones.
#[derive(Clone, Copy)]
enum Headroom {
    /// A longer read only saves CPU time.
    Batch = 22,
    /// Peers that leave their responses unread must leave room for each other's overdrafts.
    Response = 18,
    Message = 12,
    /// A response beyond its peer's share.
    Overdraft = 6,
    /// A call or byte stream of a peer that has some already.
    FurtherStream = 4,
    FirstStream = 2,
    NestedStream = 1,
    None = 0,
}

type Reserves = [Arc<Semaphore>; RESERVES];

#[derive(Debug)]
pub(crate) struct NodeMemory {
    /// Set under `total_memory`.
    plan: Option<(MemoryPlan, Reserves)>,
    default_pool_bytes: u64,
    used: AtomicU64,
    peers: AtomicU64,
    /// Of outermost calls, and of the others.
    overdrafts: [Overdrafts; 2],
}

/// One peer's access to the pool. Its stalled messages count neither against its responses nor against its calls.
#[derive(Debug)]
pub(crate) struct PeerMemory {
    node: Arc<NodeMemory>,
    messages: Arc<Account>,
    responses: Arc<Account>,
    streams: Arc<Account>,
    reserves: Reserves,
}

#[derive(Debug)]
struct Account {
    node: Arc<NodeMemory>,
    held: AtomicU64,
    released: Notify,
}

/// Bytes of the pool. Dropping it returns them.
#[derive(Debug, Default)]
pub(crate) struct Charge {
    account: Option<Arc<Account>>,
    bytes: u64,
}

/// The memory of one message.
#[derive(Debug)]
pub(crate) enum Lease {
    Pool { _charge: Charge },
    Reserve { _part: OwnedSemaphorePermit },
}

/// The size of the pool without `total_memory`. One peer's share of it holds a whole `large_budget`.
pub(crate) fn default_pool_bytes(config: &Config) -> u64 {
    MIN_POOL_BYTES.max(4 * config.large_budget as u64)
}

fn new_reserves(bytes: usize) -> Reserves {
    std::array::from_fn(|_| Arc::new(Semaphore::new(bytes)))
}

impl NodeMemory {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let plan = config.memory.map(|plan| (plan, new_reserves(MAX_FRAME)));
        Arc::new(Self {
            plan,
            default_pool_bytes: default_pool_bytes(config),
            used: 0.into(),
            peers: 0.into(),
            overdrafts: Default::default(),
        })
    }

    pub(crate) fn for_peer(self: &Arc<Self>) -> Arc<PeerMemory> {
        self.peers.fetch_add(1, Relaxed);
        let [messages, responses, streams] = [(); 3].map(|()| {
            Arc::new(Account { node: Arc::clone(self), held: 0.into(), released: Notify::new() })
        });
        let reserves = match &self.plan {
            None => new_reserves(PEER_RESERVE_BYTES),
            Some((_, reserves)) => reserves.clone(),
        };
        Arc::new(PeerMemory { node: Arc::clone(self), messages, responses, streams, reserves })
    }

    /// How many bytes of the pool may be in use after a charge with this `headroom`.
    fn limit(&self, headroom: Headroom) -> u64 {
        let pool = match &self.plan {
            None => self.default_pool_bytes,
            Some((plan, _)) => plan.pool(self.peers.load(Relaxed)),
        };
        pool / 32 * (32 - headroom as u64)
    }
}

impl PeerMemory {
    /// Whether the node has a `total_memory`.
    pub(crate) fn is_bounded(&self) -> bool {
        self.node.plan.is_some()
    }

    /// Whether a message needs a [lease](Self::lease).
    pub(crate) fn covers(&self, class: Class, len: usize) -> bool {
        match class {
            _ if self.is_bounded() => len > SMALL_MESSAGE,
            Class::Gossip | Class::ReceivedResponse(_) => false,
            _ => len > CHUNK,
        }
    }

    /// Waits for the memory of a whole message, so that partly received ones never wait for each other. Cancel-safe.
    pub(crate) async fn lease(&self, class: Class, len: usize) -> Lease {
        let reserve = Arc::clone(&self.reserves[class.index()]);
        let from_pool = async {
            let mut delay = FIRST_RETRY;
            loop {
                let released = self.messages.released.notified();
                if let Some(charge) = self.messages.charge_share(len as u64, Headroom::Message) {
                    return charge;
                }
                let _ = timeout(delay, released).await;
                delay = LAST_RETRY.min(2 * delay);
            }
        };
        tokio::select! {
            biased;
            _charge = from_pool => Lease::Pool { _charge },
            Ok(_part) = reserve.acquire_many_owned(len.min(MAX_FRAME) as u32) => Lease::Reserve { _part },
        }
    }

    /// The memory of a response, which exists already, and whether that is an overdraft. `None` if the pool is exhausted.
    pub(crate) fn try_lease_response(&self, tier: Tier, len: usize) -> Option<(Lease, bool)> {
        let Self { node, responses, .. } = self;
        if let Some(charge) = responses.charge_share(len as u64, Headroom::Response) {
            return Some((Lease::Pool { _charge: charge }, false));
        }
        // A reserve that all peers share is the last resort, so that a dead reader does not occupy it.
        let reserve = Arc::clone(&self.reserves[Class::ResponseToSend(tier).index()]);
        if !self.is_bounded()
            && let Ok(_part) = reserve.try_acquire_many_owned(len as u32)
        {
            return Some((Lease::Reserve { _part }, false));
        }
        let charge = responses.charge(len as u64, node.limit(Headroom::Overdraft))?;
        Some((Lease::Pool { _charge: charge }, responses.held.load(Relaxed) > MIN_RESPONSE_BYTES))
    }

    /// Memory for a longer read.
    pub(crate) fn batch(&self, len: usize) -> Option<Charge> {
        self.messages.charge_share(len as u64, Headroom::Batch)
    }

    /// Memory for an incoming call or byte stream that buffers up to `buffered` bytes. `None` means that it must be
    /// refused: its first window needs no credit, so it would take the memory while it waited.
    pub(crate) fn admit(&self, tier: Tier, buffered: u64) -> Option<Charge> {
        let headroom = match tier {
            _ if !self.is_bounded() => return Some(Charge::default()),
            Tier::Reserved => Headroom::None,
            Tier::OUTERMOST | Tier::Spare if self.streams.held.load(Relaxed) > 0 => {
                Headroom::FurtherStream
            }
            Tier::OUTERMOST | Tier::Spare => Headroom::FirstStream,
            Tier::Depth(_) => Headroom::NestedStream,
        };
        self.streams.charge_share(STREAM_OVERHEAD + buffered, headroom)
    }

    /// The `max_calls` to announce to the peer now, so that excess calls mostly wait there and are not refused here.
    pub(crate) fn concurrency(&self, max_calls: u32, window: u64) -> u32 {
        let large_alone = self.for_streams() / 4 / (STREAM_OVERHEAD + 2 * window);
        let peers = self.node.peers.load(Relaxed).max(1);
        let small_together = self.for_streams() / peers / STREAM_OVERHEAD;
        large_alone.min(small_together).max(MIN_CALLS).min(max_calls.into()) as u32
    }

    /// How many byte streams one peer can open before it may be refused.
    pub(crate) fn streams(&self, window: u64) -> u32 {
        (self.for_streams() / 3 / (STREAM_OVERHEAD + window * 5 / 2)).try_into().unwrap_or(u32::MAX)
    }

    /// The bytes that calls and byte streams can expect beside messages.
    fn for_streams(&self) -> u64 {
        self.node.limit(Headroom::None) / 5 * 2
    }

    pub(crate) fn overdrafts(&self, tier: Tier) -> &Overdrafts {
        &self.node.overdrafts[usize::from(tier != Tier::OUTERMOST)]
    }
}

impl Drop for PeerMemory {
    fn drop(&mut self) {
        self.node.peers.fetch_sub(1, Relaxed);
    }
}

impl Account {
    /// Takes `bytes`, if that leaves the `headroom` free, and beyond that as much as the account then holds.
    fn charge_share(self: &Arc<Self>, bytes: u64, headroom: Headroom) -> Option<Charge> {
        self.charge(bytes, self.node.limit(headroom).checked_sub(self.held.load(Relaxed) + bytes)?)
    }

    /// Takes `bytes`, if the node then uses at most `limit`.
    fn charge(self: &Arc<Self>, bytes: u64, limit: u64) -> Option<Charge> {
        let take = |used: u64| Some(used + bytes).filter(|used| *used <= limit);
        self.node.used.fetch_update(Relaxed, Relaxed, take).ok()?;
        self.held.fetch_add(bytes, Relaxed);
        Some(Charge { account: Some(Arc::clone(self)), bytes })
    }
}

impl Charge {
    pub(crate) fn shrink_to(&mut self, bytes: u64) {
        let Some(account) = &self.account else { return };
        let surplus = self.bytes.saturating_sub(bytes);
        self.bytes -= surplus;
        account.held.fetch_sub(surplus, Relaxed);
        account.node.used.fetch_sub(surplus, Relaxed);
        account.released.notify_waiters();
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
