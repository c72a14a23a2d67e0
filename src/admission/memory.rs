//! Decides whether the node has memory for another call or stream with a peer.
//!
//! The [account](crate::node_state::memory) gives each holder, such as the calls from one peer, a share that shrinks as the account fills.

use super::rules::StreamException;
use crate::node_state::decisions::log_decision;
use crate::node_state::memory::{Charge, Class, PeerMemory};
use crate::wire::bidi::Tier;
use crate::wire::flow::INITIAL_WINDOW;

/// The task of a call, and its state in the backend.
const TASK_BYTES: u64 = 6 * 1024;

/// The tasks of a stream that this node has opened, and its state in the backend.
const OPENED_STREAM_BYTES: u64 = 5 * 1024;

/// A peer may always have calls of this size, so that its small ones pass even a full account.
const MIN_CALLS_BYTES: u64 = 32 * 1024;

impl PeerMemory {
    /// Memory for an incoming call, and for the first window of its request of `len` bytes. `None` means that the call must be
    /// refused: that window needs no credit, so the call would take the memory while it waited.
    pub(crate) fn admit_call(&self, tier: Tier, len: usize) -> Option<Charge> {
        let bytes = TASK_BYTES + INITIAL_WINDOW.min(len as u64);
        let holder = if tier == Tier::OUTERMOST { &self.calls } else { &self.nested_calls };
        if tier == Tier::Reserved || holder.held() + bytes <= MIN_CALLS_BYTES {
            return Some(holder.charge(bytes));
        }
        let charge = holder.try_reserve(Class::Call, bytes as usize);
        if charge.is_none() {
            log_decision!(state = holder.describe(bytes), "refusing a call for lack of memory");
        }
        charge
    }

    /// Waits for the memory of a request of up to 64 KiB.
    pub(crate) async fn admit_request(&self, tier: Tier, len: usize) -> Option<Charge> {
        match len as u64 {
            // The call's admission covers it.
            ..=INITIAL_WINDOW => None,
            _ => Some(self.requests.reserve(Class::Request(tier), len).await),
        }
    }

    /// Waits for the memory of a response that arrives.
    pub(crate) async fn admit_response(&self, len: usize) -> Option<Charge> {
        match len as u64 {
            ..=INITIAL_WINDOW => None,
            _ => Some(self.arriving.reserve(Class::Arriving, len).await),
        }
    }

    /// Whether its byte streams are close to their share.
    pub(crate) fn has_many_streams(&self) -> bool {
        self.account.is_under_pressure() && !self.streams.has_room(self.streams.held() / 8)
    }

    /// Whether the first windows and the unread items of the streams with this peer are within their share. That is more than other holders get, because
    /// the windows of the same stalled streams fill the account too, and a refusal would also hit a stream that is going to be read.
    pub(crate) fn may_open_stream(&self) -> bool {
        let (held, total) = (self.unread.held(), self.account.total());
        let is_ample = held <= total / 2 && !self.account.is_nearly_full();
        held == 0 || is_ample || self.unread.has_room(0)
    }

    /// Waits until it [may](Self::may_open_stream), and returns the memory for a stream that this node opens.
    pub(crate) async fn open_stream(&self) -> [Charge; 2] {
        if !self.may_open_stream() {
            Box::pin(self.unread.wait_for(0, || self.may_open_stream().then_some(()))).await;
        }
        self.own_stream()
    }

    /// The memory for a stream that this node has asked for, and for its first window, which the peer may fill at any time.
    pub(crate) fn own_stream(&self) -> [Charge; 2] {
        [self.opened_streams.charge(OPENED_STREAM_BYTES), self.unread.charge(INITIAL_WINDOW)]
    }

    /// Like [`admit_call`](Self::admit_call), for a stream that this node serves with so many `bytes`.
    pub(crate) fn admit_stream(&self, bytes: u64) -> Option<Charge> {
        let exceptionally =
            || self.exception().applies(self.streams.held()).then(|| self.streams.charge(bytes));
        let charge = self.streams.try_charge(bytes).or_else(exceptionally);
        if charge.is_none() {
            log_decision!(
                state = format_args!("{}; {}", self.streams.describe(bytes), self.exception()),
                "refusing a stream for lack of memory"
            );
        }
        charge
    }

    /// Whether an admitted stream's handler may start. In a burst, the items of the streams before it may have filled the total since.
    pub(crate) fn may_start_stream(&self) -> bool {
        let may_start =
            !self.account.is_nearly_full() || self.exception().applies(self.streams.held());
        if !may_start {
            log_decision!(
                state = format_args!(
                    "{} hold {} bytes, and the node uses {} of {}; {}",
                    self.streams,
                    self.streams.held(),
                    self.account.used(),
                    self.account.total(),
                    self.exception(),
                ),
                "refusing to start a stream's handler for lack of memory"
            );
        }
        may_start
    }

    fn exception(&self) -> StreamException {
        StreamException::new(self.account.total(), self.account.used(), self.unsent_items.held())
    }
}
