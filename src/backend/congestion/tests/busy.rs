//! Tests on busy hosts, whose processes stall, and beside BBR.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::super::delay::Delays;
use super::super::measurement::Sample;
use super::super::probe::Prober;
use super::super::{Ack, Growth, LowDelay, Mark, Measured};
use super::links::{link, model, ours, quiet, share};
use super::model::{End, MTU, Model};
use super::{Hears, ms};
use crate::simulation::unstable::{Jitter, Pipe, Stalls};

/// An end whose process runs in this part of its time slices.
pub(super) fn stalling(mut end: End, slice_ms: u64, runs: f64, seed: u64) -> End {
    end.stalls = Some(Stalls { slice: ms(slice_ms), runs, seed });
    end
}

fn lan(megabits: f64, queue: u64) -> Pipe {
    Pipe { delay: Duration::from_micros(50), ..link(megabits, 0, queue) }
}

#[test]
fn a_stalling_flow_and_bbr_each_get_a_third_whichever_starts_first() {
    for (runs, from) in [(1.0, 0), (1.0, 1), (0.6, 0), (0.6, 1)] {
        let mut sender = stalling(ours(from), 4, runs, 1);
        sender.connects = Duration::from_secs(from);
        let model = model(lan(100.0, 500_000)).connect(sender, stalling(quiet(), 4, runs, 2));
        let model = model.with_bbr(1 - from).run(11);
        let shares = [share(&model, 0, 100.0, 4, 10), model.bbr_rate(4, 10) / 12.5e6];
        println!("runs {runs}, from second {from}: {shares:.2?}");
        assert!(shares.iter().all(|&share| share >= 1.0 / 3.0), "{runs}, {from}: {shares:?}");
    }
}

/// The flow's shares beside BBR in 12 runs, in ascending order.
fn shares_beside_bbr(runs: f64) -> Vec<f64> {
    let run = |seed: u64| {
        let from = seed % 2;
        let mut sender = stalling(ours(from), 4, runs, 2 * seed + 1);
        sender.connects = Duration::from_secs(from);
        let receiver = stalling(quiet(), 4, runs, 2 * seed + 2);
        let model = model(lan(100.0, 500_000)).connect(sender, receiver).with_bbr(1 - from);
        share(&model.run(9), 0, 100.0, 4, 9)
    };
    let mut shares: Vec<_> = (0..12).map(run).collect();
    shares.sort_by(f64::total_cmp);
    shares
}

/// BBR's queue is shorter than the stalls, and than the time between a slow flow's packets.
#[test]
fn long_stalls_do_not_hide_a_competing_flow() {
    let shares = shares_beside_bbr(0.35);
    assert!(shares[0] > 0.1 && shares[3] > 1.0 / 3.0, "{shares:.2?}");
}

#[test]
fn stalls_do_not_inflate_the_capacity() {
    let shares = shares_beside_bbr(0.6);
    assert!(shares.iter().all(|share| (1.0 / 3.0..0.55).contains(share)), "{shares:.2?}");
}

#[test]
fn the_queue_empties_after_a_shaper_has_cut_the_rate_of_a_stalling_receiver() {
    for seed in 0..100 {
        let pipe = Pipe { delay: Duration::from_micros(1050), ..lan(50.0, 1_000_000) };
        let sender = stalling(ours(0), 4, if seed % 2 == 0 { 0.5 } else { 1.0 }, seed + 100);
        let model = model(pipe).change(2, |pipe| pipe.rate = Some(125_000.0));
        let model = model.connect(sender, stalling(quiet(), 20, 0.5, seed)).run(32);
        let (delay, share) = (model.ends[0].delay(0.5, 20, 24), share(&model, 0, 1.0, 22, 32));
        println!("seed {seed}: {delay:?}, {share:.2}");
        assert!(delay <= ms(200) && share > 0.5, "seed {seed}: {delay:?}, {share}");
    }
}

/// The flow's rate in Mbit/s on a LAN of 100 Mbit/s, behind a queue that does not depend on that rate. `others` gives its length in each
/// tick of 0.1 ms.
fn rate_behind(others: impl Fn(u32) -> Duration) -> f64 {
    let start = Instant::now();
    let (mut control, mut in_flight) = (LowDelay::new(start, MTU as u16), VecDeque::new());
    // The connection has been quiet since its first timestamp.
    let (sent, back) = (control.sent(start, 0), start + others(0));
    control.on_echo(back, Measured { sent, micros: others(0).as_micros() as i64, back });
    let start = start + ms(4000);
    let (mut link_free, mut last_arrival, mut delivered) = (start, start, 0);
    for tick in 0..120_000 {
        let now = start + tick * Duration::from_micros(100);
        while control.allowance(now).is_ok() && in_flight.len() as u64 * MTU < control.window() {
            link_free = link_free.max(now) + Duration::from_micros(MTU * 8 / 100);
            last_arrival = last_arrival.max(link_free + others(tick));
            in_flight.push_back((
                last_arrival,
                control.sent(now, MTU),
                control.wants_timestamp(now),
            ));
        }
        while let Some((_, sent, stamped)) = in_flight.pop_front_if(|packet| packet.0 <= now) {
            if stamped {
                let micros = (now - sent.at).as_micros() as i64;
                control.on_echo(now, Measured { sent, micros, back: now });
            }
            let in_flight = in_flight.len() as u64 * MTU;
            control.acked(now, Ack { bytes: MTU, newest: sent.at, in_flight, app_limited: false });
            delivered += MTU * u64::from(tick >= 80_000);
        }
    }
    delivered as f64 * 8e-6 / 4.0
}

/// BBR's queue as a real kernel has it on a very busy host.
#[test]
fn a_swinging_queue_does_not_starve_the_flow() {
    let megabits = rate_behind(|tick| match tick {
        ..20_000 => ms(0),
        20_000..35_000 => ms(8),
        _ if tick % 4000 < 2000 => ms(3),
        _ => ms(27),
    });
    assert!(megabits >= 25.0, "{megabits}");
}

/// BBR's queue as a real kernel has it on a fast link. The flow starts before BBR, or behind 2 ms of that queue.
#[test]
fn a_queue_that_often_falls_below_the_tolerance_does_not_starve_the_flow() {
    let queue = |tick: u32| match (tick / 50).pow(2) % 101 {
        ..3 => ms(0),
        3..25 => Duration::from_micros(1200),
        n => Duration::from_micros(2000 + 25 * u64::from(n)),
    };
    let first = rate_behind(|tick| if tick < 20_000 { ms(0) } else { queue(tick) });
    let second = rate_behind(|tick| ms(2) + queue(tick));
    assert!(first >= 25.0 && second >= 75.0, "{first} and {second} Mbit/s");
}

#[test]
fn a_slower_link_is_not_taken_for_a_swinging_queue() {
    for (megabits, runs) in [(30.0, 1.0), (20.0, 1.0), (10.0, 1.0), (20.0, 0.6)] {
        let slower = move |pipe: &mut Pipe| pipe.rate = Some(megabits * 125_000.0);
        let model = model(lan(100.0, 500_000)).change(2, slower);
        let model = model.connect(stalling(ours(0), 4, runs, 1), quiet()).run(12);
        let delay = model.ends[0].way(0.9, 8, 12);
        assert!(delay < ms(10), "{megabits} Mbit/s, runs {runs}: {delay:?}");
    }
}

#[test]
fn one_late_packet_of_a_quiet_flow_is_no_competition() {
    let (start, mut delays) = (Instant::now(), Delays::default());
    let mut sent = Mark { at: start, bytes: 0 };
    delays.add(Measured { sent, micros: 0, back: start + ms(1) }, 1e9);
    let mut late_after = |seconds| {
        sent.at += Duration::from_secs_f64(seconds);
        delays.add(Measured { sent, micros: 3000, back: sent.at + ms(4) }, 1e9);
        delays.competition.is_present
    };
    assert!(!late_after(4.0));
    assert!((0..11).any(|_| late_after(0.1)), "a queue that stands");
}

#[test]
fn a_longer_route_on_a_lan_keeps_the_queue_short() {
    for one_way in [2, 3, 5, 7] {
        let model = model(lan(100.0, 500_000)).change(2, move |pipe| pipe.delay = ms(one_way));
        let model = model.connect(ours(0), quiet()).run(14);
        let (queue, share) =
            (model.ends[0].way(0.99, 6, 14) - ms(one_way), share(&model, 0, 100.0, 6, 14));
        println!("{one_way} ms: {queue:?}, {share:.2}");
        assert!(queue < ms(6) && share > 0.9, "{one_way} ms: {queue:?}, {share}");
    }
}

/// On a LAN such jitter would be a queue.
#[test]
fn a_longer_route_with_jitter_is_no_lan() {
    for jitter in [2, 5, 10] {
        let reroute = move |pipe: &mut Pipe| {
            (pipe.delay, pipe.jitter) = (ms(10), Jitter::Uniform(ms(jitter)));
        };
        let model = model(lan(50.0, 1_000_000)).change(2, reroute).connect(ours(0), quiet());
        let share = share(&model.run(25), 0, 50.0, 10, 25);
        assert!(share > 0.85, "{jitter} ms: {share}");
    }
}

/// Larger steps would only overshoot.
#[test]
fn a_lone_flow_on_a_lan_keeps_its_steps_small() {
    for (megabits, quantile, limit) in [(20.0, 0.99, 3100), (100.0, 0.9, 1000)] {
        let model = model(lan(megabits, 500_000)).connect(ours(0), quiet()).run(14);
        let delay = model.ends[0].way(quantile, 4, 14);
        assert!(delay < Duration::from_micros(limit), "{megabits} Mbit/s: {delay:?}");
    }
}

/// At about 1 Gbit/s the window cap stops the queue near the tolerance, so the delay never rises steeply.
#[test]
fn the_window_cap_leaves_no_standing_queue() {
    for (megabits, one_way) in [(1000.0, 125), (1100.0, 100), (1400.0, 125)] {
        let delay = Duration::from_micros(one_way);
        let model =
            model(Pipe { delay, ..lan(megabits, 500_000) }).connect(ours(0), quiet()).run(3);
        let (queue, share) =
            (model.ends[0].way(0.5, 1, 3) - delay, share(&model, 0, megabits, 1, 3));
        println!("{megabits} Mbit/s, {delay:?}: {queue:?}, {share:.2}");
        assert!(queue < ms(1) && share > 0.9, "{megabits} Mbit/s, {delay:?}: {queue:?}, {share}");
    }
}

/// After a stall, the tolerance for jitter is longer than the queue that the cap allows.
#[test]
fn a_steady_queue_behind_the_window_cap_is_no_jitter() {
    let has_risen = |capped| {
        let (start, mut delays) = (Instant::now(), Delays::default());
        delays.capped = capped;
        for (n, micros) in (0..).zip([0, 4000, 0].into_iter().chain([1800; 20])) {
            let sent = Mark { at: start + ms(5 * n), bytes: 625_000 * n };
            let back = sent.at + Duration::from_micros(micros + 200);
            delays.add(Measured { sent, micros: micros as i64, back }, 125e6);
        }
        delays.rise().is_some()
    };
    assert_eq!([true, false].map(has_risen), [true, false]);
}

/// A busy peer reads a whole train at once.
#[test]
fn trains_without_a_rise_show_no_endless_capacity() {
    const RATE: f64 = 1e6;
    let (start, mut prober) = (Instant::now(), Prober::default());
    let mut last = Sample { sent: Mark { at: start, bytes: 0 }, delay: 0.0 };
    let mut next = last.sent;
    while prober.bottleneck.is_none() {
        let interval = if prober.allowance(next).is_some() { 1 } else { 1000 };
        next = Mark { at: next.at + Duration::from_micros(interval), bytes: next.bytes + 1000 };
        assert!(next.at < start + ms(1000), "no estimate");
        if prober.on_sent(next) {
            let sample = Sample { sent: next, delay: 0.0 };
            prober.on_sample(std::mem::replace(&mut last, sample), sample, RATE);
        }
        prober.begin(next, RATE, false, 0.0);
    }
    let capacity = prober.bottleneck.unwrap().capacity;
    assert!((10.0 * RATE..30.0 * RATE).contains(&capacity), "{capacity}");
}

/// Its window alone would keep a queue, which other flows take for TCP's.
#[test]
fn a_flow_behind_the_window_cap_yields_too() {
    let mut hears = Hears::new();
    hears.acks(200, 150, ms(1) / 10, false);
    assert!(hears.rate() > 100e6, "{}", hears.rate());
    hears.acks(700, 17, ms(10), false);
    assert!(hears.rate() < 1.1 * 256_000.0 / 0.01, "{}", hears.rate());
}

#[test]
fn stalls_that_lift_the_window_cap_begin_no_startup() {
    let mut hears = Hears::new();
    hears.acks(200, 150, ms(1) / 10, false);
    let lifted = (0..5000).any(|millis| {
        hears.acks(1, 50, if millis % 100 < 15 { ms(1) / 10 } else { ms(3) }, false);
        hears.control.cap.bytes().is_infinite()
    });
    assert!(lifted);
    assert_ne!(hears.control.growth, Growth::Startup);
}

/// For a moment the receiver's CPU is as slow as a link at which the window cap holds a steady queue.
#[test]
fn a_slow_moment_behind_the_window_cap_costs_no_rate() {
    let mut hears = Hears::new();
    let rate = hears.acks(1000, 400, ms(1) / 10, false);
    hears.acks(100, 90, Duration::from_micros(1500), false);
    assert!(hears.rate() >= rate, "{} after {rate}", hears.rate());
    hears.acks(2000, 90, Duration::from_micros(1500), false);
    assert!(hears.rate() < rate / 2.0, "a link has become slower: {}", hears.rate());
}

/// Few samples between such bursts find no queue.
#[test]
fn long_bursts_on_a_lan_are_no_lasting_queue() {
    const SEEDS: u64 = 10;
    let pipe = Pipe { bursts: Some([ms(5), ms(10)]), ..link(100.0, 0, 5_000_000) };
    let run =
        |seed| Model::new([pipe.clone(), pipe.clone()], seed).connect(ours(0), quiet()).run(6);
    let mean = (0..SEEDS).map(|seed| share(&run(seed), 0, 100.0, 1, 6)).sum::<f64>() / SEEDS as f64;
    assert!(mean > 0.83, "{mean}");
}
