//! Decides whether a byte stream may be opened, and whether its handler may start.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

use super::DEFAULT_TIMEOUT;
use super::backstop::Backstop;
use super::permits::{Permit, Pool, Sizes};
use crate::config::{Config, MAX_IN_FLIGHT};
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::PeerMemory;
use crate::util::tasks::standstill;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;

/// How many handlers may run on after the peer has left their streams, in addition to as many as may run at a time.
const DETACHED: u32 = 1024;

/// How many byte streams a peer may open beyond those that handlers have.
const STREAM_BACKLOG: u32 = 16;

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
    /// Pauses the feeds that would add to the peer's unsent items.
    pub(crate) feeds: Arc<Backstop>,
    memory: Arc<PeerMemory>,
    max_streams: u32,
    reduced_max_streams: u32,
}

/// How many byte streams a node with this `max_streams` lets a peer have open.
pub(super) fn streams_from_peer(max_streams: u32) -> u32 {
    max_streams.saturating_mul(2).saturating_add(STREAM_BACKLOG)
}

/// Subscriptions take spare permits, and the rest of gRPC responses reserved ones.
pub(super) fn stream_permits(limit: u32) -> Sizes {
    Sizes::of_calls(limit, MAX_IN_FLIGHT).with_reserved(MAX_IN_FLIGHT)
}

impl StreamLimits {
    pub(super) fn new(config: &Config, memory: &Arc<PeerMemory>) -> Self {
        Self {
            opened: Pool::new(stream_permits(config.max_streams)),
            accepted: Pool::new(Sizes::default()),
            disconnected: Pool::new(Sizes::default()),
            detached: Pool::new(Sizes::default()),
            evict: Notify::new(),
            unfinished: watch::Sender::default(),
            feeds: Backstop::new(Arc::clone(&memory.unsent_items)),
            memory: Arc::clone(memory),
            max_streams: config.max_streams,
            reduced_max_streams: config.reduced_max_streams,
        }
    }

    /// Waits for a permit to open the stream `name` to `peer`.
    pub(crate) async fn permit_to_open(&self, peer: &Address, name: &str, tier: Tier) -> Permit {
        let log_wait = || {
            log_decision!(
                %peer,
                name,
                state = self.opened.describe(tier, None),
                "an outgoing stream waits for a permit"
            );
        };
        self.opened.acquire_or_report(tier, log_wait).await
    }

    /// Sets the limit of the peer's handlers, and returns it. Before memory runs out and streams are refused, a lower limit makes
    /// them wait for a handler, which slows their senders down.
    pub(crate) fn update_limit(&self) -> u32 {
        let limit = match self.memory.has_many_streams() {
            true => self.reduced_max_streams,
            false => self.max_streams,
        };
        // Twice as many, because a handler may go on when its stream has ended for the peer.
        self.accepted.resize(stream_permits(2 * limit));
        self.disconnected.resize(Sizes::exactly(2 * limit));
        self.detached.resize(Sizes::exactly(DETACHED + 2 * limit));
        limit
    }

    /// Waits for a permit for the handler of the stream `name` from `peer`. `None` if no handler has ended for a long time, so that the
    /// stream is to be refused. If its `opener_retries`, a stream does not wait for a limit that a shortage of memory has lowered.
    pub(crate) async fn permit_to_handle(
        &self,
        peer: &Address,
        name: &str,
        tier: Tier,
        opener_retries: bool,
    ) -> Option<Permit> {
        let is_lowered = self.update_limit() < self.max_streams;
        if is_lowered && self.detached.try_acquire(Tier::OUTERMOST).is_none() {
            // Abandoned handlers must not keep the memory from new streams.
            self.evict.notify_one();
        }
        let tier = if is_lowered && opener_retries { Tier::Spare } else { tier };
        if let Some(permit) = self.accepted.try_acquire(tier) {
            return Some(permit);
        }
        log_decision!(
            %peer,
            name,
            state = self.accepted.describe(tier, None),
            "holding back an incoming stream"
        );
        tokio::select! {
            biased;
            permit = self.accepted.acquire(tier) => Some(permit),
            () = standstill(DEFAULT_TIMEOUT, || self.accepted.granted()) => None,
        }
    }
}
