//! Tests how much of a link one connection uses, and how long its gossip takes.

use std::time::Duration;

use super::controllers::{LossBased, Ours};
use super::model::{Control, End, Model};
use super::ms;
use crate::simulation::unstable::{Jitter, Pipe};

pub(super) fn link(megabits: f64, rtt_ms: u64, queue: u64) -> Pipe {
    Pipe { rate: Some(megabits * 125_000.0), delay: ms(rtt_ms) / 2, queue, ..Pipe::default() }
}

pub(super) fn tenth() -> Pipe {
    link(10.0, 20, 1_000_000)
}

pub(super) fn hundred() -> Pipe {
    link(100.0, 10, 2_500_000)
}

/// An end that tells from this second on, or never.
pub(super) fn end(control: impl Control + 'static, from: Option<u64>) -> End {
    let tells = from.map(|from| (Duration::from_secs(from), Duration::MAX));
    End::new(Box::new(control), tells.into_iter().collect())
}

pub(super) fn ours(from: u64) -> End {
    end(Ours::new(), Some(from))
}

pub(super) fn quiet() -> End {
    end(Ours::new(), None)
}

/// A flow under Cubic between two seconds.
pub(super) fn download(from: u64, to: u64) -> End {
    let tells = (Duration::from_secs(from), Duration::from_secs(to));
    End::new(Box::new(LossBased::new()), vec![tells])
}

pub(super) fn model(pipe: Pipe) -> Model {
    Model::new([pipe.clone(), pipe], 7)
}

fn alone(pipe: Pipe, seconds: u64) -> Model {
    model(pipe).connect(ours(0), quiet()).run(seconds)
}

/// The part of a link of so many megabits that an end used between two seconds.
pub(super) fn share(model: &Model, end: usize, megabits: f64, from: u64, to: u64) -> f64 {
    model.ends[end].rate(from, to) / (megabits * 125_000.0)
}

#[test]
fn the_queue_stays_short_and_the_link_full() {
    for (pipe, megabits, propagation) in [(tenth(), 10.0, ms(10)), (hundred(), 100.0, ms(5))] {
        let model = alone(pipe, 10);
        let p99 = model.ends[0].delay(0.99, 1, 10);
        assert!(p99 < propagation + ms(10), "{megabits} Mbit/s: {p99:?}");
        assert!(share(&model, 0, megabits, 1, 10) > 0.95);
        assert_eq!(model.dropped(0), 0, "even in the startup");
    }
}

/// Delay that this flow does not cause is no reason to send less.
#[test]
fn jitter_bursts_and_overtaking_cost_no_rate() {
    let link = || link(100.0, 20, 1_250_000);
    let jitter = |most| Pipe { jitter: Jitter::Uniform(ms(most)), ..link() };
    let bursts = Some([ms(0), ms(3)]);
    let early = Pipe { overtakes: 0.003, early: ms(2), ..link() };
    for (name, pipe, megabits, least) in [
        ("up to 1 ms late", jitter(1), 100.0, 0.88),
        ("up to 2 ms late", jitter(2), 100.0, 0.88),
        ("up to 5 ms late", jitter(5), 100.0, 0.75),
        ("bursts", Pipe { bursts, ..self::link(200.0, 1, 1_250_000) }, 200.0, 0.75),
        ("0.3 % overtake others", early, 100.0, 0.75),
    ] {
        let late = pipe.jitter.most() + pipe.bursts.map_or(Duration::ZERO, |[_, most]| most);
        let (propagation, lossy) = (pipe.delay, pipe.overtakes > 0.0);
        let model = alone(pipe, 10);
        let (share, p99) = (share(&model, 0, megabits, 2, 10), model.ends[0].delay(0.99, 2, 10));
        println!("{name}: {share:.2}, {p99:?}");
        assert!(share > least, "{name}: {share}");
        // A packet that is taken for lost is sent again a round trip later.
        let again = if lossy { propagation * 2 } else { Duration::ZERO };
        assert!(p99 < propagation + late + again + ms(10), "{name}: {p99:?}");
    }
}

/// Forgetting jitter without a standing queue would suit many flows, but cost these links up to a third.
#[test]
fn bursts_on_a_lan_cost_no_rate() {
    let lan = || Pipe { delay: ms(1) / 10, ..link(100.0, 0, 1_250_000) };
    for (name, pipe) in [
        ("bursts", Pipe { bursts: Some([ms(0), ms(10)]), ..lan() }),
        ("rarely late", Pipe { jitter: Jitter::Heavy(ms(1) / 10), ..lan() }),
    ] {
        let share = share(&alone(pipe, 10), 0, 100.0, 2, 10);
        assert!(share > 0.88, "{name}: {share}");
    }
}

#[test]
fn flows_in_both_directions_do_not_take_each_other_s_queue_for_their_own() {
    for (pipe, megabits) in
        [(tenth as fn() -> Pipe, 10.0), (|| link(16.0, 20, 4_000_000), 16.0), (hundred, 100.0)]
    {
        let one_way = alone(pipe(), 12).ends[0].delay(0.99, 4, 12);
        for after in [0, 3] {
            let model = model(pipe()).connect(ours(0), ours(after)).run(12);
            for (n, end) in model.ends.iter().enumerate() {
                let delay = end.delay(0.99, 4, 12);
                let shares: Vec<_> =
                    (5..12).map(|at| share(&model, n, megabits, at, at + 1)).collect();
                let least = shares.iter().copied().fold(1.0, f64::min);
                let mean = shares.iter().sum::<f64>() / shares.len() as f64;
                println!("{megabits} Mbit/s, {after} s, end {n}: {delay:?}, {shares:.2?}");
                assert!(delay < one_way * 2 + ms(5), "{megabits} Mbit/s: {delay:?}");
                assert!(mean > 0.7 && least > 0.5, "{megabits} Mbit/s: {shares:.2?}");
            }
        }
    }
}

/// Over a long round trip, the flow that is faster at first must leave the other one room to grow.
#[test]
fn the_second_direction_of_a_far_link_gets_its_share() {
    let model = model(link(200.0, 40, 1_000_000)).connect(ours(0), ours(2)).run(20);
    let shares = [0, 1].map(|n| share(&model, n, 200.0, 15, 20));
    println!("{shares:.2?}");
    assert!(shares.iter().all(|share| *share > 0.8), "{shares:.2?}");
}

#[test]
fn a_rate_that_drops_to_a_tenth_is_followed() {
    for both in [false, true] {
        let back = if both { ours(0) } else { quiet() };
        let model = model(hundred())
            .change(4, |pipe| pipe.rate = Some(1.25e6))
            .change(10, |pipe| pipe.rate = Some(12.5e6))
            .connect(ours(0), back)
            .run(14);
        let end = &model.ends[0];
        let (delay, low) = (end.way(0.99, 7, 10), share(&model, 0, 10.0, 5, 10));
        println!("both directions: {both}: {delay:?}, {low:.2}");
        assert!(delay < if both { ms(30) } else { ms(15) }, "{delay:?}");
        if !both {
            assert!(low > 0.75, "{low}");
            assert!(share(&model, 0, 100.0, 11, 14) > 0.9);
            assert!(end.delay(0.99, 11, 14) < ms(15));
        }
    }
}

#[test]
fn random_loss_is_no_congestion() {
    let model = alone(Pipe { loss: 0.01, ..tenth() }, 10);
    assert!(share(&model, 0, 10.0, 1, 10) > 0.93);
    assert!(model.ends[0].delay(0.95, 1, 10) < ms(20));
}

#[test]
fn a_buffer_smaller_than_the_tolerated_delay_is_not_flooded() {
    // 30 kB are 2.4 ms; 10 kB are 0.8 ms, and only losses tell of the queue. Of 86 000 packets:
    // (quinn's pacer sends bursts of ten packets, 14 kB, so 10 kB cannot hold one.)
    for (buffer, drops, least) in [(30_000, 1_500, 0.9), (10_000, 4_000, 0.8)] {
        let model = alone(link(100.0, 10, buffer), 10);
        let (share, dropped) = (share(&model, 0, 100.0, 1, 10), model.dropped(0));
        println!("{buffer} B: {share:.2}, {dropped} drops");
        assert!(share > least, "{share} with {buffer} B, {dropped} drops");
        assert!(dropped < drops, "{dropped} drops with {buffer} B");
    }
}

#[test]
fn a_longer_route_costs_no_rate() {
    let model =
        model(hundred()).change(4, |pipe| pipe.delay = ms(20)).connect(ours(0), quiet()).run(20);
    let [soon, later] = [(6, 12), (15, 20)].map(|(from, to)| share(&model, 0, 100.0, from, to));
    let delay = model.ends[0].delay(0.99, 15, 20);
    println!("{soon:.2}, {later:.2}, {delay:?}");
    assert!(soon > 0.9 && later > 0.9, "{soon}, {later}");
    assert!(delay < ms(30), "{delay:?}");
}

/// Behind the longer delay, each random loss looks like an overflow. With some seeds the flow becomes cautious too.
#[test]
fn a_longer_route_with_random_loss_costs_no_rate() {
    for (loss, rtt_ms, seed) in
        [(0.012, 40, 3), (0.012, 40, 4), (0.012, 40, 13), (0.005, 100, 5), (0.03, 20, 6)]
    {
        let pipes = [(); 2].map(|()| Pipe { loss, ..link(40.0, 1, 1_000_000) });
        let model = Model::new(pipes, seed).change(3, move |pipe| pipe.delay = ms(rtt_ms) / 2);
        let share = share(&model.connect(ours(0), quiet()).run(18), 0, 40.0, 15, 18);
        assert!(share > 0.8, "seed {seed}: {share}");
    }
}

#[test]
fn the_startup_overshoots_little_more_than_what_the_path_holds() {
    // 100 ms of queue fit. 18 ms are inevitable, because a queue shows a round trip after it has begun.
    let model = alone(link(100.0, 40, 1_250_000), 3);
    let longest = model.ends[0].way(1.0, 0, 3) - ms(20);
    assert!(longest < ms(36), "{longest:?}");
    let share = share(&model, 0, 100.0, 1, 2);
    assert!(share > 0.9, "{share}");
}

/// The acknowledgements of the fast direction alone would fill half of the slow one.
#[test]
fn both_directions_are_full_if_one_is_twenty_times_slower() {
    let pipes = [20.0, 1.0].map(|megabits| link(megabits, 30, 500_000));
    let model = Model::new(pipes, 7).connect(ours(0), ours(0)).run(15);
    let shares = [share(&model, 0, 20.0, 3, 15), share(&model, 1, 1.0, 3, 15)];
    assert!(shares.iter().all(|share| *share > 0.85), "{shares:.2?}");
    let delay = model.ends[0].delay(0.99, 3, 15);
    assert!(delay < ms(25), "{delay:?}");
}

#[test]
fn a_delay_that_jumps_costs_little_rate() {
    for (jump, every) in [(4, 50), (10, 300), (55, 100)] {
        let model = alone(Pipe { jitter: Jitter::Steps(ms(jump), ms(every)), ..hundred() }, 12);
        let share = share(&model, 0, 100.0, 4, 12);
        assert!(share > 0.8, "up to {jump} ms, every {every} ms: {share}");
    }
}

#[test]
fn the_rate_is_back_soon_after_the_link() {
    let model =
        model(hundred()).change(2, |pipe| pipe.cut = true).change(3, |pipe| pipe.cut = false);
    let share = share(&model.connect(ours(0), quiet()).run(6), 0, 100.0, 5, 6);
    assert!(share > 0.9, "{share}");
}

/// The delay cannot rise steeply there, so the losses have to end the startup.
#[test]
fn the_startup_ends_in_a_short_buffer_of_a_long_link() {
    let model = alone(link(140.0, 66, 175_000), 8);
    assert!(model.dropped(0) < 1_500, "{} packets were dropped", model.dropped(0));
}

#[test]
fn round_trips_keep_the_queue_short_if_the_peer_answers_no_timestamps() {
    let model = model(tenth()).connect(end(Ours::with_peer(|_| None), Some(0)), quiet()).run(10);
    let (share, delay) = (share(&model, 0, 10.0, 2, 10), model.ends[0].delay(0.99, 2, 10));
    assert!(share > 0.9 && delay < ms(20), "{share}, {delay:?}");
}

/// A very long delay looks like the queue of a competing flow at first.
#[test]
fn a_much_longer_route_is_told_from_a_competitor_after_some_decreases() {
    let model = model(tenth()).change(4, |pipe| pipe.delay = ms(300));
    let model = model.connect(ours(0), quiet()).run(45);
    let (share, delay) = (share(&model, 0, 10.0, 35, 45), model.ends[0].way(0.5, 35, 45));
    assert!(share > 0.85 && delay < ms(310), "{share}, {delay:?}");
}

#[test]
fn a_flow_empties_its_own_long_queue_after_the_rate_has_dropped_to_a_fiftieth() {
    let model = model(hundred()).change(3, |pipe| pipe.rate = Some(250_000.0));
    let delay = model.connect(ours(0), quiet()).run(14).ends[0].way(0.99, 8, 14);
    assert!(delay < ms(50), "{delay:?}");
}
