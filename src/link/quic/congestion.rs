//! The low-delay controller as quinn wants it, and what any controller needs beside: a count of acknowledgements, and a
//! way to lift the window before a connection is closed.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use super::batch::QUINN_BATCH;
use super::tasks;
use super::timestamps::Timestamps;
use crate::link::congestion::{Ack, LowDelay};

/// quinn sends up to so many packets before it tells the controller of them.
pub(super) const BATCH: u64 = QUINN_BATCH as u64;

/// When to look again if the pacer permits a packet and quinn sends none.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

pub(super) struct LowDelayFactory;

impl ControllerFactory for LowDelayFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let timestamps = Arc::new(Timestamps::new(now));
        // The first one shows the delay of the link before this connection has loaded it.
        timestamps.want();
        Box::new(Adapter {
            control: LowDelay::new(now, current_mtu),
            timestamps,
            mtu: current_mtu.into(),
            in_flight: 0,
            acked: None,
        })
    }
}

/// quinn lets a controller set a window, but no rate. So the adapter opens the window only as far as the pacer permits, and
/// has the connection's task woken when the next packet may leave.
#[derive(Clone)]
struct Adapter {
    control: LowDelay,
    /// Shared by clones. If the peer's IP address changes, quinn makes a new controller, which gets no timestamps and goes
    /// by round-trip times.
    timestamps: Arc<Timestamps>,
    mtu: u64,
    /// Bytes in flight. quinn corrects this count with each acknowledgement.
    in_flight: u64,
    /// The bytes that the present acknowledgement is for, and when the newest of them were sent.
    acked: Option<(u64, Instant)>,
}

impl Controller for Adapter {
    fn on_sent(&mut self, now: Instant, bytes: u64, _: u64) {
        // quinn does not consult the window if a packet only acknowledges others, or probes a silent path. Such packets do not count. But a
        // probe may carry a timestamp.
        let bytes = if tasks::take_request() { bytes } else { 0 };
        self.in_flight += bytes;
        self.timestamps.note_sent(self.control.sent(now, bytes));
        if bytes > 0 && self.control.wants_timestamp(now) {
            self.timestamps.want();
        }
    }

    fn on_ack(&mut self, _: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        let (sum, newest) = self.acked.unwrap_or((0, sent));
        self.acked = Some((sum + bytes, newest.max(sent)));
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.in_flight = in_flight;
        while let Some(measured) = self.timestamps.take() {
            self.control.on_echo(now, measured);
        }
        if let Some((bytes, newest)) = self.acked.take() {
            self.control.acked(now, Ack { bytes, newest, in_flight, app_limited });
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.in_flight = self.in_flight.saturating_sub(lost);
        self.control.lost(now, sent, lost, persistent);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu.into();
        self.control.set_mtu(new_mtu);
    }

    fn window(&self) -> u64 {
        let window = self.control.window();
        // Outside the connection's task, somebody only reads the statistics.
        let Some(now) = tasks::turn_began() else { return window };
        let (paced, again) = match self.control.allowance(now) {
            Ok(bytes) if bytes >= BATCH * self.mtu => (window, now),
            // quinn sends a packet if it fits below the window.
            Ok(bytes) => (self.in_flight + bytes + self.mtu + 1, now + RETRY_INTERVAL),
            Err(until) => (1, until),
        };
        tasks::note_request((paced < window).then_some(again), paced < self.mtu);
        paced.min(window)
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = ControllerMetrics::default();
        metrics.congestion_window = self.control.window();
        metrics
    }

    fn initial_window(&self) -> u64 {
        self.control.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The timestamps that the controller of a connection uses; `None` if it needs none.
pub(super) fn timestamps(controller: Box<dyn Controller>) -> Option<Arc<Timestamps>> {
    let counting = controller.into_any().downcast::<Counting>().ok()?;
    let adapter = counting.inner.into_any().downcast::<Adapter>().ok()?;
    Some(Arc::clone(&adapter.timestamps))
}

/// A window that limits nothing. quinn does not pace windows over 4 GiB.
const UNLIMITED: u64 = 1 << 40;

/// Lets the connection send whatever it has. Call this before it is closed: while the window is full, quinn does not tell
/// the peer that the connection is closed (quinn-rs/quinn#2785).
pub(super) fn lift_window(controller: Box<dyn Controller>) {
    if let Ok(counting) = controller.into_any().downcast::<Counting>() {
        counting.unlimited.store(true, Ordering::Relaxed);
    }
}

/// Counts acknowledged packets, which quinn's statistics do not, beside a controller.
pub(super) struct CountingFactory(pub(super) Arc<dyn ControllerFactory + Send + Sync>);

impl ControllerFactory for CountingFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let inner = Arc::clone(&self.0).build(now, current_mtu);
        Box::new(Counting { inner, acks: Acks::default(), unlimited: Arc::default() })
    }
}

/// The acknowledgements on the path whose controller this is.
pub(super) fn acks(controller: Box<dyn Controller>) -> Acks {
    controller.into_any().downcast::<Counting>().map(|counting| counting.acks).unwrap_or_default()
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Acks {
    pub(super) packets: u64,
    /// When the newest packet of the present acknowledgement was sent.
    newest: Option<Instant>,
    /// The smoothed RTT and its variation, with the peer's delays. quinn does not show its own.
    rtt: Option<(Duration, Duration)>,
}

impl Acks {
    pub(super) fn probe_timeout(&self) -> Duration {
        self.rtt.map_or(Duration::ZERO, |(smoothed, variation)| smoothed + 4 * variation)
    }

    /// RFC 9002, section 5.3.
    fn end(&mut self, now: Instant) {
        let Some(latest) = self.newest.take().map(|sent| now.duration_since(sent)) else { return };
        let (smoothed, variation) = self.rtt.unwrap_or((latest, latest / 2));
        let variation = (3 * variation + smoothed.abs_diff(latest)) / 4;
        self.rtt = Some(((7 * smoothed + latest) / 8, variation));
    }
}

struct Counting {
    inner: Box<dyn Controller>,
    acks: Acks,
    /// Whether the window is lifted. Clones share it.
    unlimited: Arc<AtomicBool>,
}

impl Controller for Counting {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.acks.packets += 1;
        self.acks.newest = self.acks.newest.max(Some(sent));
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest: Option<u64>,
    ) {
        self.acks.end(now);
        self.inner.on_end_acks(now, in_flight, app_limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, persistent, lost);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        if self.unlimited.load(Ordering::Relaxed) { UNLIMITED } else { self.inner.window() }
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        let (inner, unlimited) = (self.inner.clone_box(), Arc::clone(&self.unlimited));
        Box::new(Self { inner, acks: self.acks, unlimited })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
