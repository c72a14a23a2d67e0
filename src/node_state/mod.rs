//! [`NodeState`]: what all tasks of a node share, whatever its backend.
//!
//! * `identities` holds the present certificate and admission policy.
//! * `memory` is the account that `total_memory` sizes, and `buffers` has the buffers of large messages.
//! * `subscriptions` counts feeds for the shutdown, and `log_limit` limits the rate of log lines.
//! * `actor_tasks` knows which tasks are actors.
//! * `decisions` logs why work is shed, refused or held back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::{SetOnce, broadcast, watch};

use crate::config::{Config, Runtime};
use crate::error::AssociationError;
use crate::identity::Side;
use crate::node_state::buffers::{Buffers, MAX_KEPT};
use crate::node_state::log_limit::LogLimit;
use crate::node_state::memory::Account;
use crate::payload::context::NodeContext;
use crate::telemetry::event::Event;
use crate::telemetry::stats::ClusterStats;
use crate::util::random::SplitMix64;
use crate::util::sync::{Mutex, RwLock};
use crate::wire::address::{Address, Incarnation};

pub(crate) mod actor_tasks;
pub(crate) mod buffers;
pub(crate) mod decisions;
pub(crate) mod dispatch;
mod feed_turns;
mod identities;
pub(crate) mod log_limit;
pub(crate) mod memory;
mod shared_items;
mod subscriptions;

pub(crate) use feed_turns::{FeedTurns, Load, SMALL_BATCH_BYTES};
pub(crate) use identities::{Identities, Present};
pub(crate) use subscriptions::{OpenSubscription, Subscriptions};

/// How many events an [`Events`](crate::observability::Events) may lag behind before it misses some.
const EVENT_BUFFER: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Running,
    /// The node refuses calls, byte streams and connections of unknown peers. It can still send until its tells are acknowledged.
    Draining,
    /// The tasks say goodbye and end, by the deadline.
    Closing {
        deadline: Instant,
    },
}

pub(crate) struct NodeState {
    pub(crate) address: Address,
    pub(crate) incarnation: Incarnation,
    pub(crate) config: Config,
    /// In place of the configured name, for a plain client.
    pub(crate) learnt_cluster: SetOnce<String>,
    pub(crate) memory: Arc<Account>,
    pub(crate) buffers: Arc<Buffers>,
    pub(crate) phase: watch::Sender<Phase>,
    /// The deadline of [`Phase::Closing`]. Tasks wait here, because a `watch` channel wakes them in random order.
    closing: SetOnce<Instant>,
    /// Set when it stops running. The node's end waits for all receivers of `phase`, so the application's futures get none.
    stopping: Arc<SetOnce<()>>,
    /// Set when all tasks have ended and the socket is closed.
    pub(crate) ended: SetOnce<()>,
    pub(crate) runtime: Handle,
    /// Where handlers and interceptors run. It differs from `runtime` only with `Runtime::Isolated`.
    pub(crate) application: Handle,
    dispatcher: dispatch::Dispatcher,
    /// `None` once the node has ended, so that subscribers end too.
    events: RwLock<Option<broadcast::Sender<Event>>>,
    refusals: Mutex<Refusals>,
    log: Mutex<LogLimit>,
    /// For the warning that handlers block threads.
    pub(crate) log_of_blocking: Mutex<LogLimit>,
    /// A missing route usually concerns many peers, and is worth one line.
    pub(crate) log_of_routes: Mutex<LogLimit>,
    pub(crate) identities: Identities,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) feed_turns: FeedTurns,
    pub(crate) shared_items: shared_items::SharedItems,
    pub(crate) cluster_stats: Mutex<Option<ClusterStats>>,
    pub(crate) actor_tasks: Arc<actor_tasks::ActorTasks>,
    /// How many replies have arrived after their ask had ended.
    pub(crate) late_replies: AtomicU64,
    /// The values that peers add to every request of this node.
    pub(crate) context: Arc<NodeContext>,
    /// If this is a hidden node: the one whose messages to itself it carries.
    pub(crate) parent: Option<Arc<NodeState>>,
    /// A shutdown waits for the tasks with a receiver, which have to queue their last gossip.
    pub(crate) last_gossip: watch::Sender<()>,
    /// A shutdown also waits for the messages that this node has sent to its own actors. Each has a receiver.
    pub(crate) local_messages: watch::Sender<()>,
    /// How many messages to entities it has given up during its shutdown. They are in no lane.
    pub(crate) lost_messages: AtomicU64,
    /// How many entities run, or were interrupted while their member was ending.
    pub(crate) unfinished_entities: AtomicU64,
    /// Whether a handler has finished anything since the membership has last looked.
    has_progressed: AtomicBool,
    started: tokio::time::Instant,
    /// How many random number generators it has made.
    generators: AtomicU64,
}

tokio::task_local! {
    /// The node that is encoding an application's error.
    static ORIGIN: Address;
}

impl NodeState {
    pub(crate) fn new(address: Address, config: Config, runtime: Handle) -> Self {
        Self {
            identities: Identities::default(),
            subscriptions: Subscriptions::default(),
            feed_turns: FeedTurns::new(&runtime),
            shared_items: Default::default(),
            cluster_stats: Mutex::default(),
            actor_tasks: Default::default(),
            late_replies: AtomicU64::new(0),
            context: Arc::default(),
            parent: None,
            learnt_cluster: SetOnce::new(),
            incarnation: config.incarnation.unwrap_or_else(incarnation_now),
            memory: Account::of(&config),
            buffers: Arc::new(Buffers::new(
                (config.total_memory() / 16).min(MAX_KEPT as u64) as usize
            )),
            phase: watch::Sender::new(Phase::Running),
            closing: SetOnce::new(),
            stopping: Arc::default(),
            ended: SetOnce::new(),
            application: runtime.clone(),
            dispatcher: Default::default(),
            runtime,
            events: RwLock::new(Some(broadcast::Sender::new(EVENT_BUFFER))),
            refusals: Mutex::default(),
            log: Mutex::new(LogLimit::new(LOG_BURST, LOG_REFILL)),
            log_of_routes: Mutex::new(LogLimit::new(1, Duration::from_secs(60))),
            log_of_blocking: Mutex::new(LogLimit::new(1, Duration::from_secs(60))),
            last_gossip: watch::Sender::default(),
            local_messages: watch::Sender::default(),
            lost_messages: AtomicU64::new(0),
            unfinished_entities: AtomicU64::new(0),
            has_progressed: AtomicBool::new(false),
            started: tokio::time::Instant::now(),
            generators: AtomicU64::new(0),
            address,
            config,
        }
    }

    /// Whether the caller is a task of the application's runtime, and that is not the transport's.
    pub(crate) fn is_across_runtimes(&self) -> bool {
        self.config.runtime == Runtime::Isolated
            && tokio::task::try_id().is_some()
            && Handle::try_current().is_ok_and(|own| own.id() == self.application.id())
    }

    /// Notes that a handler has finished a message or a call.
    #[inline]
    pub(crate) fn note_progress(&self) {
        let has_progressed = &self.parent.as_deref().unwrap_or(self).has_progressed;
        // Most calls only read, so the cores do not contend for it.
        if !has_progressed.load(Ordering::Relaxed) {
            has_progressed.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_progress(&self) -> bool {
        self.has_progressed.swap(false, Ordering::Relaxed)
    }

    /// The node that users see: for a hidden node that is its parent.
    pub(crate) fn public(self: &Arc<Self>) -> &Arc<Self> {
        self.parent.as_ref().unwrap_or(self)
    }

    /// Runs `encode`, in which [`origin`](Self::origin) names this node. serde has no other way to pass that to a value.
    pub(crate) fn as_origin<T>(&self, encode: impl FnOnce() -> T) -> T {
        ORIGIN.sync_scope(self.parent.as_deref().unwrap_or(self).address.clone(), encode)
    }

    pub(crate) fn origin() -> Option<Address> {
        ORIGIN.try_with(Clone::clone).ok()
    }

    /// Runs until the node has ended.
    pub(crate) async fn warn_of_memory(self: Arc<Self>) {
        tokio::select! {
            biased;
            _ = self.ended.wait() => {}
            () = self.memory.warn_of_shortages() => {}
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        self.learnt_cluster.get().unwrap_or(&self.config.cluster)
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// A new generator, not for secrets. The incarnation seeds it, so a simulation repeats.
    pub(crate) fn random(&self) -> SplitMix64 {
        let base = SplitMix64::seed_from_u64(self.incarnation.0).next_u64();
        SplitMix64::seed_from_u64(
            base.wrapping_add(self.generators.fetch_add(1, Ordering::Relaxed)),
        )
    }

    /// Whether the node accepts new peers, calls and byte streams.
    pub(crate) fn is_running(&self) -> bool {
        *self.phase.borrow() == Phase::Running
    }

    /// Waits until the node begins to end.
    pub(crate) fn shutting_down(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopping = Arc::clone(&self.parent.as_deref().unwrap_or(self).stopping);
        async move { *stopping.wait().await }
    }

    pub(crate) fn emit(&self, mut event: Event) {
        if let Some(parent) = &self.parent {
            if let Event::TellsLost { peer, .. }
            | Event::HandlerFailed { peer, .. }
            | Event::LaneStuck { peer, .. }
            | Event::LaneUnstuck { peer, .. }
            | Event::FrameRefused { peer, .. } = &mut event
            {
                peer.clone_from(&parent.address);
                parent.emit(event);
            }
            return;
        }
        if let Some(events) = &*self.events.read() {
            // It does not matter if nobody subscribes.
            let _ = events.send(event);
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Event> {
        let events = self.events.read();
        match &*events {
            Some(events) => events.subscribe(),
            // The channel's sender is dropped at once, so this subscription has ended.
            None => broadcast::channel(1).1,
        }
    }

    /// Begins an orderly end, unless the node is ending already.
    pub(crate) fn drain(&self) {
        self.phase.send_if_modified(|phase| {
            let running = *phase == Phase::Running;
            if running {
                *phase = Phase::Draining;
            }
            running
        });
        let _ = self.stopping.set(());
    }

    /// Tells all tasks to end by `deadline`, unless they were told before.
    pub(crate) fn close(&self, deadline: Instant) {
        let first = self.phase.send_if_modified(|phase| {
            let open = !matches!(phase, Phase::Closing { .. });
            if open {
                *phase = Phase::Closing { deadline };
            }
            open
        });
        if first {
            let _ = self.closing.set(deadline);
        }
        let _ = self.stopping.set(());
    }

    /// Tells all tasks to end at once.
    pub(crate) fn close_now(&self) {
        self.close(tokio::time::Instant::now().into_std());
    }

    /// Waits until the tasks are told to end, and returns their deadline.
    pub(crate) async fn closing(&self) -> Instant {
        *self.closing.wait().await
    }

    /// The node does not end while the result lives, so its events are still delivered.
    pub(crate) fn delay_end(&self) -> impl Send + use<> {
        self.phase.subscribe()
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing.initialized()
    }

    /// Marks the node as ended: all tasks have ended, and the socket is closed.
    pub(crate) fn end(&self) {
        self.close_now();
        // Before the events end, because then users take the node for ended.
        let _ = self.ended.set(());
        *self.events.write() = None;
    }

    /// Whether one more log line about peers may be written. There is a limit because one hostile member can
    /// claim any number of addresses.
    pub(crate) fn may_log(&self, now: Instant) -> bool {
        let mut log = self.log.lock();
        let granted = log.line(now);
        let left_out = log.left_out(now);
        drop(log);
        if let Some(left_out) = left_out {
            tracing::warn!(left_out, "log lines about peers were suppressed by rate limiting");
        }
        granted
    }

    /// Reports a refused connection. Strangers must not flood the log and the event buffers, so there
    /// are at most one warning and [`REFUSALS_REPORTED`] events a second.
    pub(crate) fn refused(&self, remote: String, error: AssociationError) {
        let second = self.uptime().as_secs();
        let mut refusals = self.refusals.lock();
        *refusals.by_kind.entry(error.kind()).or_default() += 1;
        if refusals.second != Some(second) {
            (refusals.second, refusals.reported) = (Some(second), 0);
        }
        refusals.reported += 1;
        let reported = refusals.reported;
        // A node that is refused tries again and again, from the same host.
        let host = remote.rsplit_once(':').map_or(&*remote, |(host, _)| host);
        let is_news = refusals.is_news(host, error.kind(), second);
        drop(refusals);
        let by_peer = matches!(&error, AssociationError::Certificate(e) if e.by == Side::Peer);
        match (is_news, by_peer) {
            (true, true) => {
                tracing::warn!(remote, %error, "a peer has refused this node's certificate");
            }
            (true, false) => tracing::warn!(remote, %error, "incoming connection refused"),
            (false, _) => tracing::debug!(remote, %error, "incoming connection refused"),
        }
        if reported <= REFUSALS_REPORTED {
            self.emit(Event::IncomingRefused { remote, error });
        }
    }

    /// Connections refused so far, by the kind of the reason.
    pub(crate) fn refusals_by_kind(&self) -> BTreeMap<&'static str, u64> {
        self.refusals.lock().by_kind.clone()
    }

    /// Connections refused so far.
    pub(crate) fn refusals(&self) -> u64 {
        self.refusals_by_kind().values().sum()
    }
}

/// Limits for log lines about all peers: enough for a large cluster that changes all at once, and at most a
/// quarter of a gigabyte a year.
const LOG_BURST: u32 = 1024;
const LOG_REFILL: Duration = Duration::from_secs(1);

/// The log warns of a host that is refused for the same reason only after this time again, in seconds.
const WARN_AGAIN: u64 = 3600;
/// The log remembers at most so many pairs of a host and a reason.
const WARNED: usize = 64;

/// How many refused connections are reported as events, per second.
const REFUSALS_REPORTED: u32 = 64;

#[derive(Default)]
struct Refusals {
    by_kind: BTreeMap<&'static str, u64>,
    second: Option<u64>,
    reported: u32,
    /// The latest hosts and reasons that the log has warned of, and in which second.
    warned: VecDeque<(String, &'static str, u64)>,
}

impl Refusals {
    fn is_news(&mut self, host: &str, kind: &'static str, second: u64) -> bool {
        let is_same = |(other, of, _): &(String, &str, u64)| other == host && *of == kind;
        let known = self.warned.iter().position(is_same);
        // At most one warning a second, because strangers could have any number of hosts.
        let is_first = self.warned.back().is_none_or(|(.., last)| *last != second);
        if !is_first || known.is_some_and(|n| second < self.warned[n].2 + WARN_AGAIN) {
            return false;
        }
        // The oldest goes, if this one is not known.
        let old = known.or((self.warned.len() == WARNED).then_some(0));
        old.map(|n| self.warned.remove(n));
        self.warned.push_back((host.into(), kind, second));
        true
    }
}

fn incarnation_now() -> Incarnation {
    // Two nodes of one process must differ even if they start in the same microsecond.
    static LAST: AtomicU64 = AtomicU64::new(0);
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = since.map_or(0, |since| since.as_micros() as u64);
    let later = |last: u64| now.max(last + 1);
    Incarnation(later(LAST.update(Ordering::Relaxed, Ordering::Relaxed, later)))
}
