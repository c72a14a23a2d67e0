//! [`PeerCore`]: what the handles, the driver and the tasks of one peer share.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::field::{DisplayValue, display};

use super::batches::Batches;
use super::deadlock::Detector;
use super::inbound::{Fault, Inbound};
use super::outbound::outboxes::Outboxes;
use super::outbound::{Budget, GossipQueue, Loss, PeerBudget, Refused, TellLane, TellLanes};
use super::pipeline::Pipeline;
use super::status::Status;
use super::watchdog::Watchdog;
use crate::admission::incoming::Caller;
use crate::admission::limits::Limits;
use crate::error::SendError;
use crate::node_state::NodeState;
use crate::node_state::log_limit::LogLimit;
use crate::node_state::memory::PeerMemory;
use crate::telemetry::event::Event;
use crate::telemetry::stats::{CallStats, Lost};
use crate::util::logging::has_subscriber;
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::text::escape;
use crate::wire::address::{Address, Incarnation};
use crate::wire::control::{Control, Instance};
use crate::wire::frame::FrameError;

/// How many log lines one peer may cause at once. After that it may cause one per `LOG_REFILL`.
const LOG_BURST: u32 = 20;
const LOG_REFILL: Duration = Duration::from_secs(5);

const MAX_NOTICES: usize = 256;

/// Where a peer connects from. A member that claims another address cannot change this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The host that the peer's packets come from.
    pub(crate) host: IpAddr,
    /// The fingerprint of the peer's certificate.
    pub(crate) certificate: [u8; 32],
}

pub(crate) struct PeerCore {
    pub(crate) node: Arc<NodeState>,
    pub(crate) address: Address,
    /// The origin of the connection by which the peer made itself known; `None` if a call on this node did.
    pub(crate) origin: Option<Origin>,
    /// This node's incarnation and session. When one of them changes, sequence numbers restart.
    pub(crate) instance: Instance,
    /// Differs for each record of a peer. It is the session too, unless the record [resumes](Self::resume) an earlier one.
    pub(super) serial: u64,
    pub(crate) driver_history: DriverHistory,
    /// Deadlock probes and confirmations of losses that wait for the control lane.
    pub(crate) notices: Mutex<Vec<Control>>,
    /// These two belong to the node. They are weak, because an interceptor and a wait may hold a peer.
    pub(crate) pipeline: Weak<Pipeline>,
    pub(crate) detector: Weak<Detector>,
    pub(super) sent_context: SentContext,
    pub(crate) lanes: TellLanes,
    pub(crate) outboxes: Outboxes,
    /// The lost tells of the peer's earlier records that no flush had reported.
    pub(crate) inherited_losses: u64,
    /// How many of these and of the lanes' lost tells a flush has reported.
    pub(crate) reported_losses: AtomicU64,
    pub(crate) gossip: GossipQueue,
    /// Whether the peer runs a membership adapter, so that its inbox takes no other gossip.
    pub(crate) has_adapter: AtomicBool,
    /// Counts the messages of topics whose senders were ready to wait. It wraps.
    pub(crate) topic_tells: AtomicU32,
    /// Set while the node decides whether to forget the peer, and for good if it does.
    pub(crate) is_forgotten: AtomicBool,
    pub(crate) inbound: Arc<Inbound>,
    /// On the hidden node that receives a node's own messages: the sender's record. Handlers get that one, so that all of
    /// those messages share their lanes.
    pub(crate) reply_through: OnceLock<Arc<Self>>,
    pub(crate) memory: Arc<PeerMemory>,
    /// `None` until there is a call to or from the peer, because most peers have none.
    limits: OnceLock<Box<Limits>>,
    watchdog: OnceLock<Arc<Watchdog>>,
    pub(crate) batches: Batches,
    /// Each call or stream that waits for a connection holds a clone.
    pub(super) awaiting_link: Arc<()>,
    /// Wakes the driver.
    pub(crate) wake: Notify,
    /// Notified when the association's state changes.
    pub(crate) changed: Notify,
    pub(super) status: Mutex<Status>,
    pub(crate) log: Mutex<LogLimit>,
    /// The same for lines that tells cause, again and again if a handler always fails. They must not push out those that
    /// say whether the peer is there.
    pub(crate) log_of_tells: Mutex<LogLimit>,
}

/// Versions of this node's context, on the present connection.
#[derive(Default)]
pub(super) struct SentContext {
    /// The latest that a request needs.
    pub(super) required: AtomicU64,
    /// The latest that the peer has confirmed.
    pub(super) confirmed: AtomicU64,
}

/// What a peer's next driver takes over.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DriverHistory {
    /// The number of this node's last dial in the session.
    pub(crate) dials: u64,
    /// Whether `PeerUnreachable` was emitted, and no `PeerReachable` since.
    pub(crate) is_reported_unreachable: bool,
}

impl PeerCore {
    pub(crate) fn new(
        address: Address,
        serial: u64,
        origin: Option<Origin>,
        node: &Arc<NodeState>,
        budget: &Arc<Budget>,
        pipeline: Weak<Pipeline>,
        detector: Weak<Detector>,
    ) -> Self {
        let config = &node.config;
        let memory = PeerMemory::new(
            &node.memory,
            node.parent.as_ref().map_or(&address, |own| &own.address),
        );
        let shared =
            Arc::new(PeerBudget::charged_to(&memory.queued_tells, config.peer_budget, budget));
        let lane = |_| TellLane::new(config.lane_budget, Arc::clone(&shared));
        Self {
            node: Arc::clone(node),
            address,
            origin,
            instance: Instance { incarnation: node.incarnation, session: serial },
            serial,
            driver_history: DriverHistory::default(),
            notices: Mutex::default(),
            pipeline,
            detector,
            sent_context: SentContext::default(),
            lanes: (0..config.tell_lanes).map(lane).collect(),
            outboxes: Outboxes::new(config.lane_budget.saturating_mul(2), &memory.queued_tells),
            inherited_losses: 0,
            reported_losses: AtomicU64::new(0),
            gossip: GossipQueue::new(config.gossip_budget, &memory.queued_gossip),
            has_adapter: AtomicBool::new(false),
            topic_tells: AtomicU32::new(0),
            is_forgotten: AtomicBool::new(false),
            reply_through: OnceLock::new(),
            inbound: Arc::new(Inbound::new(
                usize::try_from(config.stream_window).unwrap_or(usize::MAX),
                config.large_budget,
            )),
            memory,
            limits: OnceLock::new(),
            watchdog: OnceLock::new(),
            batches: Batches::default(),
            awaiting_link: Arc::default(),
            wake: Notify::new(),
            changed: Notify::new(),
            status: Mutex::default(),
            log: Mutex::new(LogLimit::new(LOG_BURST, LOG_REFILL)),
            log_of_tells: Mutex::new(LogLimit::new(LOG_BURST / 2, Duration::from_secs(60))),
        }
    }

    /// The address that users see. The hidden nodes that carry a node's messages to itself both stand for that node.
    pub(crate) fn public_address(&self) -> &Address {
        self.node.parent.as_ref().map_or(&self.address, |own| &own.address)
    }

    /// Quarantines `life` from the start: the peer was forgotten and is known again, but its quarantine still
    /// holds.
    pub(crate) fn refuse(&self, life: Incarnation) {
        let mut status = self.status();
        (status.incarnation, status.quarantined) = (Some(life), Some(life));
        drop(status);
        self.lanes.iter().for_each(|lane| drop(lane.quarantine()));
    }

    /// Accepts tells again, unless the user has quarantined another incarnation meanwhile.
    pub(crate) fn admit(&self) {
        let status = self.status();
        if status.quarantine.is_none() {
            self.lanes.iter().for_each(TellLane::admit);
        }
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock()
    }

    /// The smoothed RTT, or zero without a connection.
    pub(crate) fn rtt(&self) -> Duration {
        let link = self.status().link.clone();
        link.map_or(Duration::ZERO, |link| link.backend().stats().rtt)
    }

    /// The address for a log line, if no span names the peer.
    pub(crate) fn unless_in_span(&self) -> Option<DisplayValue<&Address>> {
        (!has_subscriber()).then(|| display(self.public_address()))
    }

    /// Whether one more line may be logged that counts for `limit`, which is one of this peer's.
    pub(crate) fn may_log(&self, limit: &Mutex<LogLimit>) -> bool {
        is_news(limit) && self.node.may_log(Instant::now().into_std())
    }

    /// Says now and then how many lines about this peer were left out of the log.
    pub(crate) fn say_left_out(&self) {
        let now = Instant::now().into_std();
        for limit in [&self.log, &self.log_of_tells] {
            let left_out = limit.lock().left_out(now);
            if let Some(left_out) = left_out {
                tracing::warn!(
                    peer = self.unless_in_span(),
                    left_out,
                    "log lines about this peer were suppressed by rate limiting"
                );
            }
        }
    }

    /// Reports a fault as an event and in the log. Both are limited, because a hostile peer, or a handler that always
    /// fails, would push other events out of their buffer, and fill the log.
    pub(crate) fn report(&self, fault: Fault) {
        if !is_news(&self.log_of_tells) {
            return;
        }
        let log = self.node.may_log(Instant::now().into_std());
        let peer = self.address.clone();
        match fault {
            Fault::Handler { lane, error } => {
                let error = escape(&error);
                if log {
                    tracing::warn!(peer = self.unless_in_span(), %lane, %error, "the handler failed on a tell");
                }
                self.node.emit(Event::HandlerFailed { peer, lane, error });
            }
            Fault::Stream { name, error } => {
                let error = escape(&error);
                if log {
                    tracing::warn!(peer = self.unless_in_span(), ?name, %error, "the handler of a byte stream failed");
                }
            }
            Fault::Frame { lane, error } => {
                if log {
                    tracing::warn!(peer = self.unless_in_span(), %lane, %error, "a message from the peer cannot be decoded");
                }
                self.node.emit(Event::FrameRefused { peer, lane, error });
            }
        }
    }

    /// Whether tells or gossip wait to be sent, or tells to be acknowledged.
    pub(crate) fn has_pending(&self) -> bool {
        self.gossip.needs_writer() || !self.is_settled()
    }

    /// Whether every accepted tell was acknowledged or reported lost.
    pub(crate) fn is_settled(&self) -> bool {
        let is_holding = self.outboxes.lock().held().frames > 0;
        !is_holding && self.lanes.iter().all(TellLane::is_settled)
    }

    /// Leaves a loss that `lane` has counted for the driver to report.
    pub(crate) fn report_later(&self, lane: u8, loss: Loss) {
        let mut status = self.status();
        status.note_failed_tells(
            lane,
            loss.reason,
            Lost { frames: loss.frames, bytes: loss.bytes },
        );
        status.returned.push(loss);
        drop(status);
        self.wake.notify_one();
    }

    /// Queues a message that is repeated if it is lost. So it is dropped if the peer does not read its control lane.
    pub(crate) fn send_notice(&self, notice: Control) {
        let mut notices = self.notices.lock();
        if notices.len() < MAX_NOTICES {
            notices.push(notice);
        }
        drop(notices);
        self.inbound.ack_soon();
    }

    /// Accepts no more tells or gossip.
    pub(crate) fn close(&self) {
        self.gossip.close();
        self.lanes.iter().for_each(TellLane::close);
        self.outboxes.lock().wake_senders();
        self.changed.notify_waiters();
    }

    pub(crate) fn limits(&self) -> &Limits {
        self.limits.get_or_init(|| Box::new(Limits::new(&self.node, &self.memory, &self.address)))
    }

    pub(crate) fn watchdog(&self) -> &Arc<Watchdog> {
        self.watchdog.get_or_init(|| Watchdog::new(&self.node.application))
    }

    /// `None` if there has been no call or byte stream.
    pub(crate) fn limits_in_use(&self) -> Option<&Limits> {
        self.limits.get().map(Box::as_ref)
    }

    pub(crate) fn call_stats(&self) -> CallStats {
        self.limits_in_use().map(Limits::stats).unwrap_or_default()
    }
}

impl Caller for PeerCore {
    fn limits(&self) -> &Limits {
        self.limits()
    }

    fn rtt(&self) -> Duration {
        self.rtt()
    }
}

/// Whether there were not too many lines and events of this kind lately.
fn is_news(limit: &Mutex<LogLimit>) -> bool {
    limit.lock().line(Instant::now().into_std())
}

pub(crate) fn refusal<T>(refused: Refused, message: T) -> SendError<T> {
    match refused {
        Refused::Full(scope) => SendError::Full { message, scope },
        Refused::Moved => unreachable!("the lanes try again, and a waiting sender is pinned"),
        Refused::Closed => SendError::ShuttingDown(message),
        Refused::Quarantined => SendError::Quarantined(message),
        Refused::Frame(FrameError::TooLarge { len, max }) => {
            SendError::TooLarge { message, len, max }
        }
        Refused::Frame(error) => SendError::Encode { message, error: error.to_string() },
    }
}
