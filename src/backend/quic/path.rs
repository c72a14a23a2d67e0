//! A connection's network path: what the peer has acknowledged, probes, and how packets leave.
//!
//! A dialler migrates by sending from another port, which the acceptor takes for NAT rebinding (RFC 9000, section 9.3). It
//! tries the port until its next probe, and keeps it if the newest packet that the peer acknowledges came from there: the
//! acceptor replies to the source of that packet, so the new 4-tuple works in both directions.
//!
//! A single probe would not do. The acceptor may send one packet before it has validated the port, which need not hold an ACK,
//! and a PATH_RESPONSE from the old port would take it back there.
//!
//! When a silent path is back, traffic resumes within half a second. Data that was sent during the silence, including gossip, follows a
//! few round trips later, or later still after a long pause.
//!
//! Lock order: quinn's connection, then the path.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use quinn::{AsyncUdpSocket, Side};
use tokio::sync::Notify;

use super::large::{Ack, Gate, Policy, Sent, Size};
use super::socket::{Closable, Split};
use super::timestamps::Timestamps;
use crate::backend::{Echo, LocalPort, Probe, Sizes};
use crate::util::sync::Mutex;
use crate::wire::parts::Token;

/// How many trials of other ports may wait for an acknowledgement: those of two seconds.
const MAX_TRIALS: usize = 8;

/// A probe avoids so many of the spare ports that were tried last. More would open more sockets for each paused peer.
const AVOIDED: usize = 2;

/// As many as QUIC's own probes have, so that the peer acknowledges them at once. A delayed acknowledgement may find the
/// anti-amplification limit of a new port used up.
const PROBE_PACKETS: usize = 2;

/// Where packets leave from.
#[derive(Debug, Clone, Default)]
pub(super) enum Port {
    #[default]
    Listening,
    Spare(Arc<Closable>),
}

impl Port {
    /// Its number, on a node that is `listening` there.
    pub(super) fn number(&self, listening: SocketAddr) -> u16 {
        self.spare().and_then(|spare| spare.local_addr().ok()).unwrap_or(listening).port()
    }

    /// The port that [`Backend::spare_port`](crate::backend::Backend::spare_port) has returned.
    pub(super) fn of(port: &LocalPort) -> Self {
        Arc::clone(port).downcast().map_or(Self::Listening, Self::Spare)
    }

    pub(super) fn spare(&self) -> Option<&Arc<Closable>> {
        match self {
            Self::Listening => None,
            Self::Spare(socket) => Some(socket),
        }
    }
}

/// How a connection's next packets leave.
#[derive(Debug, Clone, Default)]
pub(super) struct Egress {
    pub(super) port: Port,
    pub(super) split: Split,
    /// In its place for the very next send.
    pub(super) once: Option<Split>,
    pub(super) gate: Gate,
    /// `Some` while the backlog drains.
    pub(super) draining: Option<Arc<Path>>,
}

/// Shared by a link and its congestion controller. It outlasts the peer's migrations.
#[derive(Debug, Default)]
pub(super) struct Path {
    pub(super) timestamps: Arc<Timestamps>,
    /// Wakes the task that changes the size of packets.
    pub(super) resize: Notify,
    /// Wakes the task that reports a [rejected](Self::rejected_since) path.
    pub(super) rejection: Notify,
    /// Wakes the task that waits for the [next packet](Self::next_packet), if one does.
    sent: Notify,
    is_awaited: AtomicBool,
    state: Mutex<State>,
    /// Packets that this node has discarded, and the most that was reported of the other lost ones.
    discarded: AtomicU64,
    lost: AtomicU64,
    acked: [AtomicU32; Sizes::CLASSES],
    outstanding: AtomicBool,
    /// How many of the next packets ignore the congestion window, and whether all do.
    exempt: AtomicUsize,
    closing: AtomicBool,
    /// About how many bytes of packets the gossip needs that waits in quinn.
    gossip_waiting: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    size: Policy,
    acks: u64,
    dropped_bytes: u64,
    latest_rtt: Option<Duration>,
    /// When the newest acknowledged packet was sent.
    delivered: Option<Instant>,
    /// When the peer's port was last found closed.
    rejected: Option<Instant>,
    migrations: u32,
    port: Port,
    /// The port whose trial begins with the next packet.
    next: Option<Port>,
    /// The ports that were tried since the last acknowledgement, with the send times of their packets.
    trials: VecDeque<(RangeInclusive<Instant>, Port)>,
    /// Whether the last of them is still in use.
    trying: bool,
    /// Spare ports that were left at these times. The acceptor may send there until it has received a later packet, so they stay open.
    draining: Vec<(Instant, Arc<Closable>)>,
}

impl State {
    fn egress(&self, path: &Arc<Path>) -> Egress {
        let port = self.trials.back().filter(|_| self.trying).map_or(&self.port, |(_, port)| port);
        let (split, gate) = (self.size.split(), self.size.gate());
        let draining = (gate == Gate::Drain).then(|| Arc::clone(path));
        Egress { port: port.clone(), split, once: None, gate, draining }
    }

    /// Ends all trials. The `newest` acknowledged packet says which port works.
    fn settle_port(&mut self, now: Instant, newest: Instant) {
        self.draining.retain(|(left, _)| *left >= newest);
        if let Some((_, port)) = self.trials.iter_mut().find(|(sent, _)| sent.contains(&newest)) {
            std::mem::swap(&mut self.port, port);
            self.migrations += 1;
        }
        std::mem::take(&mut self.trials).iter().for_each(|(_, port)| self.drain(now, port));
        (self.next, self.trying) = (None, false);
    }

    fn drain(&mut self, now: Instant, port: &Port) {
        if let Some(spare) = port.spare() {
            self.draining.retain(|(_, other)| !Arc::ptr_eq(other, spare));
            self.draining.push((now, Arc::clone(spare)));
        }
    }
}

impl Path {
    pub(super) fn new(port: Port, size: Policy) -> Arc<Self> {
        let state = Mutex::new(State { size, port, ..State::default() });
        Arc::new(Self { state, ..Self::default() })
    }

    /// The port from which packets were last acknowledged.
    pub(super) fn port(&self) -> Port {
        self.state.lock().port.clone()
    }

    /// Whether the peer has acknowledged a packet that was sent then or later.
    pub(super) fn has_delivered_since(&self, sent: Instant) -> bool {
        self.state.lock().delivered >= Some(sent)
    }

    /// Waits until the connection sends a packet.
    pub(super) async fn next_packet(&self) {
        self.is_awaited.store(true, Relaxed);
        self.sent.notified().await;
    }

    pub(super) fn on_rejected(&self, at: Instant) {
        self.state.lock().rejected = Some(at);
        self.rejection.notify_one();
    }

    /// When the peer's port was found [closed](super::closed_port), unless the peer has acknowledged a later packet.
    pub(super) fn rejected_since(&self) -> Option<Instant> {
        let State { rejected, delivered, .. } = *self.state.lock();
        rejected.filter(|_| delivered < rejected)
    }

    /// The counters that the path knows.
    pub(super) fn echo(&self) -> Echo {
        let State { acks, dropped_bytes, latest_rtt, migrations, .. } = *self.state.lock();
        let acked = self.acked.each_ref().map(|n| n.load(Relaxed));
        let sizes = Sizes { acked, dropped_bytes, ..Sizes::default() };
        let outstanding = self.outstanding.load(Relaxed);
        Echo { outstanding, acks, latest_rtt, migrations, sizes, ..Echo::default() }
    }

    /// Only the connection's task calls this, so it needs no atomic addition.
    pub(super) fn on_packet_acked(&self, bytes: u64) {
        let count = &self.acked[Sizes::class(bytes)];
        count.store(count.load(Relaxed).wrapping_add(1), Relaxed);
    }

    /// Lets the next `packets` leave even if the congestion window is full, as QUIC's own probes do.
    pub(super) fn exempt(&self, packets: usize) {
        self.exempt.fetch_max(packets, Relaxed);
    }

    /// The failure detector is about to send a probe.
    pub(super) fn on_probe(&self, probe: Probe) {
        let size = &mut self.state.lock().size;
        let discards = if probe == Probe::Plain { size.has_doubt() } else { probe != Probe::Ping };
        if discards && self.outstanding.load(Relaxed) {
            size.on_probe();
        }
        self.exempt(PROBE_PACKETS);
    }

    /// quinn has no more data to discard, so the next packets are small. Returns how they leave.
    pub(super) fn on_drained(self: &Arc<Self>) -> Egress {
        let mut state = self.state.lock();
        self.ping(&mut state.size);
        state.egress(self)
    }

    fn ping(&self, policy: &mut Policy) {
        if policy.take_ping() {
            self.exempt(PROBE_PACKETS);
            if policy.wants_fillers() { self.resize.notify_one() } else { self.timestamps.want() }
        }
    }

    /// Until a new path is validated, quinn does not say which packets an acknowledgement is for.
    pub(super) fn on_unvalidated_ack(&self) {
        self.state.lock().acks += 1;
    }

    /// Call this before the write, which wakes the connection's task. If that sends in between, the gossip merely waits its turn.
    pub(super) fn on_gossip(&self, bytes: usize) {
        let headers = bytes / 16;
        self.gossip_waiting.fetch_add((bytes + headers) as u64, Relaxed);
    }

    /// Packets with so many bytes have left. Gossip goes first.
    pub(super) fn drain_gossip(&self, bytes: u64) {
        let rest = |waiting: u64| (waiting > 0).then(|| waiting.saturating_sub(bytes));
        let _ = self.gossip_waiting.try_update(Relaxed, Relaxed, rest);
    }

    pub(super) fn is_gossip_waiting(&self) -> bool {
        self.gossip_waiting.load(Relaxed) > 0
    }

    /// Sends the next packets from a port that was not tried lately: the listening one, or a `spare` other than the given ones.
    pub(super) fn try_other_port(
        &self,
        spare: impl FnOnce(&[Arc<Closable>]) -> Option<Arc<Closable>>,
    ) {
        let state = self.state.lock();
        let tried = || [&state.port].into_iter().chain(state.trials.iter().rev().map(|t| &t.1));
        let listening_failed = tried().any(|port| matches!(port, Port::Listening));
        let avoid: Vec<_> = tried().filter_map(Port::spare).take(AVOIDED).cloned().collect();
        drop(state);
        let port =
            if listening_failed { spare(&avoid).map(Port::Spare) } else { Some(Port::Listening) };
        self.state.lock().next = port;
    }

    /// Returns to the connection's own port. A trial that has not sent anything yet still takes place.
    pub(super) fn end_trial(&self) {
        self.state.lock().trying = false;
    }

    /// Lifts the congestion window for good. While it is full, quinn does not tell the peer that the connection is closed
    /// (quinn-rs/quinn#2785).
    pub(super) fn on_close(&self) {
        self.closing.store(true, Relaxed);
    }

    /// quinn has an ack-eliciting packet to send.
    pub(super) fn on_send_request(&self) {
        self.outstanding.store(true, Relaxed);
    }

    /// Whether the next such packet ignores the congestion window.
    pub(super) fn take_exempt(&self) -> bool {
        self.closing.load(Relaxed)
            || self.exempt.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Returns how the packets leave that quinn has just made. `is_limited`: whether they exceed the congestion window.
    pub(super) fn on_sent(self: &Arc<Self>, now: Instant, sent: Sent, is_limited: bool) -> Egress {
        if self.is_awaited.load(Relaxed) {
            self.is_awaited.store(false, Relaxed);
            self.sent.notify_one();
        }
        let state = &mut *self.state.lock();
        let may_leave = || !is_limited || sent.is_response || self.take_exempt();
        let once = state.size.on_sent(now, sent, may_leave);
        if once.is_some_and(Split::discards) {
            self.discarded.fetch_add(sent.bytes.div_ceil(sent.size.mtu.into()), Relaxed);
        }
        if state.size.is_silent() && state.size.gate() != Gate::Drain {
            self.ping(&mut state.size);
        }
        if let Some(port) = state.next.take() {
            if state.trials.len() == MAX_TRIALS
                && let Some((_, oldest)) = state.trials.pop_front()
            {
                state.drain(now, &oldest);
            }
            state.trials.push_back((now..=now, port));
            state.trying = true;
        }
        if let Some((sent, _)) = state.trials.back_mut().filter(|_| state.trying) {
            *sent = *sent.start()..=now;
        }
        Egress { once, ..state.egress(self) }
    }

    /// Returns how further packets leave. `ack` is `None` if this ACK is for no ack-eliciting packet.
    pub(super) fn on_ack(
        self: &Arc<Self>,
        now: Instant,
        ack: Option<Ack>,
        in_flight: u64,
    ) -> Egress {
        self.outstanding.store(in_flight > 0, Relaxed);
        let state = &mut *self.state.lock();
        if let Some(ack @ Ack { newest, .. }) = ack {
            if state.size.is_silent() {
                // Lost probes fill the window until a later packet is acknowledged.
                self.exempt(PROBE_PACKETS);
            }
            state.size.on_ack(now, ack);
            if state.size.gate() != Gate::Drain {
                self.ping(&mut state.size);
            }
            state.acks += 1;
            state.delivered = state.delivered.max(Some(newest));
            state.latest_rtt = Some(now.saturating_duration_since(newest));
            state.settle_port(now, newest);
        }
        state.egress(self)
    }

    /// Returns how further packets leave.
    pub(super) fn on_mtu(self: &Arc<Self>, size: &mut Size, mtu: u16) -> Egress {
        let mut state = self.state.lock();
        state.size.on_mtu(size, mtu);
        state.egress(self)
    }

    /// The path has lost packets, the last of which left at `sent`. Returns the bytes of the datagrams that it has dropped, and how further packets leave.
    pub(super) fn on_loss(
        self: &Arc<Self>,
        now: Instant,
        sent: Instant,
        bytes: u64,
    ) -> (u64, Egress) {
        let mut state = self.state.lock();
        state.dropped_bytes += bytes;
        (state.size.on_loss(now, sent, bytes), state.egress(self))
    }

    /// quinn's count of `lost` packets, without those that this node has discarded.
    pub(super) fn lost_packets(&self, lost: u64) -> u64 {
        let lost = lost.saturating_sub(self.discarded.load(Relaxed));
        self.lost.fetch_max(lost, Relaxed).max(lost)
    }

    /// The peer offers to join large packets.
    pub(super) fn on_offer(&self, token: Token, side: Side) {
        self.state.lock().size.on_offer(token, side);
    }

    /// `action` captures nothing, so that it cannot call the connection under this lock.
    pub(super) fn packet_size<T>(&self, action: fn(&mut Policy) -> T) -> T {
        action(&mut self.state.lock().size)
    }
}
