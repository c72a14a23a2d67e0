//! What the calls and byte streams to and from one peer may take: permits, and capacity for large messages.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::backlog::Backlog;
use super::watchdog::Watchdog;
use crate::config::{Config, MAX_IN_FLIGHT};
use crate::node_state::NodeState;
use crate::node_state::decisions::{log_decision, logs_decisions};
use crate::node_state::memory::{Backstop, Charge, Holder, PeerMemory};
use crate::peer::inbound::{Grant, LargeFrames};
use crate::peer::permits::{BrakeChange, NameId, Permit, Pool, Sizes};
use crate::peer::transfers::Transfer;
use crate::telemetry::stats::CallStats;
use crate::util::sync::Mutex;
use crate::util::tasks::run_unlocked;
use crate::wire::MAX_FRAME;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// How long a call may take if the caller sets no deadline, and how long a byte stream waits to be opened.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// For so long after a large request has failed, the next ones wait until the peer asks for them. That costs a round trip.
const EXPECT_CONTINUE_FOR: Duration = Duration::from_secs(10);

/// Each name may always have so many bytes of large messages in flight, or one longer message.
const BYTES_PER_NAME: usize = 1 << 20;

/// How many handlers may run on after the peer has left their streams, in addition to as many as may run at a time.
const DETACHED: u32 = 1024;

/// How many byte streams a peer may open beyond those that handlers have.
const STREAM_BACKLOG: u32 = 16;

/// About the least memory that an open stream takes, in bytes.
const MIN_STREAM_BYTES: u64 = 8 * 1024;

/// How long a shutdown waits for the pushed stream of a gRPC call that has its response.
const CONTINUE_WITHIN: Duration = Duration::from_millis(500);

/// Each direction has limits of its own, because the handler of one call may make another.
pub(crate) struct Limits {
    pub(crate) outgoing: CallLimits,
    pub(crate) incoming: CallLimits,
    pub(crate) streams: StreamLimits,
    pub(crate) watchdog: Arc<Watchdog>,
    pub(crate) backlog: Arc<Backlog>,
    /// Each stream that fails fast holds a clone.
    pub(crate) failing_fast: Arc<()>,
    /// Each gRPC call holds a receiver while it may still get a pushed stream.
    pub(crate) continuing: watch::Sender<()>,
    interrupted: OnceLock<(u64, u64)>,
    /// When a large request last failed for lack of capacity or time.
    large_failed: Mutex<Option<Instant>>,
}

pub(crate) struct CallLimits {
    pub(crate) permits: Pool,
    /// How many calls have begun.
    pub(crate) count: AtomicU64,
    /// Capacity for large messages. Each lets about one largest frame be in flight, so in a backlog the first messages arrive in time.
    budgets: [LargeFrames; BUDGETS],
    methods: Arc<Methods>,
    /// A Bloom filter of the methods that have had a small response. Most of those never get an entry in `methods`.
    small_responses: AtomicU64,
    /// For the log.
    pub(crate) peer: Address,
}

fn bit_of(name: &str) -> u64 {
    1 << (foldhash::fast::FixedState::default().hash_one(name) % 64)
}

type Methods = Mutex<HashMap<Box<str>, Arc<CallsOfName>>>;

/// For outermost calls, nested ones, and Raft's.
const BUDGETS: usize = 3;

pub(crate) struct StreamLimits {
    /// For streams that this node opens.
    pub(crate) opened: Pool,
    /// For the handlers of streams that the peer opens.
    pub(crate) accepted: Pool,
    /// For handlers whose connection has ended.
    pub(crate) disconnected: Pool,
    /// For handlers whose stream the peer has left.
    pub(crate) detached: Pool,
    /// Cancels the oldest of those.
    pub(crate) evict: Notify,
    /// What a shutdown waits for holds a receiver: a stream that is open, and the handler of one that has arrived whole.
    pub(crate) unfinished: watch::Sender<()>,
}

/// The calls of one name, in one direction.
pub(crate) struct CallsOfName {
    pub(crate) name: Box<str>,
    /// Whether the log has said that the peer has no handler for it.
    pub(crate) reported: AtomicBool,
    /// The length of its latest response. The next one is likely to be similar.
    pub(crate) response_len: AtomicUsize,
    /// Whether its latest call took too long to gain from a batch.
    pub(crate) is_slow: AtomicBool,
    /// Unique among all peers.
    pub(crate) id: NameId,
    /// What it may send beside [`CallLimits::budgets`], so that it never waits behind the backlog of another name.
    to_send: OnceLock<LargeFrames>,
    requests: OnceLock<Arc<Holder>>,
    responses: OnceLock<Arc<Backstop>>,
}

impl CallsOfName {
    /// The holder of the large requests that this node receives.
    pub(crate) fn requests(&self, memory: &PeerMemory) -> &Arc<Holder> {
        self.requests.get_or_init(|| memory.for_method("requests from", &self.name))
    }

    /// The responses that it sends.
    pub(crate) fn responses(&self, memory: &PeerMemory) -> &Arc<Backstop> {
        self.responses.get_or_init(|| memory.for_responses(&self.name))
    }

    fn holds_memory(&self) -> bool {
        let responses = self.responses.get().map(|responses| &responses.holder);
        self.requests.get().into_iter().chain(responses).any(|holder| holder.held() > 0)
    }
}

/// A message that keeps its capacity and its call's permit until the transport has dropped it. Without this a peer that
/// acknowledges nothing could make the transport hold any number of messages.
#[derive(Default)]
pub(crate) struct Held {
    pub(crate) message: Message,
    pub(crate) memory: Option<Box<ResponseMemory>>,
    /// Set for a large response.
    pub(crate) transfer: Option<Box<Transfer>>,
    _capacity: Option<Box<(Grant, Arc<CallsOfName>)>>,
    _permit: Option<Permit>,
}

pub(crate) struct ResponseMemory {
    pub(crate) _own: Charge,
    /// Of its part that other responses may have too.
    pub(crate) _shared: Option<Arc<Charge>>,
    /// Counts it among its method's unsent responses: to all peers, and to this one.
    pub(crate) _unsent: [watch::Receiver<()>; 2],
}

/// One of the [parts](Message::parts) of a message.
struct Part(Arc<Held>, usize);

/// How many byte streams a node with this `max_streams` lets a peer have open.
pub(crate) fn streams_from_peer(max_streams: u32) -> u32 {
    max_streams.saturating_mul(2).saturating_add(STREAM_BACKLOG)
}

fn call_permits(config: &Config) -> Sizes {
    Sizes::of_calls(config.braked_calls, config.braked_calls)
}

/// How many bidirectional streams a peer may need at a time.
pub(crate) fn bidi_streams(config: &Config) -> u32 {
    // A handler may keep a stream that the peer has already dropped.
    let kept = 2 * config.reduced_max_streams;
    let open = Sizes::of_streams(streams_from_peer(config.reduced_max_streams)).total();
    let within_limits = call_permits(config).total() + open + kept;
    // More than the memory admits, so that a further stream is refused and does not keep calls waiting.
    let within_memory = config.total_memory() / MIN_STREAM_BYTES;
    within_limits + within_memory.min(4 * u64::from(MAX_IN_FLIGHT)) as u32
}

/// Subscriptions take spare permits, and the rest of gRPC responses reserved ones.
pub(crate) fn stream_permits(limit: u32) -> Sizes {
    Sizes::of_calls(limit, MAX_IN_FLIGHT).with_reserved(MAX_IN_FLIGHT)
}

impl Limits {
    pub(crate) fn new(node: &NodeState, peer: &Address) -> Self {
        let config = &node.config;
        let streams = StreamLimits {
            opened: Pool::new(stream_permits(config.max_streams)),
            accepted: Pool::new(Sizes::default()),
            disconnected: Pool::new(Sizes::default()),
            detached: Pool::new(Sizes::default()),
            evict: Notify::new(),
            unfinished: watch::Sender::default(),
        };
        Self {
            large_failed: Mutex::default(),
            outgoing: CallLimits::outgoing(node, peer),
            incoming: CallLimits::incoming(config, peer),
            streams,
            watchdog: Watchdog::new(&node.application),
            backlog: Arc::default(),
            failing_fast: Arc::default(),
            continuing: watch::Sender::default(),
            interrupted: OnceLock::new(),
        }
    }

    pub(crate) fn on_large_failure(&self) {
        *self.large_failed.lock() = Some(Instant::now());
    }

    /// Whether a large request should wait until the peer asks for it.
    pub(crate) fn expects_continue(&self) -> bool {
        self.large_failed.lock().is_some_and(|at| at.elapsed() < EXPECT_CONTINUE_FOR)
    }

    pub(crate) fn stats(&self) -> CallStats {
        let Self { outgoing, incoming, streams, .. } = self;
        CallStats {
            made: outgoing.count.load(Ordering::Relaxed),
            received: incoming.count.load(Ordering::Relaxed),
            streams_opened: streams.opened.granted(),
            streams_accepted: streams.accepted.granted(),
            under_way: self.calls_in_flight() + streams.opened.in_use() + streams.accepted.in_use(),
        }
    }

    /// How many calls and how many streams the end of the node interrupts. The first call counts them.
    pub(crate) fn interrupted(&self) -> (u64, u64) {
        *self.interrupted.get_or_init(|| {
            let outgoing = self.backlog.interrupted(self.outgoing.permits.in_use());
            let streams = self.streams.unfinished.receiver_count() as u64;
            (outgoing + self.incoming.permits.in_use(), streams)
        })
    }

    /// Whether somebody needs to know soon if the peer is gone.
    pub(crate) fn awaits_peer(&self) -> bool {
        self.calls_in_flight() > 0 || Arc::strong_count(&self.failing_fast) > 1
    }

    pub(crate) fn calls_in_flight(&self) -> u64 {
        self.outgoing.permits.in_use() + self.incoming.permits.in_use()
    }

    /// Waits until the peer has received the responses to all of its calls.
    pub(crate) async fn responded(&self) {
        self.incoming.permits.idle().await;
    }

    /// Waits until no call or stream is in flight, and all their handlers have ended.
    pub(crate) async fn settled(&self) {
        let StreamLimits { accepted, disconnected, detached, unfinished, .. } = &self.streams;
        let pools =
            [&self.outgoing.permits, &self.incoming.permits, accepted, disconnected, detached];
        loop {
            for pool in pools {
                pool.idle().await;
            }
            unfinished.closed().await;
            let _ = timeout(CONTINUE_WITHIN, self.continuing.closed()).await;
            // What has ended may have begun something else.
            if pools.iter().all(|pool| pool.in_use() == 0) && unfinished.is_closed() {
                return;
            }
        }
    }

    /// Whether a gRPC call has a pushed stream, or may still get one. Those take no permit.
    pub(crate) fn has_pushed_streams(&self) -> bool {
        !self.continuing.is_closed() || !self.streams.unfinished.is_closed()
    }
}

impl CallLimits {
    fn outgoing(node: &NodeState, peer: &Address) -> Self {
        let config = &node.config;
        let methods = Arc::<Methods>::default();
        let log = {
            let peer = peer.clone();
            let methods = Arc::clone(&methods);
            let application = node.application.clone();
            move |change: BrakeChange<'_>| log_brake(&peer, &methods, &application, change)
        };
        Self::new(Pool::with_brake(call_permits(config), config.braked_calls, log), methods, peer)
    }

    fn incoming(config: &Config, peer: &Address) -> Self {
        let permits = Pool::new(Sizes::of_calls(config.max_calls, config.max_calls));
        Self::new(permits, Arc::default(), peer)
    }

    fn new(permits: Pool, methods: Arc<Methods>, peer: &Address) -> Self {
        let budgets = std::array::from_fn(|_| LargeFrames::new(CHUNK, MAX_FRAME));
        Self {
            permits,
            count: AtomicU64::new(0),
            budgets,
            methods,
            small_responses: AtomicU64::new(0),
            peer: peer.clone(),
        }
    }

    pub(crate) fn note_small_response(&self, name: &str) {
        if !self.has_had_small_response(name) {
            self.small_responses.fetch_or(bit_of(name), Ordering::Relaxed);
        }
    }

    pub(crate) fn has_had_small_response(&self, name: &str) -> bool {
        self.small_responses.load(Ordering::Relaxed) & bit_of(name) != 0
    }

    pub(crate) fn calls_of(&self, name: &str) -> Arc<CallsOfName> {
        static NAMES: AtomicU64 = AtomicU64::new(0);
        let mut methods = self.methods.lock();
        if let Some(method) = methods.get(name) {
            return Arc::clone(method);
        }
        if methods.len() == methods.capacity() {
            methods.retain(|_, method| Arc::strong_count(method) > 1 || method.holds_memory());
        }
        let method = CallsOfName {
            name: name.into(),
            reported: AtomicBool::new(false),
            response_len: AtomicUsize::new(0),
            is_slow: AtomicBool::new(false),
            id: NameId::MIN.saturating_add(NAMES.fetch_add(1, Ordering::Relaxed)),
            to_send: OnceLock::new(),
            requests: OnceLock::new(),
            responses: OnceLock::new(),
        };
        Arc::clone(methods.entry(name.into()).or_insert(Arc::new(method)))
    }

    fn budget(&self, tier: Tier) -> &LargeFrames {
        let [outermost, nested, reserved] = &self.budgets;
        match tier {
            Tier::OUTERMOST => outermost,
            Tier::Depth(_) | Tier::Spare => nested,
            Tier::Reserved => reserved,
        }
    }

    /// The capacity for large messages that all names share, for the log.
    pub(crate) fn describe_capacity(&self, tier: Tier) -> String {
        format!("large messages hold or have reserved {}", self.budget(tier))
    }

    /// Waits for capacity to send `message`.
    pub(crate) async fn hold(
        &self,
        tier: Tier,
        message: Message,
        of_name: &Arc<CallsOfName>,
        permit: &Permit,
    ) -> Held {
        let len = message.len();
        let mut held = Held::small(message, Some(permit));
        if len > CHUNK {
            let own = of_name.to_send.get_or_init(|| LargeFrames::new(CHUNK, BYTES_PER_NAME));
            if !self.budget(tier).has_capacity(len) && !own.has_capacity(len) {
                log_decision!(
                    peer = %self.peer,
                    method = &*of_name.name,
                    bytes = len,
                    state = self.describe_capacity(tier),
                    "a large request or response waits for capacity"
                );
            }
            let grant = tokio::select! {
                biased;
                grant = self.budget(tier).grant(len) => grant,
                grant = own.grant(len) => grant,
            };
            held._capacity = grant.map(|grant| Box::new((grant, Arc::clone(of_name))));
        }
        held
    }
}

/// The change may come from a permit that the backend drops under its lock, so the line is written later.
fn log_brake(peer: &Address, methods: &Methods, application: &Handle, change: BrakeChange<'_>) {
    if !logs_decisions!() {
        return;
    }
    let BrakeChange { name, is_applied, queue } = change;
    let method = methods.lock().values().find(|m| m.id == name).map(|m| m.name.clone());
    let peer = peer.clone();
    let state = queue.to_string();
    run_unlocked(application, move || {
        let method = method.as_deref();
        if is_applied {
            log_decision!(%peer, method, state, "applying the brake to outgoing calls");
        } else {
            log_decision!(%peer, method, state, "lifting the brake from outgoing calls");
        }
    });
}

impl StreamLimits {
    /// Sizes the permits of handlers for this `limit` of streams.
    pub(crate) fn fit(&self, limit: u32) {
        // Twice as many, because a handler may go on when its stream has ended for the peer.
        self.accepted.resize(stream_permits(2 * limit));
        self.disconnected.resize(Sizes::exactly(2 * limit));
        self.detached.resize(Sizes::exactly(DETACHED + 2 * limit));
    }
}

impl Held {
    /// For a message that needs no capacity.
    pub(crate) fn small(message: Message, permit: Option<&Permit>) -> Self {
        Self { message, memory: None, transfer: None, _capacity: None, _permit: permit.cloned() }
    }

    /// The bytes to write.
    pub(crate) fn into_parts(self) -> impl Iterator<Item = Bytes> {
        let held = Arc::new(self);
        let parts = (0..3).map(move |n| Part(Arc::clone(&held), n));
        parts.filter(|part| !part.as_ref().is_empty()).map(Bytes::from_owner)
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.0.message.parts()[self.1]
    }
}
