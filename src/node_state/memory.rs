//! The node's one account for memory. `total_memory` is its size. The nodes of a process that have the default total share its use.
//!
//! Each charge belongs to a [`Holder`], such as the tells from one peer. There is one rule: **the fuller the account is, the less one
//! holder may have.** Up to the threshold of its [`Need`], a holder may have any amount. Beyond that it may have a quarter of the total,
//! and half as much again for each further *level* that is in use. This is the dynamic threshold of a shared-memory switch, with a curve so
//! steep that even a thousand stalled holders leave room for newcomers:
//!
//! | stalled holders of messages | the part of 1 GiB that they fill |
//! |---|---|
//! | 1 | 0.38 |
//! | 50 | 0.45 |
//! | 1000 | 0.51 |
//!
//! A message that finds no room waits, and flow control holds its sender back. The memory that it waits for may belong to a handler
//! that waits for this very message. So each [`Class`] of messages may also overdraw the account by a little.
//!
//! * `holder` has the charges, and `peer` the holders that each peer has. `queue` is the charge of a queue of tells.
//! * `warning` logs a lasting shortage.

mod holder;
mod peer;
mod queue;
#[cfg(test)]
mod tests;
mod warning;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use tokio::sync::Notify;

use crate::config::Config;
use crate::util::byte_semaphore::ByteSemaphore;
use crate::util::sync::Mutex;
use crate::wire::MAX_FRAME;
use crate::wire::bidi::{MAX_DEPTH, Tier};
pub(crate) use holder::{Charge, Holder};
pub(crate) use peer::PeerMemory;
pub(crate) use queue::QueueMemory;

/// A message of up to so many bytes never waits for memory.
pub(crate) const SMALL_MESSAGE: usize = 4 * 1024;

/// Level 0 is a third of the total. No holder has a share above this one.
const TOP_LEVEL: i64 = 15;

/// Waiters queue by the use that they wait for, in so many equal steps of the total.
const WAIT_STEPS: u64 = 128;

/// Towards its own admission, a message counts as at most this fraction of the total. So a large message of a holder that has nothing
/// passes the holders that have much.
const MESSAGE_FRACTION: u64 = 512;

/// A holder that has at most this fraction of the total has not caused a shortage.
const LITTLE_FRACTION: u64 = 1024;

/// What happens without the memory. The value is the level up to which a holder may have any amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// A peer cannot do without it. It is never denied, and lies above the top level.
    Minimum = TOP_LEVEL as isize,
    /// Data arrives or is encoded later, when its reader asks for it.
    ReadAhead = -2,
    /// Work waits.
    Ordinary = 3,
    /// Work fails, or gossip waits.
    Urgent = 6,
}

/// Memory of one class may be held while that of another is awaited. So each class has an overdraft of its own.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Class {
    Gossip,
    Tell,
    QueuedTell,
    /// The state of a call that a peer has begun.
    Call,
    Request(Tier),
    /// A response or a stream's item, which a task of the node receives. It is charged only until it is complete.
    Arriving,
    /// A feed's item that its subscriber waits for, until it is written.
    Demanded,
}

impl Class {
    const COUNT: usize = 9 + MAX_DEPTH as usize;

    fn index(self) -> usize {
        match self {
            Self::Gossip => 0,
            Self::Tell => 1,
            Self::QueuedTell => 2,
            Self::Call => 3,
            Self::Arriving => 4,
            Self::Request(Tier::Reserved) => 5,
            Self::Request(Tier::Spare) => 6,
            Self::Demanded => 7,
            Self::Request(Tier::Depth(depth)) => 8 + depth as usize,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Account {
    total: u64,
    level_bytes: u64,
    usage: Arc<Usage>,
    /// One for each [`Class`], in bytes. Nodes share none, because a message of one may wait for a message of another.
    overdrafts: [Arc<ByteSemaphore<1>>; Class::COUNT],
    /// Has a permit if a charge has found no room since the warning last looked.
    denied: Notify,
    /// By address.
    holders: Mutex<BTreeMap<usize, Weak<Holder>>>,
    /// The charges of buffers that messages may share, by address and length.
    shared: Mutex<foldhash::HashMap<(usize, usize), Weak<Charge>>>,
}

/// How much of a total is in use, by all nodes that share it.
#[derive(Debug)]
struct Usage {
    /// What the holders with a share have, and the peers' minimums.
    used: AtomicU64,
    minimums: AtomicU64,
    /// How many charges are waiting.
    waiters: AtomicU64,
    /// A release wakes only the first of each queue.
    queues: [tokio::sync::Mutex<()>; WAIT_STEPS as usize],
    fell: Notify,
}

impl Usage {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            used: AtomicU64::new(0),
            minimums: AtomicU64::new(0),
            waiters: AtomicU64::new(0),
            queues: std::array::from_fn(|_| tokio::sync::Mutex::new(())),
            fell: Notify::new(),
        })
    }

    /// That of the process's default `total`, which changes when its container is resized.
    fn of_process(total: u64) -> Arc<Self> {
        static LATEST: Mutex<(u64, Weak<Usage>)> = Mutex::new((0, Weak::new()));
        let mut latest = LATEST.lock();
        let usage = latest.1.upgrade().filter(|_| latest.0 == total).unwrap_or_else(Self::new);
        *latest = (total, Arc::downgrade(&usage));
        usage
    }
}

/// A class may overdraw the account by so many bytes, or by one longer message.
fn overdraft_bytes(total: u64) -> usize {
    (total / 64).min(MAX_FRAME as u64) as usize
}

impl Account {
    /// The account of a node with these settings.
    pub(crate) fn of(config: &Config) -> Arc<Self> {
        let total = config.total_memory();
        let usage = if config.shares_total() { Usage::of_process(total) } else { Usage::new() };
        Self::new(total, config.peer_minimums(), usage)
    }

    /// The top level leaves so many bytes for the `minimums` of all peers that may connect, and a tenth of the `total` for
    /// overdrafts and the node's fixed buffers.
    fn new(total: u64, minimums: u64, usage: Arc<Usage>) -> Arc<Self> {
        let top = (total / 10 * 9 - minimums).min(total / 5 * 4);
        Arc::new(Self {
            total,
            level_bytes: (top - total / 3) / TOP_LEVEL as u64,
            usage,
            overdrafts: std::array::from_fn(|_| {
                Arc::new(ByteSemaphore::new(overdraft_bytes(total)))
            }),
            denied: Notify::new(),
            holders: Mutex::default(),
            shared: Mutex::default(),
        })
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn used(&self) -> u64 {
        self.usage.used.load(Relaxed) + self.usage.minimums.load(Relaxed)
    }

    /// Whether the node should stop spending memory to save time.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.used() > self.total / 3
    }

    /// No holder is overfull while at most so many bytes are in use.
    fn nearly_full_at(&self) -> u64 {
        self.total / 5 * 4
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.usage.used.load(Relaxed) > self.nearly_full_at()
    }

    /// Whether `bytes` more leave the last tenth of the total, which is for overdrafts and fixed buffers.
    pub(crate) fn can_spare(&self, bytes: u64) -> bool {
        self.used() + bytes <= self.total / 10 * 9
    }

    pub(crate) fn is_little(&self, bytes: u64) -> bool {
        bytes <= self.total / LITTLE_FRACTION
    }

    fn wait_step(&self, bytes: u64) -> u64 {
        bytes / (self.total / WAIT_STEPS)
    }

    /// How many bytes of the account may be in use when a holder grows to `held` bytes.
    fn ceiling(&self, need: Need, held: u64) -> u64 {
        let level = TOP_LEVEL.min(need as i64 + self.halvings(held));
        (self.total / 3).saturating_add_signed(level * self.level_bytes as i64)
    }

    /// How often half of the total can be halved, and still be `held` bytes or more.
    fn halvings(&self, held: u64) -> i64 {
        (self.total / 2 / held.max(1)).checked_ilog2().unwrap_or(0).into()
    }

    /// Waits until at most `bytes` are in use. The caller must be counted in `waiters`.
    async fn fallen_to(&self, bytes: u64, need: Need) {
        let step = self.wait_step(bytes);
        let _first = match need {
            // A sender of tells waits in the application's future, which may stop polling at the head of the queue.
            Need::Urgent => None,
            _ => Some(self.usage.queues[step as usize].lock().await),
        };
        loop {
            let fell = self.usage.fell.notified();
            if self.wait_step(self.usage.used.load(SeqCst)) < step {
                return;
            }
            fell.await;
        }
    }
}
