//! The low-delay controller as quinn wants it, and a wrapper around any controller that keeps the connection's [`Path`] informed.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

use super::path::{Egress, Path, Port};
use super::reserve::Reserve;
use super::socket::QUINN_BATCH;
use super::{large, tasks};
use crate::config::{Config, Congestion};
use crate::link::congestion::{Ack, LowDelay};

/// quinn sends up to so many packets before it tells the controller of them.
pub(super) const BATCH: u64 = QUINN_BATCH as u64;

/// While data waits for the window, quinn sends no acknowledgement either. Two peers that fill their windows at the same time would
/// wait for each other until a probe timeout. So after an arrival the next packet may exceed the window, by at most so many.
const ACK_HEADROOM: u64 = 2;

/// When to look again if the pacer permits a packet and quinn sends none.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Makes the controllers of a connection.
pub(super) struct Factory {
    /// `None` for the low-delay controller.
    cubic: Option<Arc<CubicConfig>>,
    /// `None` in settings that several connections share.
    path: Option<Arc<Path>>,
}

impl Factory {
    pub(super) fn new(config: &Config, path: Option<Arc<Path>>) -> Arc<Self> {
        let cubic = match config.congestion {
            Congestion::LowDelay => None,
            Congestion::Cubic => {
                let mut cubic = CubicConfig::default();
                cubic.initial_window((10 * u64::from(config.max_udp_payload)).max(14_720));
                Some(Arc::new(cubic))
            }
        };
        Arc::new(Self { cubic, path })
    }
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let plain = || Path::new(Port::Listening, large::Policy::new(u16::MAX, f64::INFINITY));
        let path = self.path.clone().unwrap_or_else(plain);
        let inner = match self.cubic.clone() {
            Some(cubic) => cubic.build(now, current_mtu),
            None => {
                path.timestamps.restart();
                Box::new(Adapter {
                    control: LowDelay::new(now, current_mtu),
                    path: Arc::clone(&path),
                    mtu: current_mtu.into(),
                    in_flight: 0,
                    acked: None,
                })
            }
        };
        Box::new(Observed {
            inner,
            path,
            size: large::Size::plain(current_mtu),
            held: false,
            acked: None,
        })
    }
}

/// quinn lets a controller set a window, but no rate. So the adapter opens the window only as far as the pacer permits, and
/// has the connection's task woken when the next packet may leave.
#[derive(Clone)]
struct Adapter {
    control: LowDelay,
    path: Arc<Path>,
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
        self.path.drain_gossip(bytes);
        self.path.timestamps.note_sent(self.control.sent(now, bytes));
        if bytes > 0 && self.control.wants_timestamp(now) {
            self.path.timestamps.want();
        }
    }

    fn on_ack(&mut self, _: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        let (sum, newest) = self.acked.unwrap_or((0, sent));
        self.acked = Some((sum + bytes, newest.max(sent)));
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.in_flight = in_flight;
        while let Some(measured) = self.path.timestamps.take() {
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
        let mut window = self.control.window();
        // Outside the connection's task, somebody only reads the statistics.
        let Some(now) = tasks::turn_began() else { return window };
        // quinn sends a packet if it fits below the window.
        let one_more = self.in_flight + self.mtu + 1;
        if one_more > window && tasks::is_ack_pending() {
            window = one_more.min(window + ACK_HEADROOM * self.mtu);
        }
        let gossip = self.path.is_gossip_waiting();
        if gossip {
            window = one_more.min(self.control.gossip_window()).max(window);
        }
        let (paced, again) = match self.control.allowance(now) {
            Ok(bytes) if bytes >= BATCH * self.mtu => (window, now),
            Ok(bytes) => (one_more + bytes, now + RETRY_INTERVAL),
            Err(until) if gossip && until <= now + self.control.gossip_lead() => (one_more, until),
            Err(until) => (1, until),
        };
        tasks::note_request((paced < window).then_some(again), paced < self.mtu);
        let open = paced.min(window);
        if open > self.in_flight + self.mtu {
            tasks::bypass_pacer();
        }
        open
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

/// A window that limits nothing. quinn does not pace windows over 4 GiB.
const UNLIMITED: u64 = 1 << 40;

/// Lets the connection send whatever it has. Call this before it is closed.
pub(super) fn lift_window(connection: &Connection) {
    if let Ok(observed) = connection.congestion_state().into_any().downcast::<Observed>() {
        observed.path.on_close();
    }
}

/// quinn shows what it sends and what is acknowledged only to its congestion controller.
struct Observed {
    inner: Box<dyn Controller>,
    path: Arc<Path>,
    size: large::Size,
    /// As in [`Egress`], but a new path begins without it.
    held: bool,
    /// The bytes that the present acknowledgement is for, and when the newest of them were sent.
    acked: Option<(u64, Instant)>,
}

impl Observed {
    fn set_egress(&mut self, egress: Egress) {
        self.held = egress.held;
        tasks::set_egress(egress);
    }
}

impl Controller for Observed {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        // The last packet may not have fitted the window after all.
        tasks::take_bypass();
        tasks::reserve(|reserve| reserve.on_sent(now, bytes, &self.path));
        self.set_egress(self.path.on_sent(now, self.size));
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
        let (sum, newest) = self.acked.unwrap_or((0, sent));
        self.acked = Some((sum + bytes, newest.max(sent)));
        self.path.on_packet_acked(bytes);
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest: Option<u64>,
    ) {
        tasks::reserve(Reserve::on_ack);
        let ack = |(bytes, newest)| large::Ack { bytes, newest, backlogged: !app_limited };
        let egress = self.path.on_ack(now, self.acked.take().map(ack), in_flight);
        self.set_egress(egress);
        self.inner.on_end_acks(now, in_flight, app_limited, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        // An ECN mark has no lost bytes. This node asks for none, so the path is broken.
        if let lost @ 1.. = self.path.on_loss(sent, lost) {
            self.inner.on_congestion_event(now, sent, persistent, lost);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        let egress = self.path.on_mtu(&mut self.size, new_mtu);
        self.set_egress(egress);
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        // Outside the connection's task, somebody only reads the statistics.
        if tasks::turn_began().is_none() {
            return self.inner.window();
        }
        tasks::reserve(Reserve::on_window_read);
        if tasks::take_bypass() {
            return UNLIMITED;
        }
        if !self.path.on_send_request() && !tasks::is_overdue() {
            return if self.held { 1 } else { self.inner.window() };
        }
        tasks::bypass_pacer();
        UNLIMITED
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self {
            inner: self.inner.clone_box(),
            path: Arc::clone(&self.path),
            size: self.size,
            held: false,
            acked: None,
        })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use quinn::Runtime;
    use tokio::sync::oneshot;

    use super::*;

    const MTU: u16 = 1452;

    /// Fills the window of a flow that has had these `acks`. Returns how many packets leave with each of four gossip messages. The
    /// second needs two.
    async fn packets_with_gossip(acks: u32, rtt: Duration) -> [usize; 4] {
        let newest = tokio::time::Instant::now().into_std();
        let mut control = LowDelay::new(newest, MTU);
        tokio::time::advance(rtt).await;
        let now = newest + rtt;
        for _ in 0..acks {
            control
                .acked(now, Ack { bytes: 100_000, newest, in_flight: 0, app_limited: acks == 1 });
        }
        let path = Path::new(Port::Listening, large::Policy::new(MTU, f64::INFINITY));
        let mut adapter = Adapter { control, path, mtu: MTU.into(), in_flight: 0, acked: None };
        let mut send = move |gossip| {
            adapter.path.on_gossip(gossip);
            let mut packets = 0;
            while adapter.in_flight + adapter.mtu < adapter.window() {
                adapter.on_sent(now, adapter.mtu, 0);
                packets += 1;
            }
            packets
        };
        let (tasks, (done, sent)) = (tasks::Tasks::default(), oneshot::channel());
        // The first task is the endpoint's.
        tasks.spawn(Box::pin(async {}));
        tasks.spawn(Box::pin(async move {
            send(0);
            done.send([200, 2000, 200, 200].map(send)).unwrap();
        }));
        sent.await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn gossip_has_a_few_packets_beyond_the_window_cap() {
        assert_eq!(packets_with_gossip(20, Duration::from_micros(100)).await, [1, 2, 1, 0]);
    }

    /// The packets are just under 1 ms apart.
    #[tokio::test(start_paused = true)]
    async fn gossip_leads_the_pacer_by_a_millisecond_on_a_lan() {
        assert_eq!(packets_with_gossip(1, Duration::from_millis(1)).await, [1, 0, 0, 0]);
        assert_eq!(packets_with_gossip(1, Duration::from_micros(1600)).await, [0; 4]);
    }
}
