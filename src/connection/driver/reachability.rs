//! Reports whether the peer is reachable, and dials it again while its connection is silent.
//!
//! A silent connection usually recovers: the peer was paused, or the dialler migrates. But the peer may have another address
//! or process by now, and only a dial finds that out. Such a dial holds back its hello, which would replace the connection,
//! until the silent one has proved to be lost.
//!
//! The new connection replaces the silent one only in these cases:
//!
//! 1. The peer responds from another IP address, or with another certificate.
//! 2. The peer keeps responding on the new connection, but not on the old one, for about a second.
//! 3. Half of `dial_timeout` has passed, the old connection is still silent, and the peer has responded to at least half of
//!    the probes on the new one.
//!
//! Cases 2 and 3 do not apply if the new connection has lost over a third of its packets, because such loss may also explain
//! the old connection's silence. If the silent connection runs over TCP, the node waits for the kernel's next retransmission
//! (at most nine tenths of `dial_timeout`) before it applies case 2 or 3.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Driver, TICK};
use crate::backend::{Backend, BackendLink, DynLink, Probe};
use crate::config::Tcp;
use crate::connection::association::{Input, LinkId};
use crate::connection::health::{INTERVAL, Verdict};
use crate::error::AssociationError;
use crate::peer::status::Grace;
use crate::telemetry::event::{Carrier, Event};

/// Requests that fail fast give a handshake so long. That is enough for a geostationary satellite, and one lost packet.
const HANDSHAKE: Duration = Duration::from_secs(1);

/// The same if the dial may fall back to TCP, which begins after 1.5 s and needs more round trips.
const HANDSHAKE_WITH_TCP: Duration = Duration::from_secs(3);

/// For TCP's first retransmission timeout, and for the delay with which a silence is noticed.
const TCP_SLACK: Duration = Duration::from_millis(750);

pub(super) struct Reachability<L> {
    /// For how long the present dial has waited for its handshake. It counts ticks, so a stall of this node is no silence.
    pub(super) unanswered: Duration,
    /// When the active link is checked next, if that is before the next tick.
    pub(super) check_at: Option<Instant>,
    /// Whether `PeerUnreachable` was emitted, and no `PeerReachable` since.
    pub(super) reported: bool,
    /// Whether the present silence has yet to cause its first dial.
    pub(super) awaits_redial: bool,
    /// What requests get if the peer's port turns out to be closed.
    pub(super) grace: Option<Grace>,
    /// The dial that began because of a silence, until it may send its hello.
    pub(super) redial: Option<Redial<L>>,
}

pub(super) struct Redial<L> {
    pub(super) id: LinkId,
    /// Set once its handshake is done.
    pub(super) held: Option<Held<L>>,
}

pub(super) struct Held<L> {
    link: L,
    proceed: oneshot::Sender<()>,
    /// Whether the peer has shown another certificate or IP address than on the silent link.
    changed: bool,
    since: Instant,
    /// How long the silent link may stay silent although its path works again.
    backoff: Duration,
    /// How often it was checked, and how often the peer had responded on it.
    checks: u32,
    responses: u32,
}

impl<L> Reachability<L> {
    pub(super) fn new(reported: bool) -> Self {
        Self {
            unanswered: Duration::ZERO,
            check_at: None,
            reported,
            awaits_redial: false,
            grace: None,
            redial: None,
        }
    }
}

impl<B: Backend> Driver<B> {
    /// Checks the path of the active link, and acts on the verdict.
    pub(super) fn check_path(&mut self) {
        self.reachability.check_at = None;
        let Some(active) = &mut self.active else { return };
        let (verdict, link) = (active.check_path(), active.id());
        self.reachability.check_at = active.health.is_busy().then(|| Instant::now() + INTERVAL);
        self.check_rejection();
        match verdict {
            Verdict::Healthy if self.rejected_since().is_some() => {}
            Verdict::Healthy if self.is_silent() || self.has_small_mtu() => {
                if self.is_silent() {
                    self.hub.redials.lock().on_false_alarm(Instant::now());
                }
                self.set_reachable();
                self.cancel_redial();
            }
            Verdict::Healthy => {}
            Verdict::SmallMtu => {
                if !self.has_small_mtu() {
                    self.set_unreachable(AssociationError::SmallMtu);
                    self.cancel_redial();
                }
                self.switch_to(Carrier::Tcp);
            }
            Verdict::Silent(silence) => {
                if !self.is_silent() {
                    self.set_unreachable(AssociationError::Silent(silence));
                    self.reachability.awaits_redial = true;
                }
                self.judge_redial();
                self.request_redial(silence);
            }
            Verdict::Dead(reason) => self.feed(Input::Lost { link, reason }),
        }
    }

    /// The first dial of a silence waits for the node's pacer. Later ones have the association's backoff.
    fn request_redial(&mut self, silence: Duration) {
        let fresh = self.reachability.awaits_redial;
        if !fresh || self.hub.redials.lock().try_start(Instant::now(), silence) {
            self.reachability.awaits_redial = false;
            self.feed(Input::Renew { fresh });
        }
    }

    /// At each tick. A slow handshake is no reason for an event, but requests that fail fast give up.
    pub(super) fn check_handshake(&mut self) {
        if !self.association.is_shaking_hands() {
            return;
        }
        let limit = self.handshake_limit();
        self.reachability.unanswered += TICK;
        // The first tick may come right after the dial.
        if self.reachability.unanswered >= limit && self.state_since.elapsed() >= limit - TICK / 4 {
            self.peer.status().unanswered = Some(limit);
            self.peer.changed.notify_waiters();
        }
    }

    pub(super) fn handshake_limit(&self) -> Duration {
        if self.node.config.tcp == Tcp::Off { HANDSHAKE } else { HANDSHAKE_WITH_TCP }
    }

    /// Whether there is an active link over which the peer acknowledges nothing.
    pub(super) fn is_silent(&self) -> bool {
        use AssociationError::{PortClosed, Silent};
        let silent = matches!(self.peer.status().unreachable, Some(Silent(_) | PortClosed));
        silent && self.active.is_some()
    }

    fn has_small_mtu(&self) -> bool {
        self.peer.status().unreachable == Some(AssociationError::SmallMtu)
    }

    /// The handshake of dial `id` is done. It sends its hello when `proceed` is sent.
    pub(super) fn on_handshake(&mut self, id: LinkId, link: B::Link, proceed: oneshot::Sender<()>) {
        match (&mut self.reachability.redial, &mut self.active) {
            (Some(redial), Some(active)) if redial.id == id => {
                // A TCP connection may have the address of a proxy.
                let is_direct = active.link().stats().carrier == Carrier::Udp;
                let host = |link: &B::Link| {
                    let certificate = link.certificate().map(|one| one.fingerprint);
                    (
                        link.info().remote.filter(|_| is_direct).map(|remote| remote.ip()),
                        certificate,
                    )
                };
                let changed = host(&link) != host(active.link());
                active.health.compare(link.echo(), true);
                link.probe(Probe::SamePort);
                let (since, checks, responses) = (Instant::now(), 0, 0);
                // TCP doubles the time between its retransmissions, so the next may be as far away as the silence is old. The peer
                // waits only `dial_timeout` for the hello.
                let backoff = match active.health.verdict() {
                    Verdict::Silent(silence) if !is_direct => silence + TCP_SLACK,
                    _ => Duration::ZERO,
                };
                let backoff = backoff.min(self.node.config.dial_timeout * 9 / 10);
                redial.held =
                    Some(Held { link, proceed, changed, since, backoff, checks, responses });
            }
            _ => self.send_hello(id, proceed),
        }
    }

    /// Lets a held dial replace the silent link, if that is lost.
    fn judge_redial(&mut self) {
        let (Some(Redial { held: Some(held), .. }), Some(active)) =
            (&mut self.reachability.redial, &mut self.active)
        else {
            return;
        };
        let echo = held.link.echo();
        let responded = active.health.compare(echo, true);
        held.link.probe(Probe::SamePort);
        // The peer waits only `dial_timeout` for the hello.
        let is_late = held.since.elapsed() >= self.node.config.dial_timeout / 2;
        // An overloaded peer responds now and then on either link. That is no reason to prefer the new one.
        (held.checks, held.responses) = (held.checks + 1, held.responses + u32::from(responded));
        let is_better = is_late && !echo.is_lossy(true) && 2 * held.responses >= held.checks;
        let is_lost = active.health.is_outlived() || (responded && is_better);
        if (responded && held.changed) || (is_lost && held.since.elapsed() >= held.backoff) {
            self.release_redial();
        }
    }

    /// Lets the redial send its hello, or cancels it if it is not that far.
    pub(super) fn release_redial(&mut self) {
        match self.reachability.redial.take_if(|redial| redial.held.is_some()) {
            Some(Redial { id, held: Some(held) }) => self.send_hello(id, held.proceed),
            // A new dial does not wait for the backoff of this one's handshake.
            _ => self.cancel_redial(),
        }
    }

    fn send_hello(&mut self, link: LinkId, proceed: oneshot::Sender<()>) {
        // If the dial was cancelled meanwhile, it must not send its hello.
        if self.dials.contains_key(&link) {
            self.feed(Input::HandshakeDone { link });
            let _ = proceed.send(());
        }
    }

    fn cancel_redial(&mut self) {
        if let Some(Redial { id: link, .. }) = self.reachability.redial.take()
            && let Some(dial) = self.dials.remove(&link)
        {
            dial.abort();
            self.feed(Input::DialFailed { link, error: AssociationError::Superseded });
        }
    }

    pub(super) fn set_reachable(&mut self) {
        let mut status = self.peer.status();
        (status.unreachable, status.grace) = (None, None);
        drop(status);
        self.hold_tells_if_rejected();
        self.peer.changed.notify_waiters();
        if std::mem::take(&mut self.reachability.reported) {
            say!(self.log, info, "peer reachable again");
            self.node.emit(Event::PeerReachable { peer: self.peer.address.clone() });
        }
    }

    /// A connection has ended or is silent, or a dial has failed.
    pub(super) fn set_unreachable(&mut self, reason: AssociationError) {
        use AssociationError as E;
        let is_silence = matches!(
            reason,
            E::Silent(_)
                | E::TimedOut
                | E::Unheard
                | E::NoAnswer(_)
                | E::PortClosed
                | E::NoRoute(_)
                | E::TcpConnect(_)
                | E::Resolve { .. }
        );
        // The reason holds until the next dial can have a result, if requests ask for that dial in time.
        let next_dial = self.association.earliest_dial().map_or_else(Instant::now, Into::into);
        let mut status = self.peer.status();
        status.outdated_at = Some(next_dial + self.handshake_limit() + TICK);
        status.grace = self.reachability.grace.filter(|_| reason == E::PortClosed);
        // The goodbye explains the silence.
        let is_explained = is_silence && status.unreachable == Some(E::Goodbye);
        let reason = if is_explained { E::Goodbye } else { reason };
        status.unreachable = Some(reason.clone());
        drop(status);
        self.hold_tells_if_rejected();
        self.peer.changed.notify_waiters();
        if reason != E::Goodbye && !std::mem::replace(&mut self.reachability.reported, true) {
            if self.active.is_some() {
                // Otherwise `PeerDown` or `DialFailed` has its line.
                say!(self.log, info, %reason, "peer unreachable");
            }
            self.node.emit(Event::PeerUnreachable { peer: self.peer.address.clone(), reason });
        }
    }
}
