//! What the calls in one direction between two nodes may take: permits, and capacity for large messages.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::runtime::Handle;

use super::backstop::Backstop;
use super::held::{Capacity, Held};
use super::permits::{BrakeChange, NameId, Permit, Pool, Sizes};
use crate::config::Config;
use crate::node_state::NodeState;
use crate::node_state::decisions::{log_decision, logs_decisions};
use crate::node_state::memory::{Holder, PeerMemory};
use crate::util::byte_semaphore::ByteSemaphore;
use crate::util::sync::Mutex;
use crate::util::tasks::run_unlocked;
use crate::wire::MAX_FRAME;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::frame::CHUNK;
use crate::wire::message::Message;

/// Each name may always have so many bytes of large messages in flight, or one longer message.
const BYTES_PER_NAME: usize = 1 << 20;

pub(crate) struct CallLimits {
    pub(crate) permits: Pool,
    /// How many calls have begun.
    pub(crate) count: AtomicU64,
    /// Capacity for large messages. Each lets about one largest frame be in flight, so in a backlog the first messages arrive in time.
    budgets: [Capacity; BUDGETS],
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
    to_send: OnceLock<Capacity>,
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
        self.responses.get_or_init(|| Backstop::new(memory.for_method("responses to", &self.name)))
    }

    fn holds_memory(&self) -> bool {
        let responses = self.responses.get().map(|responses| &responses.holder);
        self.requests.get().into_iter().chain(responses).any(|holder| holder.held() > 0)
            || self.to_send.get().is_some_and(|capacity| capacity.used() > 0)
    }
}

pub(super) fn call_permits(config: &Config) -> Sizes {
    Sizes::of_calls(config.braked_calls, config.braked_calls)
}

impl CallLimits {
    pub(super) fn outgoing(node: &NodeState, peer: &Address) -> Self {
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

    pub(super) fn incoming(config: &Config, peer: &Address) -> Self {
        let permits = Pool::new(Sizes::of_calls(config.max_calls, config.max_calls));
        Self::new(permits, Arc::default(), peer)
    }

    fn new(permits: Pool, methods: Arc<Methods>, peer: &Address) -> Self {
        let budgets = std::array::from_fn(|_| Arc::new(ByteSemaphore::new(MAX_FRAME)));
        Self {
            permits,
            count: AtomicU64::new(0),
            budgets,
            methods,
            small_responses: AtomicU64::new(0),
            peer: peer.clone(),
        }
    }

    /// Waits for a permit for an incoming call. Its caller has the same limit, so only calls that it has given up make it wait.
    pub(crate) async fn permit(&self, tier: Tier) -> Permit {
        self.count.fetch_add(1, Ordering::Relaxed);
        let log_wait = || {
            log_decision!(
                peer = %self.peer,
                state = self.permits.describe(tier, None),
                "an incoming call waits for the caller's earlier calls"
            );
        };
        self.permits.acquire_or_report(tier, log_wait).await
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

    fn budget(&self, tier: Tier) -> &Capacity {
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
            let own = of_name.to_send.get_or_init(|| Arc::new(ByteSemaphore::new(BYTES_PER_NAME)));
            let shared = self.budget(tier);
            if shared.free() < shared.at_most_all(len) && own.free() < own.at_most_all(len) {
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
                grant = shared.acquire(shared.at_most_all(len)) => grant,
                grant = own.acquire(own.at_most_all(len)) => grant,
            };
            held._capacity = Some(Box::new(grant));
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
