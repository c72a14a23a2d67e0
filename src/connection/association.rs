//! Decides which connection to a peer is used, and when to dial.
//!
//! This is a state machine without any I/O: [`AssociationMachine::handle`] takes the time and an input, and returns outputs. The driver
//! reports what happens as inputs, and carries out the outputs. There is no socket and no clock in here, so
//! `association/tests.rs` can try dials, hellos and losses in any order.
//!
//! ```text
//!            Wanted                Accepted
//!   Idle ──────────────► Dialing ───────────► Active
//!    ▲                    │   ▲                 │ ▲
//!    │ Timer, nothing     │   │ Timer           │ │ Incoming (any state, unless parked)
//!    │ pending            ▼   │                 ▼ │
//!    └────────────────── Backoff ◄───────────────┘ Lost
//! ```
//!
//! **Renewal.** To replace an active link without a break, this node dials a new one and uses the old one
//! meanwhile (`Dialing` with `old`). When the peer has accepted the new one, tells and gossip move there, and the old
//! one closes after its last call and byte stream. The peer cannot tell this from a dial of a node that has lost its link.
//!
//! **Both nodes dial at once.** Only one of the two connections may stay. A node accepts the connection that comes
//! in, and cancels its own dial. But if the peer may have this node's hello already, the peer does the same, and
//! no connection would be left. Then the connection stays that was dialled by the node with the lesser address: that
//! node parks the other's connection, and uses it only if its own dial fails. So a pair connects even if only one of
//! them can reach the other, and a node that cannot be dialled does not wait for the other's dial.
//!
//! **Late hellos.** Each node numbers its dials to a peer. When it accepts a connection, it also sends the
//! number of its last dial, which it has cancelled. A hello with a number up to the last known one is from such
//! a dial, and is refused. A hello with a greater number means that the peer has lost the old connection, so
//! the new one replaces it.

use std::time::{Duration, Instant};

use crate::error::AssociationError;
use crate::util::random::SplitMix64;
use crate::wire::address::Incarnation;
use crate::wire::control::Instance;
use succession::Succession;

mod beginning;
mod ending;
mod succession;
#[cfg(test)]
mod tests;
mod wait;

/// A peer may refuse a dial in favour of its own, which is about to arrive. From the third such refusal in a row
/// on, they count as failures.
///
/// If the peer's dial never arrives, this node was most likely started again with the same incarnation. The peer
/// then takes its dials for late ones of the earlier process.
const SUPERSEDED: u32 = 3;

/// Names one of this node's connections to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum LinkId {
    /// Dialled by this node: the number of the attempt.
    Dialled(u64),
    /// Dialled by the peer: a running number.
    Incoming(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Input {
    /// There is something to send, or the user wants a connection.
    Wanted,
    /// The user waits for the peer's return, so it is dialled as after a lost connection.
    Missed,
    /// A call or stream waits for a connection, so a long backoff ends early.
    Awaited,
    /// The peer is back, or this node ends soon and needs it. So it does not wait for the end of a backoff. The next waits are short again.
    Hurry,
    /// The time of [`AssociationMachine::wake_at`] has come. `pending`: whether something waits to be sent or
    /// acknowledged.
    Timer { pending: bool },
    /// The peer accepted our dial. `attempt`: the number of its own last dial, which it has cancelled with all
    /// before.
    Accepted { link: LinkId, instance: Instance, attempt: u64 },
    /// The peer's transport has completed the handshake of our dial. From now on the peer may have our hello.
    HandshakeDone { link: LinkId },
    /// Our dial has failed.
    DialFailed { link: LinkId, error: AssociationError },
    /// The peer has dialled, and its hello is valid. `attempt`: the number of this dial.
    Incoming { link: LinkId, instance: Instance, attempt: u64 },
    /// A connection broke, or the peer closed it.
    Lost { link: LinkId, reason: AssociationError },
    /// Nothing was sent or received for `idle_release`.
    Release,
    /// The active link is silent, or was made with an earlier identity, so it is to be replaced without a break.
    /// `fresh`: this is the first try for that reason, so earlier failures do not delay it.
    Renew { fresh: bool },
    /// The user wants the connection closed. It is dialled again after a wait.
    Disconnect,
    /// The user refuses this incarnation of the peer, and the earlier ones that the node has met. The peer may already have a later
    /// incarnation, or still an earlier one.
    Quarantine { incarnation: Incarnation },
    /// The node shuts down.
    Shutdown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Output {
    /// Dial the peer. The driver reports the result as `Accepted` or `DialFailed`, unless a `Close` comes first.
    Dial { link: LinkId },
    /// Send and receive over this link from now on. If the peer dialled it, respond with `Accepted` first.
    Activate { link: LinkId, instance: Instance },
    /// Stop sending and receiving over the active link. Keep what is not acknowledged. Close the link, or let its calls and
    /// byte streams end if another one has replaced it (`Superseded`).
    Deactivate { link: LinkId, reason: AssociationError },
    /// Close a connection that is not active, or stop a dial, and tell the peer why.
    Close { link: LinkId, reason: AssociationError },
    /// Report a failed dial.
    ReportDialFailed { error: AssociationError, retry_in: Duration },
    /// Report a refused connection.
    ReportRefused { error: AssociationError },
}

#[derive(Debug, Clone)]
pub(crate) struct Timing {
    /// How long to wait after the first failure. The wait doubles with each further one, up to `backoff_max`.
    pub(crate) backoff_min: Duration,
    pub(crate) backoff_max: Duration,
    /// How long a link must last for its end to reset the wait to `backoff_min`. A shorter one lengthens the wait.
    pub(crate) stable_after: Duration,
    /// For how long to dial a lost peer again although there is nothing to send.
    pub(crate) reconnect_for: Duration,
    /// How long the known incarnation has to connect before a lower one succeeds it.
    pub(crate) gone_after: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Idle,
    /// `hello_sent`: whether the peer may have our hello. `parked`: a connection from the peer, to be used if our
    /// dial fails. `old`: the active link until the dialled one replaces it.
    Dialing {
        link: LinkId,
        hello_sent: bool,
        parked: Option<Parked>,
        old: Option<Lived>,
    },
    Backoff {
        until: Instant,
    },
    Active(Lived),
    Closed,
}

/// An active link, and since when it is active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Lived {
    link: LinkId,
    since: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Parked {
    link: LinkId,
    instance: Instance,
}

#[derive(Debug)]
pub(crate) struct AssociationMachine {
    /// Whether our dial is kept if both nodes have sent their hellos: this node has the lesser address.
    preferred: bool,
    timing: Timing,
    state: State,
    /// How often this node has dialled the peer. This is also the number of its last dial.
    attempt: u64,
    /// The peer's latest instance, and the greatest number of its dials that this node knows of.
    seen: Option<(Instance, u64)>,
    succession: Succession,
    /// Failed dials and short-lived links since the last link that lasted.
    failures: u32,
    /// When the present backoff ends if a call waits. `None` if an earlier dial would not help.
    awaited_until: Option<Instant>,
    /// How many dials in a row the peer has refused in favour of another connection.
    superseded: u32,
    /// Until when to dial a lost peer although there is nothing to send.
    reconnect_until: Option<Instant>,
    /// The incarnation of the peer that is refused, with the earlier ones that the node has met.
    quarantined: Option<Incarnation>,
    /// How many dials in a row have failed to replace the active link.
    renewals_failed: u32,
    /// When the next such dial may start.
    renew_at: Option<Instant>,
    jitter: SplitMix64,
}

impl AssociationMachine {
    /// `preferred`: whether this node's address is less than the peer's. `seed`: makes the waits random.
    pub(crate) fn new(preferred: bool, timing: Timing, seed: u64) -> Self {
        Self {
            preferred,
            timing,
            state: State::Idle,
            attempt: 0,
            seen: None,
            succession: Succession::default(),
            failures: 0,
            awaited_until: None,
            superseded: 0,
            reconnect_until: None,
            quarantined: None,
            renewals_failed: 0,
            renew_at: None,
            jitter: SplitMix64::seed_from_u64(seed),
        }
    }

    /// Refuses an incarnation of the peer from the start.
    pub(crate) fn refusing(mut self, quarantined: Option<Incarnation>) -> Self {
        if let Some(incarnation) = quarantined {
            self.succession.retire(incarnation);
        }
        Self { quarantined, ..self }
    }

    /// Continues a session in which this node has dialled so often.
    pub(crate) fn after_dials(self, attempt: u64) -> Self {
        Self { attempt, ..self }
    }

    /// When a `Timer` input is due.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        match self.state {
            State::Backoff { until } => Some(until),
            _ => None,
        }
    }

    /// When the present backoff ends if a call waits.
    pub(crate) fn earliest_dial(&self) -> Option<Instant> {
        self.wake_at().map(|until| self.awaited_until.unwrap_or(until))
    }

    /// The link that is used for sending and receiving.
    pub(crate) fn active(&self) -> Option<LinkId> {
        match self.state {
            State::Active(Lived { link, .. })
            | State::Dialing { old: Some(Lived { link, .. }), .. } => Some(link),
            _ => None,
        }
    }

    /// The number of this node's last dial. All before it are cancelled.
    pub(crate) fn attempt(&self) -> u64 {
        self.attempt
    }

    /// Whether there is no link, no dial, and no wait for the next dial.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle | State::Closed)
    }

    /// Whether there is no link, and a dial whose handshake is not done.
    pub(crate) fn is_shaking_hands(&self) -> bool {
        matches!(self.state, State::Dialing { hello_sent: false, parked: None, old: None, .. })
    }

    /// The incarnation of the peer that is refused, until a later one connects.
    pub(crate) fn quarantined(&self) -> Option<Incarnation> {
        self.quarantined
    }

    /// Takes an input, and returns what the driver is to do, in this order.
    pub(crate) fn handle(&mut self, now: Instant, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        match input {
            Input::Wanted => {
                if self.state == State::Idle {
                    self.dial(&mut out);
                }
            }
            Input::Missed => {
                self.reconnect_until = Some(now + self.timing.reconnect_for);
                self.shorten_backoff();
                return self.handle(now, Input::Wanted);
            }
            Input::Awaited => self.shorten_backoff(),
            Input::Hurry => {
                self.failures = 0;
                if matches!(self.state, State::Backoff { .. }) {
                    self.dial(&mut out);
                }
            }
            Input::Timer { pending } => self.timer(now, pending, &mut out),
            Input::HandshakeDone { link } => self.on_handshake(link),
            Input::Accepted { link, instance, attempt } => {
                self.accepted(now, link, instance, attempt, &mut out);
            }
            Input::DialFailed { link, error } => self.dial_failed(now, link, error, &mut out),
            Input::Incoming { link, instance, attempt } => {
                self.incoming(now, link, instance, attempt, &mut out);
            }
            Input::Lost { link, reason } => self.lost(now, link, reason, &mut out),
            Input::Renew { fresh } => self.renew(now, fresh, &mut out),
            Input::Release => self.release(&mut out),
            Input::Disconnect => self.disconnect(now, &mut out),
            Input::Quarantine { incarnation } => self.quarantine(incarnation, &mut out),
            Input::Shutdown => self.shutdown(&mut out),
        }
        out
    }

    fn timer(&mut self, now: Instant, pending: bool, out: &mut Vec<Output>) {
        let State::Backoff { until } = self.state else { return };
        if now < until {
            return;
        }
        if pending || self.reconnect_until.is_some_and(|t| now < t) {
            self.dial(out);
        } else {
            self.state = State::Idle;
        }
    }
}
