//! [`Limits`]: all that admission knows of one peer.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::backlog::Backlog;
use super::calls::{CallLimits, call_permits};
use super::permits::Sizes;
use super::rules;
use super::streams::{StreamLimits, streams_from_peer};
use crate::config::{Config, MAX_IN_FLIGHT};
use crate::node_state::NodeState;
use crate::node_state::memory::PeerMemory;
use crate::telemetry::stats::CallStats;
use crate::util::sync::Mutex;
use crate::wire::address::Address;

/// About the least memory that an open stream takes, in bytes.
const MIN_STREAM_BYTES: u64 = 8 * 1024;

/// How long a shutdown waits for the pushed stream of a gRPC call that has its response.
const CONTINUE_WITHIN: Duration = Duration::from_millis(500);

/// Each direction has limits of its own, because the handler of one call may make another.
pub(crate) struct Limits {
    pub(super) node: Arc<NodeState>,
    pub(super) memory: Arc<PeerMemory>,
    pub(crate) outgoing: CallLimits,
    pub(crate) incoming: CallLimits,
    pub(crate) streams: StreamLimits,
    pub(crate) backlog: Arc<Backlog>,
    /// Each stream that fails fast holds a clone.
    pub(crate) failing_fast: Arc<()>,
    /// Each gRPC call holds a receiver while it may still get a pushed stream.
    pub(crate) continuing: watch::Sender<()>,
    interrupted: OnceLock<(u64, u64)>,
    /// When a large request last failed for lack of capacity or time.
    large_failed: Mutex<Option<Instant>>,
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

impl Limits {
    pub(crate) fn new(node: &Arc<NodeState>, memory: &Arc<PeerMemory>, peer: &Address) -> Self {
        Self {
            node: Arc::clone(node),
            memory: Arc::clone(memory),
            outgoing: CallLimits::outgoing(node, peer),
            incoming: CallLimits::incoming(&node.config, peer),
            streams: StreamLimits::new(&node.config, memory),
            backlog: Arc::default(),
            failing_fast: Arc::default(),
            continuing: watch::Sender::default(),
            interrupted: OnceLock::new(),
            large_failed: Mutex::default(),
        }
    }

    /// For the log.
    pub(super) fn peer(&self) -> &Address {
        &self.incoming.peer
    }

    pub(crate) fn on_large_failure(&self) {
        *self.large_failed.lock() = Some(Instant::now());
    }

    /// Whether a large request should wait until the peer asks for it.
    pub(crate) fn expects_continue(&self) -> bool {
        self.large_failed.lock().is_some_and(|at| rules::expects_continue(at.elapsed()))
    }

    pub(crate) fn stats(&self) -> CallStats {
        let Self { outgoing, incoming, streams, .. } = self;
        CallStats {
            made: outgoing.count.load(Ordering::Relaxed),
            received: incoming.count.load(Ordering::Relaxed),
            streams_opened: streams.opened.granted(),
            streams_accepted: streams.accepted.granted(),
            in_flight: self.calls_in_flight() + streams.opened.in_use() + streams.accepted.in_use(),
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
