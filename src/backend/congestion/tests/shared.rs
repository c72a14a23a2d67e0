//! Tests how several connections share a link, with this controller or with Cubic.

use std::time::Duration;

use super::busy::stalling;
use super::controllers::{LossBased, Ours};
use super::links::{download, end, hundred, link, model, ours, quiet, share, tenth};
use super::model::{End, Model};
use super::ms;
use crate::simulation::unstable::{Jitter, Pipe};

/// An end that connects and tells at this second. Its controller has never seen the empty link.
pub(super) fn newcomer(from: u64) -> End {
    let mut end = ours(from);
    end.connects = Duration::from_secs(from);
    end
}

/// The competing flow sends over a connection of its own, so our controller does not learn how much that is.
#[test]
fn gossip_goes_on_between_two_busy_directions_and_a_competitor() {
    let competitor = end(LossBased::new(), Some(2));
    let model = model(link(4.0, 20, 200_000))
        .connect(ours(0), ours(0))
        .connect(competitor, quiet())
        .run(20);
    for end in &model.ends[..2] {
        let delay = end.delay(1.0, 3, 18);
        assert!(delay < ms(2000), "{delay:?}");
    }
}

#[test]
fn two_flows_share_fairly() {
    for (pipe, megabits) in [(tenth(), 10.0), (hundred(), 100.0)] {
        let model = model(pipe).connect(ours(0), quiet()).connect(ours(2), quiet()).run(16);
        let delay = model.ends[0].delay(0.99, 6, 16);
        for n in [0, 2] {
            let share = share(&model, n, megabits, 6, 16);
            println!("{megabits} Mbit/s, end {n}: {share:.2}, {delay:?}");
            assert!((0.4..0.6).contains(&share), "{megabits} Mbit/s, end {n}: {share}");
        }
    }
}

#[test]
fn a_flow_that_fills_the_buffer_does_not_push_it_aside() {
    let competitor = download(2, 20);
    let model = model(hundred()).connect(ours(0), quiet()).connect(competitor, quiet()).run(30);
    assert!(share(&model, 0, 100.0, 4, 20) > 0.2, "{}", share(&model, 0, 100.0, 4, 20));
    // Once it is gone, so is the queue.
    assert!(share(&model, 0, 100.0, 27, 30) > 0.9);
    let after = model.ends[0].delay(0.99, 27, 30);
    assert!(after < ms(15), "{after:?}");
}

#[test]
fn a_short_buffer_that_is_kept_full_is_shared() {
    // As much fits in the buffer as the path holds, or twice that.
    for (pipe, megabits) in [
        (link(100.0, 20, 250_000), 100.0),
        (link(100.0, 10, 250_000), 100.0),
        (link(200.0, 4, 200_000), 200.0),
    ] {
        let competitor = end(LossBased::new(), Some(2));
        let model = model(pipe).connect(ours(0), quiet()).connect(competitor, quiet()).run(30);
        let share = share(&model, 0, megabits, 6, 30);
        println!("{megabits} Mbit/s: {share:.2}");
        assert!(share > 0.33, "{megabits} Mbit/s: {share}");
    }
}

/// The other flow loses nothing for a long time, so only the queue tells of it.
#[test]
fn a_flow_that_fills_a_buffer_of_a_second_does_not_take_the_link() {
    let competitor = end(LossBased::new(), Some(2));
    let pipe = link(16.0, 20, 2_000_000);
    let model = model(pipe).connect(ours(0), quiet()).connect(competitor, quiet()).run(30);
    let share = share(&model, 0, 16.0, 15, 30);
    println!("{share:.2}");
    assert!(share > 0.33, "{share}");
}

/// It makes no difference which of the two begins.
#[test]
fn a_flow_that_fills_the_buffer_and_this_one_get_at_least_a_third_each() {
    for (megabits, rtt, buffer) in [(20.0, 10, 500_000), (40.0, 20, 100_000), (20.0, 40, 250_000)] {
        for (first, second) in [(0, 3), (3, 0)] {
            let competitor = download(second, 40);
            let model = model(link(megabits, rtt, buffer));
            let model = model.connect(ours(first), quiet()).connect(competitor, quiet()).run(50);
            let [own, competitor] = [0, 2].map(|end| share(&model, end, megabits, 10, 40));
            println!(
                "{megabits} Mbit/s, {rtt} ms, {buffer} B, from {first} s: {own:.2}, {competitor:.2}"
            );
            assert!(own > 0.33 && competitor > 0.33, "{own}, {competitor}");
            // Once it is gone, so is the queue.
            assert!(share(&model, 0, megabits, 45, 50) > 0.9);
            let after = model.ends[0].delay(0.99, 45, 50);
            assert!(after < ms(rtt / 2 + 10), "{after:?}");
        }
    }
}

#[test]
fn two_flows_do_not_keep_the_buffer_full_after_a_download_has_ended() {
    for (megabits, rtt, buffer) in
        [(50.0, 20, 600_000), (20.0, 40, 500_000), (200.0, 10, 1_250_000)]
    {
        let model =
            model(link(megabits, rtt, buffer)).connect(ours(0), quiet()).connect(ours(0), quiet());
        let model = model.connect(download(3, 30), quiet()).run(50);
        for end in [0, 2] {
            let (part, delay) =
                (share(&model, end, megabits, 35, 50), model.ends[end].delay(0.5, 35, 50));
            println!("{megabits} Mbit/s, {rtt} ms: {part:.2}, {delay:.1?}");
            assert!(part > 0.35 && delay < ms(rtt / 2 + 10), "{part}, {delay:?}");
        }
    }
}

/// A link that a competing flow keeps full has a queue that nobody can shorten.
#[test]
fn a_competitor_that_was_there_first_leaves_a_part_of_the_link() {
    let pipe = link(100.0, 20, 250_000);
    let competitor = end(LossBased::new(), Some(0));
    let model = model(pipe).connect(ours(3), quiet()).connect(competitor, quiet());
    let share = model.run(20).ends[0].rate(8, 20) / 12.5e6;
    assert!(share > 0.33, "{share}");
}

/// A node's connections to all of its peers pass its own link.
#[test]
fn twelve_flows_do_not_take_each_other_for_a_download() {
    let add = |model: Model, n: u64| model.connect(ours(n % 4), quiet());
    let model = (0..12).fold(model(link(40.0, 10, 2_000_000)), add).run(20);
    for end in (0..24).step_by(2) {
        let (share, delay) =
            (share(&model, end, 40.0, 10, 20), model.ends[end].delay(0.99, 10, 20));
        assert!(share > 0.06 && delay < ms(25), "end {end}: {share}, {delay:?}");
    }
}

/// So many `flows` on `pipe`, which begin a `gap` apart, in processes that run in this part of their time slices.
fn crowd(flows: u64, gap: Duration, pipe: Pipe, runs: f64, seed: u64) -> Model {
    let pipe = Pipe { jitter: Jitter::Uniform(Duration::from_micros(100)), ..pipe };
    (0..flows).fold(Model::new([pipe.clone(), pipe], seed), |model, n| {
        let begins = ms(40) + gap * n as u32;
        let sender = End::new(Box::new(Ours::new()), vec![(begins, Duration::MAX)]);
        let seed = 100 * seed + n;
        model.connect(stalling(sender, 3, runs, seed), stalling(quiet(), 3, runs, seed + 50))
    })
}

/// The slowest flow's part of an even share, between two seconds.
fn slowest_share(model: &Model, from: u64, to: u64) -> f64 {
    let rates = model.ends.iter().step_by(2).map(|end| end.rate(from, to));
    rates.len() as f64 * rates.clone().fold(f64::MAX, f64::min) / rates.sum::<f64>()
}

/// Their packets wait for each other, so the queue is seldom shorter than the tolerance.
#[test]
fn flows_that_join_one_by_one_do_not_compete_with_each_other() {
    for seed in 0..8 {
        let model = crowd(12, ms(300), link(40.0, 10, 500_000), 1.0, seed).run(20);
        let delay = model.ends[0].delay(0.99, 10, 20);
        assert!(delay < ms(18), "seed {seed}: {delay:?}");
    }
}

#[test]
fn stalling_flows_on_a_lan_converge_within_seconds() {
    const SEEDS: u64 = 16;
    let least_share = |seed| {
        let pipe = Pipe { delay: Duration::from_micros(50), ..link(200.0, 0, 2_500_000) };
        let model = crowd(15, Duration::from_micros(40), pipe, 0.8, seed).run(3);
        slowest_share(&model, 1, 3)
    };
    let mean = (0..SEEDS).map(least_share).sum::<f64>() / SEEDS as f64;
    assert!(mean > 0.42, "the slowest flow has {mean} of an even share");
}

/// Fifteen flows into one process. The senders and that receiver run in these parts of their time slices.
fn incast([senders, receiver]: [f64; 2], seed: u64) -> Model {
    let (delay, jitter) = (Duration::from_micros(50), Duration::from_micros(100));
    let pipe = Pipe { delay, jitter: Jitter::Uniform(jitter), ..link(200.0, 0, 2_500_000) };
    (0..15).fold(Model::new([pipe.clone(), pipe], seed), |model, n| {
        let from = End::new(Box::new(Ours::new()), vec![(ms(40 + 5 * n), Duration::MAX)]);
        let from = stalling(from, 3, senders, 100 * seed + n + 1);
        model.connect(from, stalling(quiet(), 3, receiver, 100 * seed))
    })
}

/// All flows see the same stalls. They must agree on the jitter, or the queue of some looks like TCP's to the others.
#[test]
fn flows_into_one_busy_receiver_share_the_link() {
    const SEEDS: u64 = 4;
    let mut mean_share = 0.0;
    for seed in 0..SEEDS {
        let model = incast([0.8, 0.5], seed).run(9);
        let delay = model.ends[0].delay(0.99, 1, 9);
        assert!(delay < ms(28), "seed {seed}: {delay:?}");
        mean_share += slowest_share(&model, 1, 9) / SEEDS as f64;
    }
    assert!(mean_share > 0.5, "the slowest flow has {mean_share} of an even share");
}

#[test]
fn stalls_do_not_keep_a_flow_in_its_startup() {
    for seed in 0..6 {
        let delay = incast([0.9, 0.4], seed).run(4).ends[0].delay(0.99, 1, 4);
        assert!(delay < ms(45), "seed {seed}: {delay:?}");
    }
}

#[test]
fn a_connection_that_begins_on_a_full_link_gets_a_third_and_later_empties_the_queue() {
    for (megabits, rtt, buffer) in [(20.0, 10, 500_000), (30.0, 20, 375_000), (10.0, 40, 600_000)] {
        let model = model(link(megabits, rtt, buffer)).connect(newcomer(3), quiet());
        let model = model.connect(download(0, 40), quiet()).run(50);
        let shares = [0, 2].map(|end| share(&model, end, megabits, 15, 40));
        assert!(shares.iter().all(|share| *share > 0.33), "{megabits} Mbit/s: {shares:.2?}");
        let after = model.ends[0].delay(0.99, 45, 50);
        assert!(after < ms(rtt / 2 + 10), "{megabits} Mbit/s: {after:?}");
    }
}

#[test]
fn a_connection_that_begins_behind_a_queue_of_two_seconds_gets_a_third() {
    let model = model(link(16.0, 20, 4_000_000)).connect(newcomer(3), quiet());
    let model = model.connect(end(LossBased::new(), Some(0)), quiet()).run(60);
    let share = share(&model, 0, 16.0, 25, 60);
    assert!(share > 0.33, "{share}");
}

/// The buffer holds 800 ms, and one packet of each flow takes 21 ms.
#[test]
fn many_slow_flows_do_not_fill_the_buffer() {
    let add = |model: Model, n: u64| model.connect(newcomer(n % 4), quiet());
    let model = (0..9).fold(model(link(5.0, 6, 500_000)), add).run(60);
    let delay = model.ends[0].delay(0.99, 15, 60);
    assert!(delay < ms(200), "{delay:?}");
}

/// Each flow competes with the download, so each looks like a competing flow to the others.
#[test]
fn eight_flows_empty_the_buffer_after_a_download_has_ended() {
    for (megabits, rtt, buffer) in
        [(10.0, 20, 1_000_000), (16.0, 6, 1_000_000), (12.0, 50, 600_000)]
    {
        let add = |model: Model, n: u64| model.connect(newcomer(n % 4), quiet());
        let model = (0..8).fold(model(link(megabits, rtt, buffer)), add);
        let delay = model.connect(download(2, 20), quiet()).run(45).ends[0].delay(0.95, 30, 45);
        assert!(delay < ms(100), "{megabits} Mbit/s: {delay:?}");
    }
}
