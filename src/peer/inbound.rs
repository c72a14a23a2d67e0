//! Tells received from one peer: how far each lane has got, and whether its handler is busy.
//!
//! This state belongs to the peer and not to a connection. If a connection breaks while a handler is busy, the
//! handler goes on, and tells from the next connection wait for it. Each tell is handled only once, even if it
//! arrives over several connections.
//!
//! Each connection has a number, its epoch. When a new connection begins the next epoch, the old connection's readers
//! can pass nothing on any more. What then arrives twice is left out.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, SetOnce};
use tokio::time::sleep;

use crate::payload::context::NodeContext;
use crate::telemetry::stats::ReceivedStats;
use crate::util::sync::Mutex;
use crate::wire::address::Incarnation;
use crate::wire::control::{Instance, Resume};
use crate::wire::frame::FrameError;
use crate::wire::lane::Lane;
use activity::Activity;
use deferred::{DeferredTells, Report};
use former::FormerTells;
use lane::{InboundLane, Position};

pub(crate) mod activity;
pub(crate) mod deferred;
mod former;
mod lane;
mod large;
pub(crate) mod stream;
#[cfg(test)]
mod tests;

pub(crate) use lane::{Handled, Taken, Unhandled};
pub(crate) use large::{Grant, LargeFrames};

/// From so many handled bytes on, the acknowledgement is sent at once. Few, so that the sender can use their memory again
/// while it is still in its CPU's caches.
const ACKNOWLEDGE: usize = 512 * 1024;

/// How often a shutdown looks whether the actors have finished.
const MAILBOX_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// For how many of the peer's former processes the positions are kept.
const FORMER: usize = 16;

/// All lanes from one peer.
#[derive(Debug)]
pub(crate) struct Inbound {
    state: Mutex<InboundState>,
    /// Notified when something was handled that is not acknowledged yet.
    pub(crate) delivered: Notify,
    /// Notified when so much was handled that the acknowledgement must not wait.
    pub(crate) ack_now: Notify,
    /// Handled bytes that no acknowledgement was sent for.
    unacknowledged: AtomicUsize,
    /// From so many on, the acknowledgement is sent at once.
    urgent: usize,
    large: LargeFrames,
    /// Set when the node has ended. From then on no handler is called. It holds how many tells were in mailboxes then.
    over: SetOnce<u64>,
    pub(crate) gossip_received: AtomicU64,
    /// How many of them could not be decoded.
    pub(crate) gossip_refused: AtomicU64,
    /// How many of them newer ones displaced while they waited for the inbox.
    pub(crate) gossip_displaced: AtomicU64,
    /// How often something has arrived in the lanes for gossip and tells.
    pub(crate) arrivals: Arc<AtomicU64>,
}

#[derive(Debug, Clone, Default)]
struct InboundState {
    epoch: u64,
    instance: Option<Instance>,
    /// The values that this instance has set for all of its requests.
    context: Arc<NodeContext>,
    lanes: BTreeMap<Lane, Arc<InboundLane>>,
    /// Where former processes had got to, the latest first. One that was only cut off resends tells when it returns.
    former: VecDeque<(Instance, BTreeMap<Lane, Position>)>,
}

/// How far each lane has got, for a later record of the peer.
pub(crate) struct Positions(InboundState);

impl Positions {
    /// Of the process that has connected last.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.0.instance.map(|instance| instance.incarnation)
    }
}

impl Inbound {
    /// `window`: how many bytes the peer may send ahead in one lane. `large`: how many bytes of longer frames
    /// all lanes together may hold.
    pub(crate) fn new(window: usize, large: usize) -> Self {
        Self {
            state: Mutex::default(),
            delivered: Notify::new(),
            ack_now: Notify::new(),
            unacknowledged: AtomicUsize::new(0),
            urgent: (window / 4).min(ACKNOWLEDGE),
            large: LargeFrames::new(window, large),
            over: SetOnce::new(),
            gossip_received: AtomicU64::new(0),
            arrivals: Arc::default(),
            gossip_refused: AtomicU64::new(0),
            gossip_displaced: AtomicU64::new(0),
        }
    }

    /// The capacity for large frames, which all lanes share.
    pub(crate) fn large(&self) -> LargeFrames {
        self.large.clone()
    }

    /// Begins a new epoch, so that the readers of earlier connections can pass nothing on.
    pub(crate) fn fence(&self) -> u64 {
        let mut state = self.state.lock();
        state.epoch += 1;
        for lane in state.lanes.values() {
            lane.fence(state.epoch);
        }
        state.epoch
    }

    /// The present connection's epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    /// Notes which instance of the peer sends now, and returns the last one. If it is a new one, its sequence numbers restart.
    /// Handlers still finish what the old one sent, and get new tells to the same targets afterwards.
    pub(crate) fn adopt(&self, instance: Instance) -> Option<Instance> {
        let mut state = self.state.lock();
        let old = state.instance.replace(instance);
        if let Some(old) = old.filter(|old| *old != instance) {
            state.context = Arc::default();
            let at = state.former.iter().position(|(former, _)| *former == instance);
            let mut kept = at
                .and_then(|at| state.former.remove(at))
                .map_or_else(BTreeMap::new, |(_, kept)| kept);
            let switch = |(id, lane): (&Lane, &Arc<InboundLane>)| {
                (*id, lane.switch_to(kept.remove(id).unwrap_or_default()))
            };
            let positions = state.lanes.iter().map(switch).collect();
            if old.incarnation != instance.incarnation {
                state.former.truncate(FORMER - 1);
                state.former.push_front((old, positions));
            }
        }
        old
    }

    pub(crate) fn positions(&self) -> Positions {
        Positions(self.state.lock().clone())
    }

    /// Takes over the lanes of a forgotten record, without their statistics.
    pub(crate) fn continue_at(&self, Positions(state): Positions) {
        state.lanes.values().for_each(|lane| lane.reset_stats());
        *self.state.lock() = state;
    }

    pub(crate) fn former_tells(&self) -> FormerTells {
        FormerTells(self.state.lock().lanes.values().cloned().collect())
    }

    pub(crate) fn context(&self) -> Arc<NodeContext> {
        Arc::clone(&self.state.lock().context)
    }

    /// Where the peer is to resume each lane.
    pub(crate) fn resume(&self) -> Option<Resume> {
        let state = self.state.lock();
        let next = |(lane, inbound): (&Lane, &Arc<InboundLane>)| Some((lane.id(), inbound.next()?));
        Some(Resume { of: state.instance?, next: state.lanes.iter().filter_map(next).collect() })
    }

    /// The lane, for a reader of the connection with `epoch`; `None` if there is a newer connection.
    pub(crate) fn lane(&self, epoch: u64, lane: Lane) -> Option<Arc<InboundLane>> {
        let mut state = self.state.lock();
        if state.epoch != epoch {
            return None;
        }
        let new = || Arc::new(InboundLane::new(lane, epoch));
        Some(Arc::clone(state.lanes.entry(lane).or_insert_with(new)))
    }

    /// The lane's handler, if it is busy and has not finished all tells before `until`.
    pub(crate) fn busy_before(&self, lane: Lane, until: u64) -> Option<Arc<Activity>> {
        let lane = Arc::clone(self.state.lock().lanes.get(&lane)?);
        lane.busy_before(until)
    }

    /// What can be acknowledged in each lane, in order. Runs of failed tells are set apart, once.
    pub(crate) fn handled(&self) -> Vec<Handled> {
        // If a handler adds to it after this, it wakes the writer again.
        self.unacknowledged.swap(0, Ordering::AcqRel);
        self.state.lock().lanes.values().flat_map(|lane| lane.handled()).collect()
    }

    /// The runs of a lane's tells for which no handler ran, as far as they end after `said`.
    pub(crate) fn unhandled(&self, lane: Lane, said: u64) -> Vec<Unhandled> {
        self.state.lock().lanes.get(&lane).map(|lane| lane.unhandled(said)).unwrap_or_default()
    }

    fn deferred(&self, lane: Lane) -> Option<Arc<DeferredTells>> {
        self.state.lock().lanes.get(&lane).map(|lane| lane.deferred())
    }

    /// See [`DeferredTells::report`].
    pub(crate) fn report_deferred(&self, lane: Lane, epoch: u64, acknowledged: u64) -> Report {
        self.deferred(lane).map(|it| it.report(lane, epoch, acknowledged)).unwrap_or_default()
    }

    pub(crate) fn confirm_losses(&self, lane: Lane, runs: &[Range<u64>]) {
        self.deferred(lane).into_iter().for_each(|deferred| deferred.confirm(runs));
    }

    /// Whether a tell of the lane before `until` waits in a mailbox.
    pub(crate) fn is_in_mailbox_before(&self, lane: Lane, until: u64) -> bool {
        self.deferred(lane).is_some_and(|deferred| deferred.waits_before(until))
    }

    /// How many tells wait in mailboxes.
    pub(crate) fn in_mailboxes(&self) -> u64 {
        self.state.lock().lanes.values().map(|lane| lane.deferred().waiting()).sum()
    }

    /// Waits for the tells that are in mailboxes at the time of this call, or on their way there. Cancel-safe.
    pub(crate) fn mailboxes_settled(&self) -> impl Future<Output = ()> + use<> {
        let end = |lane: &Arc<InboundLane>| Some((lane.deferred(), lane.next()?));
        let ends = Vec::from_iter(self.state.lock().lanes.values().filter_map(end));
        async move {
            while ends.iter().any(|(deferred, end)| deferred.waits_before(*end)) {
                sleep(MAILBOX_CHECK_INTERVAL).await;
            }
        }
    }

    /// Has everything that was handled acknowledged now, however little it is.
    pub(crate) fn ack_soon(&self) {
        self.delivered.notify_one();
        self.ack_now.notify_one();
    }

    /// Whether so much was handled that the acknowledgement must not wait for more.
    pub(crate) fn ack_is_urgent(&self) -> bool {
        self.unacknowledged.load(Ordering::Relaxed) >= self.urgent
    }

    /// Whether an acknowledgement is due, or will be when a handler has finished.
    pub(crate) fn owes_acknowledgement(&self) -> bool {
        self.unacknowledged.load(Ordering::Relaxed) > 0 || !self.is_settled()
    }

    /// Whether no handler or actor is busy with tells from this peer.
    pub(crate) fn is_settled(&self) -> bool {
        let is_settled =
            |lane: &Arc<InboundLane>| lane.is_settled() && lane.deferred().waiting() == 0;
        self.state.lock().lanes.values().all(is_settled)
    }

    /// Waits until no handler or actor is busy with tells from this peer. Cancel-safe.
    pub(crate) async fn settled(&self) {
        let lanes: Vec<_> = self.state.lock().lanes.values().cloned().collect();
        for lane in lanes {
            lane.settled().await;
        }
        self.mailboxes_settled().await;
    }

    /// Notes that the node has ended. From now on no handler is called, and waiting ones are dropped.
    pub(crate) fn end(&self) {
        let _ = self.over.set(self.in_mailboxes());
    }

    /// How many tells were in mailboxes when the node ended.
    pub(crate) fn interrupted(&self) -> u64 {
        self.over.get().copied().unwrap_or_else(|| self.in_mailboxes())
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.initialized()
    }

    /// Waits until the node has ended. Cancel-safe.
    pub(crate) async fn over(&self) {
        self.over.wait().await;
    }

    pub(crate) fn stats(&self) -> Vec<(Lane, ReceivedStats)> {
        let stats = |(lane, inbound): (&Lane, &Arc<InboundLane>)| (*lane, inbound.stats());
        self.state.lock().lanes.iter().map(stats).collect()
    }

    /// Counts handled bytes, and wakes the task that writes acknowledgements.
    pub(crate) fn note_delivered(&self, bytes: usize) {
        let before = self.unacknowledged.fetch_add(bytes, Ordering::AcqRel);
        if before == 0 {
            self.delivered.notify_one();
        }
        if before < self.urgent && before + bytes >= self.urgent {
            self.ack_now.notify_one();
        }
    }
}

/// The peer has sent something that cannot be decoded, or on which the handler has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The frame cannot be decoded.
    Frame {
        lane: Lane,
        error: FrameError,
    },
    Handler {
        lane: Lane,
        error: String,
    },
    /// The handler of a byte stream has failed.
    Stream {
        name: String,
        error: String,
    },
}
