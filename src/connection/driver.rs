//! The driver: one task per known peer, which connects to the peer and looks after the connection.
//!
//! The [`AssociationMachine`] decides which connection to use. It is a pure function, so the driver tells it what
//! happened and what time it is, and carries out its decisions.

/// Logs a line about the peer at the given level, or at DEBUG if there have been too many lines. `limit` names the field of
/// `PeerCore` that counts them.
macro_rules! say {
    ($driver:ident.$limit:ident, $level:ident, $($line:tt)+) => {
        match $driver.peer.may_log(&$driver.peer.$limit) {
            true => tracing::$level!(peer = $driver.peer.unless_in_span(), $($line)+),
            false => tracing::debug!(peer = $driver.peer.unless_in_span(), $($line)+),
        }
    };
}

mod carrier;
mod certificates;
mod closed_port;
mod perform;
mod reachability;
mod replaced;
mod rest;
mod silence;
mod stuck;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::Instant;
use tracing::Instrument;

use super::association::{AssociationMachine, Input, LinkId, Timing};
use super::hello::Candidate;
use super::hub::Hub;
use super::input::DriverInput;
use super::link_tasks::LinkTasks;
use crate::backend::{Backend, BackendLink};
use crate::connection::caught;
use crate::error::AssociationError;
use crate::node_state::{NodeState, Phase};
use crate::peer::PeerCore;
use crate::peer::outbound::{Loss, TellLane};
use crate::telemetry::event::{Event, LostReason};
use crate::util::logging::unfiltered_span;
use crate::util::standby::cover;
use crate::util::standby::time::{Interval, sleep_until};
use crate::util::tasks::Pulse;
use crate::wire::lane::Lane;
use carrier::CarrierWatch;
use certificates::Certificates;
use reachability::Reachability;
use replaced::Replaced;
use silence::Silence;
use stuck::StuckLanes;

/// How often the driver checks what no event reports: expired tells, idle connections, stuck lanes, certificates.
const TICK: Duration = Duration::from_millis(250);

pub(crate) struct Driver<B: Backend> {
    hub: Arc<Hub<B>>,
    node: Arc<NodeState>,
    peer: Arc<PeerCore>,
    association: AssociationMachine,
    /// Tasks that report to this driver get a clone.
    inbox: mpsc::Sender<Box<DriverInput<B::Link>>>,
    inputs: mpsc::Receiver<Box<DriverInput<B::Link>>>,
    dials: BTreeMap<LinkId, AbortHandle>,
    /// Links whose peer has sent its hello. The association has not activated or closed them yet.
    candidates: BTreeMap<LinkId, Box<Candidate<B::Link>>>,
    active: Option<LinkTasks<B::Link>>,
    /// Whether `PeerUp` was emitted, and no `PeerDown` since.
    up: bool,
    /// When the last `PeerDown` was emitted, if no `PeerUp` has followed.
    down_since: Option<Instant>,
    /// How many links the peer has dialled so far. Each gets the next number.
    accepted: u64,
    activity: Activity,
    /// Whether [`Input::Hurry`] was given, which is once in a shutdown.
    hurried: bool,
    /// From when on the peer may be forgotten, if others need its slot.
    evicted: Option<Instant>,
    /// Beats in each [`tick`](Self::tick).
    pulse: Pulse,
    /// When the peer's [`PeerState`](crate::observability::PeerState) last changed.
    state_since: Instant,
    reachability: Reachability<B::Link>,
    certificates: Certificates,
    carrier: CarrierWatch,
    stuck: StuckLanes,
    silence: Silence,
    /// The task that says goodbye over the previous connection.
    leaving: Option<JoinHandle<()>>,
    replaced: Replaced,
}

/// When the peer was last in use: a message was queued for it or received from it, a call was in flight, or a
/// connection began or ended.
struct Activity {
    /// The state at the last check: how many messages and calls there were so far, whether any was under way, and the active link.
    seen: (u64, bool, Option<LinkId>),
    at: Instant,
}

impl<B: Backend> Driver<B> {
    pub(crate) fn new(
        hub: Arc<Hub<B>>,
        peer: Arc<PeerCore>,
        inbox: mpsc::Sender<Box<DriverInput<B::Link>>>,
        inputs: mpsc::Receiver<Box<DriverInput<B::Link>>>,
    ) -> Self {
        let node = Arc::clone(&hub.node);
        let timing = Timing {
            backoff_min: node.config.backoff_min,
            backoff_max: node.config.backoff_max,
            stable_after: node.config.backoff_max.min(Duration::from_secs(5)),
            reconnect_for: if peer.address.is_visitor() {
                Duration::ZERO
            } else {
                node.config.retention
            },
            gone_after: node.config.dial_timeout,
        };
        let stuck = StuckLanes::new(node.config.lane_stuck_after, node.config.tell_lanes);
        let seed = node.incarnation.0 ^ (u64::from(peer.address.port()) << 48);
        let refused = peer.status().quarantined;
        let association = AssociationMachine::new(node.address < peer.address, timing, seed);
        let history = peer.driver_history;
        Self {
            association: association.refusing(refused).after_dials(history.dials),
            hub,
            node,
            peer,
            inbox,
            inputs,
            dials: BTreeMap::new(),
            candidates: BTreeMap::new(),
            active: None,
            up: false,
            down_since: None,
            accepted: 0,
            activity: Activity { seen: (0, false, None), at: Instant::now() },
            hurried: false,
            evicted: None,
            pulse: Pulse::new(),
            state_since: Instant::now(),
            reachability: Reachability::new(history.is_reported_unreachable),
            certificates: Certificates::default(),
            carrier: CarrierWatch::default(),
            stuck,
            silence: Silence::default(),
            leaving: None,
            replaced: Replaced::default(),
        }
    }

    pub(crate) async fn run(mut self, phase: watch::Receiver<Phase>) {
        let span = unfiltered_span!("peer", peer = %self.peer.address);
        let own = span.clone();
        let driven = caught(|| async {
            self.drive().await;
            Ok(())
        });
        if driven.instrument(span).await.is_err() {
            // The driver has panicked. The next use of the peer starts a new one.
            self.hub.forget(&self.peer, &self.inbox, |_, _| true);
        }
        // The node ends once all drivers have dropped their `phase`. Dropping `self` reports the lost tells, so
        // that comes first.
        own.in_scope(|| drop(self));
        drop(phase);
    }

    async fn drive(&mut self) {
        let mut tick = Interval::new(TICK);
        let peer = Arc::clone(&self.peer);
        let mut next_rest = None;
        let deadline = loop {
            // Anything that wakes the driver ends its rest.
            let rest = next_rest.take();
            let wake_at = self.association.wake_at().map(Instant::from_std);
            let check_at = self.reachability.check_at;
            tokio::select! {
                // In this order, so that a simulation can be repeated exactly. Timers cannot starve the others.
                biased;
                deadline = peer.node.closing() => break Instant::from_std(deadline),
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {
                    self.feed(Input::Timer { pending: self.peer.has_pending() });
                }
                _ = tick.tick(), if rest.is_none() => {
                    let seen = self.activity.seen;
                    self.tick();
                    if self.forget() {
                        return;
                    }
                    if self.activity.seen == seen {
                        next_rest = self.try_rest();
                    }
                }
                () = rest::ended(rest.as_ref(), &peer.node) => {}
                () = sleep_until(check_at.unwrap_or_else(Instant::now)), if check_at.is_some() => {
                    self.check_path();
                }
                input = self.inputs.recv() => {
                    if let Some(input) = input {
                        self.input(*input);
                    }
                }
                () = peer.wake.notified() => {
                    self.woken();
                    if self.evict() && self.forget() {
                        return;
                    }
                }
            }
            if rest.is_some() {
                self.pulse = Pulse::new();
            }
            self.note_status();
        };
        // Boxed, so that the driver's task does not reserve memory for it from the start.
        Box::pin(self.close(deadline)).await;
    }

    fn input(&mut self, input: DriverInput<B::Link>) {
        match input {
            DriverInput::Incoming(candidate) => {
                self.accepted += 1;
                self.feed_candidate(LinkId::Incoming(self.accepted), candidate);
            }
            DriverInput::HandshakeDone { id, link, proceed } => {
                self.on_handshake(id, link, proceed)
            }
            DriverInput::Dialled { link, candidate } => {
                self.dials.remove(&link);
                self.feed_candidate(link, candidate);
            }
            DriverInput::DialFailed { link, error } => {
                self.dials.remove(&link);
                self.feed(Input::DialFailed { link, error: error.clone() });
                self.dial_told(link, &error);
            }
            DriverInput::Rejected => self.check_rejection(),
            DriverInput::Ended { link, reason } => {
                self.candidates.remove(&link);
                self.feed(Input::Lost { link, reason });
            }
        }
    }

    fn feed_candidate(&mut self, link: LinkId, candidate: Box<Candidate<B::Link>>) {
        self.watch(link, candidate.link.clone());
        let (instance, attempt) = (candidate.hello.instance, candidate.hello.attempt);
        self.candidates.insert(link, candidate);
        self.feed(match link {
            LinkId::Dialled(_) => Input::Accepted { link, instance, attempt },
            LinkId::Incoming(_) => Input::Incoming { link, instance, attempt },
        });
    }

    /// Starts a task that reports the link's rejections and its end.
    fn watch(&self, link: LinkId, handle: B::Link) {
        let inbox = self.inbox.clone();
        let watch = async move {
            let reason = loop {
                tokio::select! {
                    biased;
                    reason = handle.closed() => break reason,
                    () = handle.rejection() => {}
                }
                // If the inbox is full, the next check of the path notices it.
                let _ = inbox.try_send(Box::new(DriverInput::Rejected));
            };
            let _ = inbox.send(Box::new(DriverInput::Ended { link, reason })).await;
        };
        tokio::spawn(cover(watch.in_current_span()));
    }

    fn woken(&mut self) {
        self.return_unhandled();
        let quarantine = self.peer.status().quarantine.take();
        if let Some(incarnation) = quarantine {
            self.quarantine(incarnation);
        }
        let retired = std::mem::take(&mut self.peer.status().keep_out);
        retired.into_iter().for_each(|incarnation| self.association.keep_out(incarnation));
        if std::mem::take(&mut self.peer.status().disconnect) {
            self.feed(Input::Disconnect);
        }
        self.attach_writers();
        if std::mem::take(&mut self.peer.status().restart_dial)
            && self.association.is_shaking_hands()
            && let Some((link, dial)) = self.dials.pop_last()
        {
            dial.abort();
            self.feed(Input::DialFailed { link, error: AssociationError::Superseded });
        }
        if std::mem::take(&mut self.peer.status().hurry) {
            self.feed(Input::Hurry);
        }
        if std::mem::take(&mut self.peer.status().missed) {
            self.feed(Input::Missed);
        }
        let connect = std::mem::take(&mut self.peer.status().connect);
        if connect || self.peer.has_pending() {
            self.feed(Input::Wanted);
        }
    }

    fn feed(&mut self, input: Input) {
        for output in self.association.handle(Instant::now().into_std(), input) {
            self.perform(output);
        }
        if self.active.is_none() {
            self.release_redial();
        }
    }

    /// Lets each lane drop tells, and reports them as lost.
    fn drop_tells(&mut self, tells: impl Fn(&TellLane) -> Option<Loss>) {
        self.report_lost(self.peer.lanes.lose(tells));
    }

    /// Like [`drop_tells`](Self::drop_tells), and also drops all messages that the outboxes hold.
    fn drop_all(&mut self, tells: impl Fn(&TellLane) -> Option<Loss>, reason: LostReason) {
        // First, so that none moves into a lane afterwards. They are the newer ones, so they are reported last.
        let held = self.peer.lose_held(reason, None);
        let mut losses = self.peer.lanes.lose(tells);
        losses.extend(held.map(|loss| (0, loss)));
        self.report_lost(losses);
    }

    fn report_lost(&mut self, losses: Vec<(u8, Loss)>) {
        // The tells that the peer has returned are older.
        self.return_unhandled();
        // A lane that has dropped only recalled tells has tickets, but no loss.
        self.peer.lanes.iter().for_each(|lane| _ = self.peer.redeem_tickets(lane));
        for (n, loss) in &losses {
            let (peer, lane) = (self.peer.address.clone(), Lane::Tell(*n));
            let Loss { frames, bytes, reason, .. } = *loss;
            say!(self.log_of_tells, warn, %lane, frames, bytes, ?reason, "tells lost");
            self.node.emit(Event::TellsLost { peer, lane, frames, bytes, reason });
        }
        let losses = losses.into_iter().map(|(_, loss)| loss);
        self.hub.registry.dead_letters.push(&self.peer.address, losses);
    }
}
