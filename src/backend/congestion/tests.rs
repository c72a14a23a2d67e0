//! The controller's rules one by one. `links.rs` and `shared.rs` have whole flows through simulated links.

mod busy;
mod competing;
mod controllers;
mod crowds;
mod links;
mod model;
mod shared;

use std::time::{Duration, Instant};

use super::delay::Delays;
use super::pacer::Pacer;
use super::{Ack, Growth, LowDelay, Mark, Measured};
use crate::simulation::unstable::Random;

const MTU: u64 = 1452;

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// With less than two packets quinn sends nothing that is acknowledged, and even gossip stops.
#[test]
fn no_history_and_no_lie_of_the_peer_stops_a_flow() {
    for seed in 1..=50 {
        let mut random = Random::new(seed);
        let mut draw = |below: u64| (random.chance() * below as f64) as u64;
        let mut hears = Hears::new();
        for _ in 0..300 {
            let rtt = ms(draw(200) * draw(2));
            hears.clock = [0, draw(200_000) as i64, i64::MAX, i64::MIN][draw(4) as usize];
            hears.acks(1 + draw(100), 1 + draw(4), rtt, draw(8) == 0);
            if draw(3) == 0 {
                hears.control.lost(hears.now, hears.now - rtt / 2, draw(50) * MTU, draw(20) == 0);
            }
            let (window, rate) = (hears.control.window(), hears.rate());
            assert!(window >= 4 * MTU, "seed {seed}: a window of {window} bytes");
            assert!(rate.is_finite() && rate >= 10.0 * MTU as f64, "seed {seed}: {rate} bytes/s");
        }
    }
}

/// Without them a flow would never leave a crowd that has ended.
#[test]
fn a_slow_flow_uses_echoes_that_follow_their_acknowledgements() {
    let Hears { mut control, mut now, .. } = Hears::new();
    let mut echo = None;
    for _ in 0..10 {
        let sent = control.sent(now, MTU);
        let back = now + ms(1);
        if let Some(earlier) = echo.replace(Measured { sent, micros: 0, back }) {
            control.on_echo(back, earlier);
        }
        control.acked(back, Ack { bytes: MTU, newest: now, in_flight: 0, app_limited: false });
        now += ms(250);
    }
    assert_eq!(control.delays.round_trip(), Some(0.001));
}

/// A new stream sends its base window, and then waits an RTT for credit.
#[test]
fn a_burst_that_has_waited_for_credit_does_not_wait_for_the_pacer_too() {
    let Hears { mut control, now: sent, .. } = Hears::new();
    let bytes = crate::wire::flow::INITIAL_WINDOW;
    control.sent(sent, bytes);
    let now = sent + Duration::from_micros(200);
    assert!(control.allowance(now).is_err());
    control.acked(now, Ack { bytes, newest: sent, in_flight: 0, app_limited: true });
    assert!(control.allowance(now).is_ok_and(|allowed| allowed >= bytes));
}

#[test]
fn persistent_congestion_begins_anew() {
    let mut hears = Hears::new();
    hears.acks(20, 10, ms(10), false);
    hears.control.lost(hears.now, hears.now, 50 * MTU, false);
    hears.control.lost(hears.now, hears.now, 10 * MTU, true);
    assert_eq!(hears.rate().round(), (200 * MTU) as f64, "two packets in a round trip");
    assert_eq!(hears.control.growth, Growth::Startup);
}

#[test]
fn only_heavy_loss_lowers_the_rate() {
    let mut hears = Hears::new();
    let rate = hears.acks(20, 10, ms(10), false);
    hears.control.lost(hears.now, hears.now, MTU, false);
    assert_eq!(hears.rate(), rate);
    let rate = hears.acks(50, 10, ms(10), true);
    hears.control.lost(hears.now, hears.now, 50 * MTU, false);
    assert_eq!(hears.rate(), rate * 0.7);
}

#[test]
fn beside_a_competing_flow_loss_lowers_the_rate_at_most_five_times_a_second() {
    let mut hears = Hears::new();
    hears.acks(200, 10, ms(2), false);
    hears.acks(2000, 10, ms(10), false);
    assert!(hears.control.delays.competition.is_present);
    let lowers = [1, 20, 100, 100].map(|millis| {
        let before = hears.acks(millis, 10, ms(10), false);
        hears.control.lost(hears.now, hears.now, 500 * MTU, false);
        hears.rate() < before
    });
    assert_eq!(lowers, [true, false, false, true]);
}

/// quinn does not always notice that a sender has no more to send. A rate that grew without limit would allow
/// any queue as soon as the link becomes slower.
#[test]
fn a_rate_that_is_not_used_does_not_grow() {
    let rate = Hears::new().acks(10_000, 10, ms(10), false);
    assert!(rate < 2.5 * (10_000 * MTU) as f64, "{rate}");
}

#[test]
fn a_sender_with_nothing_more_to_send_slows_down_only_if_it_has_much_in_flight() {
    for (packets, slows_down) in [(10, true), (1, false)] {
        let mut hears = Hears::new();
        let before = hears.acks(100, 10, ms(10), false);
        for rtt in 10..20 {
            hears.acks(10, packets, ms(rtt), true);
        }
        assert_eq!(hears.rate() < before, slows_down, "{packets} packets in a millisecond");
    }
}

/// The peer needs a while for the packets that have waited in its socket.
#[test]
fn a_pause_of_the_peer_leaves_rate_and_rtt() {
    for pause in [300, 5000].map(ms) {
        let mut hears = Hears::new();
        let rate = hears.acks(100, 2, ms(2), false);
        let began = hears.now;
        hears.now += pause;
        for n in 1..20 {
            hears.now += ms(5);
            hears.acks(1, 1, hears.now - began - ms(n), false);
        }
        hears.acks(20, 2, ms(2), false);
        assert!(hears.rate() >= rate, "{} after {rate}", hears.rate());
        assert!(hears.control.smoothed_rtt < Some(0.003));
    }
}

#[test]
fn a_much_longer_route_is_no_pause() {
    let mut hears = Hears::new();
    hears.acks(100, 2, ms(2), false);
    for _ in 0..5 {
        hears.now += ms(600);
        hears.acks(20, 2, ms(600), false);
    }
    assert!(hears.control.smoothed_rtt > Some(0.5));
}

#[test]
fn a_clock_that_drifts_is_not_taken_for_a_queue() {
    let mut hears = Hears::new();
    hears.acks(200, 10, ms(20), false);
    for _ in 0..200 {
        hears.clock += 50;
        hears.acks(1000, 1, ms(20), true);
    }
    assert!(hears.control.round_trip() > 0.019);
    assert!(hears.control.delays.tolerance() < 0.002);
}

#[test]
fn the_window_is_small_while_the_peer_is_near() {
    let mut hears = Hears::new();
    hears.acks(100, 500, ms(2), false);
    assert!(hears.control.window() > 1_000_000);
    hears.acks(1, 500, ms(1) / 10, false);
    hears.acks(500, 500, ms(2), false);
    assert_eq!(hears.control.window(), 256_000);
    hears.acks(500, 500, ms(2), false);
    assert!(hears.control.window() > 1_000_000);
}

#[test]
fn packets_that_wait_for_the_peer_s_cpu_do_not_raise_the_cap() {
    for (base_micros, cap) in [(100, 256_000), (500, 512_000), (1000, 1_024_000)] {
        let (mut hears, base) = (Hears::new(), Duration::from_micros(base_micros));
        hears.acks(1, 500, base, false);
        hears.acks(5000, 500, base + ms(1), false);
        assert_eq!(hears.control.window(), cap, "a base RTT of {base:?}");
    }
}

/// A flow to a near peer, whose rate is far above what the cap lets it send.
fn capped() -> Hears {
    let mut hears = Hears::new();
    hears.echoes = false;
    hears.acks(200, 170, ms(1) / 10, false);
    assert!(hears.rate() > 200e6 && hears.control.window() == 256_000);
    hears
}

#[test]
fn when_the_cap_is_lifted_a_startup_begins_at_the_rate_that_it_allowed() {
    let mut hears = capped();
    let rate = hears.acks(1000, 58, ms(3), true);
    assert!((rate * 0.003 / 256_000.0 - 1.0).abs() < 0.01, "{rate}");
    assert_eq!(hears.control.growth, Growth::Startup);
    assert!(hears.control.window() > 256_000);
}

#[test]
fn pauses_and_delayed_acknowledgements_do_not_lift_the_cap() {
    let mut hears = capped();
    hears.now += ms(5000);
    hears.acks(1, 1, ms(5000), true);
    hears.acks(5000, 1, ms(5), true);
    assert_eq!(hears.control.cap.bytes(), 256_000.0);
}

#[test]
fn the_cap_follows_the_rtts_that_prevail() {
    let mut hears = capped();
    for (long, short, cap) in [(750, 50, f64::INFINITY), (50, 750, 256_000.0)] {
        for _ in 0..3 {
            hears.acks(long, 50, ms(20), true);
            hears.acks(short, 50, ms(1) / 10, true);
        }
        assert_eq!(hears.control.cap.bytes(), cap, "{long} ms of long RTTs, {short} of short");
    }
}

#[test]
fn lost_timestamps_do_not_make_the_controller_forget_the_empty_link() {
    let mut hears = Hears::new();
    hears.acks(100, 10, ms(10), false);
    hears.acks(1000, 10, ms(100), false);
    hears.echoes = false;
    hears.acks(200, 10, ms(100), false);
    assert!(hears.control.delays.tolerance() > 0.02, "a quarter of the queue of other flows");
}

#[test]
fn the_pacer_lets_a_burst_pass_and_then_one_packet_after_the_other() {
    let begin = Instant::now();
    let mut pacer = Pacer::new(begin, 1e6, 2_000.0);
    let mut now = begin;
    let mut next = |pacer: &mut Pacer| {
        now = pacer.allowance(now).err().unwrap_or(now);
        pacer.sent(now, 1_000);
        (now - begin).as_millis()
    };
    assert_eq!([(); 6].map(|()| next(&mut pacer)), [0, 0, 0, 1, 2, 3]);
    pacer.hold_back(begin + ms(3), 0.002);
    assert_eq!([(); 4].map(|()| next(&mut pacer)), [5, 7, 8, 9]);
}

/// A controller that gets an acknowledgement every millisecond, and echoes of its timestamps.
struct Hears {
    control: LowDelay,
    now: Instant,
    /// How many microseconds the peer's clock is ahead.
    clock: i64,
    /// Whether timestamps are echoed.
    echoes: bool,
}

impl Hears {
    fn new() -> Self {
        let begin = Instant::now();
        Self {
            control: LowDelay::new(begin, MTU as u16),
            now: begin + ms(1000),
            clock: 0,
            echoes: true,
        }
    }

    fn rate(&self) -> f64 {
        self.control.pacer.rate()
    }

    /// As many packets are in flight as the round trip takes. Returns the rate afterwards.
    fn acks(&mut self, millis: u64, packets: u64, rtt: Duration, app_limited: bool) -> f64 {
        for _ in 0..millis {
            self.now += ms(1);
            let (bytes, newest) = (packets * MTU, self.now - rtt);
            let sent = self.control.sent(newest, bytes);
            if self.control.wants_timestamp(newest) && self.echoes {
                let micros = self.clock.wrapping_add(rtt.as_micros() as i64);
                self.control.on_echo(self.now, Measured { sent, micros, back: self.now });
            }
            let in_flight = bytes * rtt.as_millis() as u64;
            self.control.acked(self.now, Ack { bytes, newest, in_flight, app_limited });
        }
        self.rate()
    }
}

/// Sends all that is permitted, has it acknowledged after `rtt`, and returns how much it was.
fn flight(control: &mut LowDelay, now: &mut Instant, rtt: Duration) -> u64 {
    let (newest, mut bytes) = (*now, 0);
    while bytes + MTU <= control.window() && control.allowance(*now).is_ok() {
        control.sent(*now, MTU);
        bytes += MTU;
    }
    *now += rtt;
    control.acked(*now, Ack { bytes, newest, in_flight: 0, app_limited: false });
    bytes
}

#[test]
fn a_megabyte_to_a_near_peer_takes_few_round_trips_even_after_a_slow_handshake() {
    for handshake in [ms(1), ms(120)] {
        let (newest, rtt) = (Instant::now(), Duration::from_micros(300));
        let (mut control, mut now) = (LowDelay::new(newest, MTU as u16), newest + handshake);
        control.acked(now, Ack { bytes: MTU, newest, in_flight: 0, app_limited: true });
        let sent: u64 = (0..9).map(|_| flight(&mut control, &mut now, rtt)).sum();
        assert!(sent > 1_000_000, "{sent} bytes after a handshake of {handshake:?}");
    }
}

#[test]
fn the_first_queue_ends_the_slow_start_for_good() {
    let mut now = Instant::now();
    let mut control = LowDelay::new(now, MTU as u16);
    let is_paced = |control: &LowDelay, now| {
        let mut control = control.clone();
        control.sent(now, control.window());
        control.allowance(now).is_err()
    };
    for (micros, paced) in [(300, false), (300, false), (2000, true), (300, true)] {
        flight(&mut control, &mut now, Duration::from_micros(micros));
        assert_eq!(is_paced(&control, now), paced);
    }
}

/// Many flows that lower their rates together look like jitter to each other.
#[test]
fn jitter_is_forgotten_behind_a_standing_queue() {
    let tolerance_after = |queue_ms: i64| {
        let (begin, mut delays) = (Instant::now(), Delays::default());
        let mut add = |n: u64, delay_ms: i64| {
            let sent = Mark { at: begin + ms(5 * n), bytes: 5_000 * n };
            let measured =
                Measured { sent, micros: 1000 * delay_ms, back: sent.at + ms(1 + delay_ms as u64) };
            let sample = delays.add(measured, 1e6);
            if n == 7 {
                delays.set_base(sample);
            }
        };
        let burst = [0, 20, 15, 10, 5, 0, queue_ms];
        (0..).zip(burst).for_each(|(n, delay)| add(n, delay));
        (7..200).for_each(|n| add(n, queue_ms));
        delays.tolerance()
    };
    assert!(tolerance_after(0) > 0.007, "{}", tolerance_after(0));
    for queue_ms in [1, 4] {
        assert!(tolerance_after(queue_ms) < 0.003, "{}", tolerance_after(queue_ms));
    }
}
