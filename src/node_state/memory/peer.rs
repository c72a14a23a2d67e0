//! The holders that each peer has, and the admission of its calls and byte streams.

use std::fmt;
use std::sync::Arc;

use super::holder::Name;
use super::{Account, Backstop, Charge, Class, Holder, Need};
use crate::node_state::decisions::log_decision;
use crate::wire::address::Address;
use crate::wire::bidi::Tier;
use crate::wire::flow::INITIAL_WINDOW;

/// The task of a call, and its state in the backend.
const TASK_BYTES: u64 = 6 * 1024;

/// The tasks of a stream that this node has opened, and its state in the backend.
const OPENED_STREAM_BYTES: u64 = 5 * 1024;

/// A peer may always have calls of this size, so that its small ones pass even a full account.
const MIN_CALLS_BYTES: u64 = 32 * 1024;

#[derive(Debug)]
pub(crate) struct PeerMemory {
    pub(crate) account: Arc<Account>,
    pub(crate) address: Arc<Address>,
    /// What its connections and their lanes take at least.
    pub(crate) connections: Arc<Holder>,
    /// The credit of its connections, and the bytes that have arrived with it.
    pub(crate) read_ahead: Arc<Holder>,
    /// The windows that single streams were granted.
    pub(crate) windows: Arc<Holder>,
    /// What byte streams have written, until the peer has it.
    pub(crate) send_buffers: Arc<Holder>,
    /// The items of typed streams that flow control holds back.
    pub(crate) unsent_items: Arc<Holder>,
    /// Pauses the feeds that would add to those.
    pub(crate) feeds: Arc<Backstop>,
    /// The bytes of streams that need no credit and have no reservation, from their arrival until the application has them.
    pub(crate) unread: Arc<Holder>,
    pub(crate) gossip: Arc<Holder>,
    pub(crate) tells: Arc<Holder>,
    /// Its messages that wait for this node's actors.
    #[cfg(feature = "atomr")]
    pub(crate) mailboxes: Arc<Holder>,
    /// Requests up to 64 KiB. Larger ones have a holder for each method.
    pub(crate) requests: Arc<Holder>,
    pub(crate) arriving: Arc<Holder>,
    pub(crate) queued_gossip: Arc<Holder>,
    pub(crate) queued_tells: Arc<Holder>,
    calls: Arc<Holder>,
    nested_calls: Arc<Holder>,
    streams: Arc<Holder>,
    opened_streams: Arc<Holder>,
}

impl PeerMemory {
    pub(crate) fn new(account: &Arc<Account>, address: &Address) -> Arc<Self> {
        let address = Arc::new(address.clone());
        let holder = |need, what| {
            Holder::new(account, need, Name { what, peer: Arc::clone(&address), method: None })
        };
        let unsent_items = holder(Need::ReadAhead, "unsent items to");
        Arc::new(Self {
            connections: holder(Need::Minimum, "the connection to"),
            read_ahead: holder(Need::ReadAhead, "unread data from"),
            windows: holder(Need::Ordinary, "windows of streams from"),
            send_buffers: holder(Need::Ordinary, "data of streams to"),
            feeds: Backstop::new(Arc::clone(&unsent_items)),
            unsent_items,
            unread: holder(Need::Urgent, "unread items from"),
            gossip: holder(Need::Urgent, "gossip from"),
            tells: holder(Need::Ordinary, "tells from"),
            #[cfg(feature = "atomr")]
            mailboxes: holder(Need::Ordinary, "messages in mailboxes from"),
            requests: holder(Need::Ordinary, "requests from"),
            arriving: holder(Need::Ordinary, "responses and items from"),
            queued_gossip: holder(Need::Urgent, "gossip to"),
            queued_tells: holder(Need::Urgent, "tells to"),
            calls: holder(Need::Urgent, "calls from"),
            nested_calls: holder(Need::Urgent, "nested calls from"),
            streams: holder(Need::Urgent, "streams from"),
            opened_streams: holder(Need::Urgent, "streams to"),
            account: Arc::clone(account),
            address,
        })
    }

    /// A new holder for the requests or the responses of one `method`.
    pub(crate) fn for_method(&self, what: &'static str, method: &str) -> Arc<Holder> {
        let name = Name { what, peer: Arc::clone(&self.address), method: Some(method.into()) };
        Holder::new(&self.account, Need::Ordinary, name)
    }

    /// The same for its responses, which running handlers make.
    pub(crate) fn for_responses(&self, method: &str) -> Arc<Backstop> {
        Backstop::new(self.for_method("responses to", method))
    }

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

    /// Whether its byte streams are close to their share.
    pub(crate) fn has_many_streams(&self) -> bool {
        self.account.is_under_pressure() && !self.streams.has_room(self.streams.held() / 8)
    }

    /// Whether the unread items of the streams with this peer are within their share. That is more than other holders get, because
    /// the windows of the same stalled streams fill the account too, and a refusal would also hit a stream that is going to be read.
    pub(crate) fn may_open_stream(&self) -> bool {
        let (held, total) = (self.unread.held(), self.account.total);
        let is_ample = held <= total / 2 && !self.account.is_nearly_full();
        held == 0 || is_ample || self.unread.has_room(0)
    }

    /// Waits until it [may](Self::may_open_stream), and returns the memory for a stream that this node opens.
    pub(crate) async fn open_stream(&self) -> Charge {
        if !self.may_open_stream() {
            Box::pin(self.unread.wait_for(0, || self.may_open_stream().then_some(()))).await;
        }
        self.own_stream()
    }

    /// The memory for a stream that this node has asked for.
    pub(crate) fn own_stream(&self) -> Charge {
        self.opened_streams.charge(OPENED_STREAM_BYTES)
    }

    /// Like [`admit_call`](Self::admit_call), for a stream that this node serves with so many `bytes`.
    pub(crate) fn admit_stream(&self, bytes: u64) -> Option<Charge> {
        let exceptionally =
            || self.may_exceed_share_of_streams().then(|| self.streams.charge(bytes));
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
        let may_start = !self.account.is_nearly_full() || self.may_exceed_share_of_streams();
        if !may_start {
            log_decision!(
                state = format_args!(
                    "{} hold {} bytes, and the node uses {} of {}; {}",
                    self.streams,
                    self.streams.held(),
                    self.account.used(),
                    self.account.total,
                    self.exception(),
                ),
                "refusing to start a stream's handler for lack of memory"
            );
        }
        may_start
    }

    /// Responses and unsent items can fill the account beyond every share. A peer with few streams has not caused that, so it may
    /// still open some. One whose own items are unsent stops earlier, and so leaves room for the others.
    fn may_exceed_share_of_streams(&self) -> bool {
        let exception = self.exception();
        self.streams.held() < exception.max_held_bytes
            && exception.used_bytes < exception.max_used_bytes
    }

    fn exception(&self) -> Exception {
        let total = self.account.total;
        let used_percent = if self.unsent_items.held() > total / 4 { 85 } else { 90 };
        Exception {
            max_held_bytes: total / 64,
            max_used_bytes: total / 100 * used_percent,
            used_bytes: self.account.used(),
        }
    }
}

/// A peer's streams may exceed their share while they hold less than `max_held_bytes`, and the node uses less than `max_used_bytes`.
struct Exception {
    max_held_bytes: u64,
    max_used_bytes: u64,
    /// Unlike a holder's share, this includes what connections take.
    used_bytes: u64,
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { max_held_bytes, max_used_bytes, used_bytes } = self;
        write!(
            f,
            "streams that hold less than {max_held_bytes} pass while its use with connections, {used_bytes}, is below {max_used_bytes}"
        )
    }
}
