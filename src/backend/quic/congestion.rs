//! The low-delay controller as quinn wants it, and a wrapper around any controller that keeps the connection's [`Path`] informed.

use std::any::Any;
use std::mem::replace;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

use super::large::{Gate, MIN_MTU, Sent};
use super::path::{Egress, Path};
use super::socket::{QUINN_BATCH, Split};
use super::{large, tasks};
use crate::backend::congestion::{Ack, LowDelay};
use crate::config::{Config, Congestion};
use crate::util::sync::Mutex;

/// quinn sends up to so many packets before it tells the controller of them.
pub(super) const BATCH: u64 = QUINN_BATCH as u64;

/// While data waits for the window, quinn sends no acknowledgement either. Two peers that fill their windows at the same time would
/// wait for each other until a probe timeout. So after an arrival the next packet may exceed the window, by at most so many.
const ACK_HEADROOM: u64 = 2;

/// What every new connection may send at once (RFC 9002, section 7.2).
const INITIAL_WINDOW_BYTES: u64 = 14_720;

/// About two packets with only an acknowledgement and a window update. quinn does not say what a lost packet has carried.
const WINDOW_UPDATE_BYTES: u64 = 128;

/// When to look again if the pacer permits a packet and quinn sends none.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A connection's controller. quinn asks for a new one for each path, and gets a new view of this one.
pub(super) struct Factory {
    /// Cubic's initial window in bytes. `None` for the low-delay controller.
    cubic: Option<u64>,
    path: Arc<Path>,
    control: Mutex<Option<Control>>,
}

struct Control {
    inner: Box<dyn Controller>,
    mtu: u16,
    /// The peer's address. Only another one starts the controller afresh, not another port (RFC 9000, section 9.4).
    host: Option<IpAddr>,
}

impl Factory {
    pub(super) fn new(config: &Config, path: Arc<Path>) -> Arc<Self> {
        let window = (10 * u64::from(config.max_udp_payload)).max(INITIAL_WINDOW_BYTES);
        let cubic = (config.congestion == Congestion::Cubic).then_some(window);
        Arc::new(Self { cubic, path, control: Mutex::default() })
    }

    fn start(&self, mtu: u16) -> Control {
        let (now, path) = (tokio::time::Instant::now().into_std(), Arc::clone(&self.path));
        let inner = match self.cubic {
            Some(window) => new_cubic(window, now, mtu),
            None => {
                path.timestamps.restart();
                let control = LowDelay::new(now, mtu);
                Box::new(Adapter { control, path, mtu: mtu.into(), in_flight: 0, acked: None })
            }
        };
        Control { inner, mtu, host: tasks::host() }
    }
}

fn new_cubic(window_bytes: u64, now: Instant, mtu: u16) -> Box<dyn Controller> {
    let mut config = CubicConfig::default();
    config.initial_window(window_bytes);
    Arc::new(config).build(now, mtu)
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, _: Instant, mtu: u16) -> Box<dyn Controller> {
        let (gate, is_validated, in_flight, discarded, discarded_since, acked) = Default::default();
        Box::new(Observed {
            shared: self,
            size: large::Size::plain(mtu),
            gate,
            is_validated,
            in_flight,
            discarded,
            discarded_since,
            acked,
            restarted_at: None,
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
            let is_crowded = self.path.timestamps.want_with(self.control.report());
            if is_crowded {
                self.control.on_crowd();
            }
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
        observed.shared.path.on_close();
    }
}

/// quinn shows what it sends and what is acknowledged only to its congestion controller.
#[derive(Clone)]
struct Observed {
    shared: Arc<Factory>,
    size: large::Size,
    /// As in [`Egress`], but a new path begins without it.
    gate: Gate,
    /// As in [`Sent`].
    is_validated: bool,
    /// At least the bytes that are really in flight.
    in_flight: u64,
    /// Bytes of discarded packets that quinn takes to be in flight, and when the first were made. The controller never learns of them.
    discarded: u64,
    discarded_since: Option<Instant>,
    /// The present acknowledgement.
    acked: Option<large::Ack>,
    /// When Cubic last began again. Losses of earlier packets belong to the outage before that.
    restarted_at: Option<Instant>,
}

impl Observed {
    fn inner<T>(&self, action: impl FnOnce(&mut dyn Controller) -> T) -> T {
        let (mut control, mtu) = (self.shared.control.lock(), self.size.mtu);
        let control = control.get_or_insert_with(|| self.shared.start(mtu));
        // quinn does not say when it returns to the last path.
        if replace(&mut control.mtu, mtu) != mtu {
            control.inner.on_mtu_update(mtu);
        }
        action(control.inner.as_mut())
    }

    /// Whether a Cubic flow that hardly uses its window has lost no more than window updates.
    ///
    /// A node that only receives still sends window updates, and another flow's overflow may drop one. TCP has those in pure ACKs,
    /// whose loss it ignores. Here it would end the slow start for good, before the flow has sent any data.
    fn is_loss_of_quiet_cubic(&self, lost_bytes: u64) -> bool {
        self.shared.cubic.is_some()
            && lost_bytes <= WINDOW_UPDATE_BYTES
            && self.in_flight < INITIAL_WINDOW_BYTES.min(self.metrics().congestion_window / 2)
    }

    /// Begins a full slow start from the minimum window. RFC 9002 keeps the threshold, but after an outage quinn's Cubic then takes
    /// seconds to grow beyond that, however much later the flow needs it.
    fn restart_cubic(&mut self, now: Instant) {
        self.restarted_at = Some(now);
        if let Some(control) = &mut *self.shared.control.lock() {
            control.inner = new_cubic(2 * u64::from(control.mtu), now, control.mtu);
        }
    }

    fn set_egress(&mut self, egress: Egress) {
        self.gate = egress.gate;
        tasks::set_egress(egress);
    }
}

impl Controller for Observed {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        let (is_limited, is_response) = tasks::take_send();
        let sent = Sent { size: self.size, bytes, is_validated: self.is_validated, is_response };
        let is_limited = is_limited && self.in_flight + bytes > self.metrics().congestion_window;
        let egress = self.shared.path.on_sent(now, sent, is_limited);
        let is_discarded = egress.once.is_some_and(Split::discards);
        self.set_egress(egress);
        if !is_discarded {
            self.in_flight += bytes;
            return self.inner(|inner| inner.on_sent(now, bytes, last_packet_number));
        }
        self.discarded_since = self.discarded_since.filter(|_| self.discarded > 0).or(Some(now));
        self.discarded += bytes;
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        let ack = self.acked.get_or_insert(large::Ack {
            bytes: 0,
            newest: sent,
            newest_long: None,
            backlogged: !app_limited,
            has_discards: self.discarded > 0,
        });
        (ack.bytes, ack.newest) = (ack.bytes + bytes, ack.newest.max(sent));
        ack.newest_long = ack.newest_long.max((bytes > u64::from(MIN_MTU)).then_some(sent));
        self.shared.path.on_packet_acked(bytes);
        self.inner(|inner| inner.on_ack(now, sent, bytes, app_limited, rtt));
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest: Option<u64>,
    ) {
        if !self.is_validated {
            let (host, mut control) = (tasks::host(), self.shared.control.lock());
            control.take_if(|c| replace(&mut c.host, host).is_some_and(|last| Some(last) != host));
        }
        self.is_validated |= self.acked.is_some();
        if !self.is_validated {
            self.shared.path.on_unvalidated_ack();
        }
        self.discarded = self.discarded.min(in_flight);
        self.in_flight = in_flight - self.discarded;
        // The failure detector would take that for a silence, at each step of the search for the MTU.
        let outstanding = if tasks::is_discarded_probe(in_flight) { 0 } else { in_flight };
        let egress = self.shared.path.on_ack(now, self.acked.take(), outstanding);
        self.set_egress(egress);
        self.inner(|inner| inner.on_end_acks(now, self.in_flight, app_limited, largest));
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        let own = if Some(sent) >= self.discarded_since { lost.min(self.discarded) } else { 0 };
        self.discarded -= own;
        // An ECN mark has no lost bytes. This node asks for none, so the path is broken.
        if lost > own {
            self.in_flight = self.in_flight.saturating_sub(lost - own);
            let (dropped, egress) = self.shared.path.on_loss(now, sent, lost - own);
            self.set_egress(egress);
            if persistent && self.shared.cubic.is_some() {
                self.restart_cubic(now);
            } else if Some(sent) >= self.restarted_at && !self.is_loss_of_quiet_cubic(lost - own) {
                self.inner(|inner| inner.on_congestion_event(now, sent, persistent, dropped));
            }
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        let egress = self.shared.path.on_mtu(&mut self.size, new_mtu);
        self.set_egress(egress);
    }

    fn window(&self) -> u64 {
        // Outside the connection's task, somebody only reads the statistics.
        if tasks::turn_began().is_none() {
            return self.inner(|inner| inner.window());
        }
        if tasks::take_bypass() {
            return UNLIMITED;
        }
        self.shared.path.on_send_request();
        match self.gate {
            Gate::Drain => tasks::note_drain(),
            _ if self.shared.path.take_exempt() => {}
            Gate::Closed => return 1,
            _ => return self.inner(|inner| inner.window()).saturating_add(self.discarded),
        }
        tasks::bypass_pacer();
        UNLIMITED
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner(|inner| inner.metrics())
    }

    fn initial_window(&self) -> u64 {
        self.inner(|inner| inner.initial_window())
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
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
    use crate::backend::quic::path::Port;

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
        let path = Path::new(Port::Listening, large::Policy::new(MTU, f64::INFINITY, false));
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
