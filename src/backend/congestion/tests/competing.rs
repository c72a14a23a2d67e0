//! Tests that a flow finds its share beside a competing one, and takes the link again afterwards.

use std::time::Duration;

use super::controllers::{LossBased, Windowed};
use super::links::{download, end, link, model, ours, quiet, share};
use super::model::Model;
use super::ms;
use super::shared::newcomer;
use crate::simulation::unstable::{Jitter, Pipe};

#[track_caller]
fn assert_fair(model: &Model, megabits: f64, from: u64, to: u64) {
    let shares = [0, 2].map(|end| share(model, end, megabits, from, to));
    assert!(shares.iter().all(|&share| share > 0.36), "{megabits} Mbit/s: {shares:.2?}");
}

/// Cubic's troughs are the least delay that the newcomer sees.
#[test]
fn newcomer_beside_cubic_on_a_lan() {
    for (megabits, buffer) in [(100.0, 500_000), (20.0, 110_000), (25.0, 110_000), (45.0, 90_000)] {
        let model = model(link(megabits, 1, buffer)).connect(newcomer(3), quiet());
        let model = model.connect(end(LossBased::new(), Some(0)), quiet()).run(20);
        assert_fair(&model, megabits, 8, 20);
    }
}

#[test]
fn fixed_window_keeps_its_share() {
    for window in [30_000, 100_000, 300_000] {
        let model = model(link(40.0, 1, 1_000_000)).connect(ours(0), quiet());
        let model = model.connect(end(Windowed::new(move |_| window), Some(1)), quiet()).run(12);
        assert_fair(&model, 40.0, 6, 12);
    }
}

/// As beside BBR on a busy host. Windows are in milliseconds of the link.
#[test]
fn swinging_window_does_not_starve_the_flow() {
    for (low, high, cycle) in [(6, 18, 200), (8, 24, 260), (6, 30, 180)] {
        let competitor = Windowed::new(move |millis| {
            let swing = (millis % cycle).min(cycle - millis % cycle).saturating_sub(cycle / 8);
            12_500 * (low + swing * 2 / 3).min(high)
        });
        let pipe = Pipe { delay: Duration::from_micros(50), ..link(100.0, 0, 500_000) };
        let model = model(pipe).connect(ours(0), quiet());
        let model = model.connect(end(competitor, Some(1)), quiet()).run(10);
        let share = share(&model, 0, 100.0, 4, 10);
        assert!(share > 0.1, "{low} to {high} ms in {cycle} ms: {share}");
    }
}

/// As beside BBR on a slow link. The queue is too short to be taken for a competing flow's.
#[test]
fn swings_of_a_few_packets_do_not_slow_a_newcomer() {
    for cycle in 30..38 {
        let competitor = Windowed::new(move |millis| 1500 * (4 + 7 * (millis % cycle) / cycle));
        let delay = Duration::from_micros(10 * cycle - 250);
        let model = model(Pipe { delay, ..link(10.0, 0, 2_500_000) }).connect(newcomer(1), quiet());
        let share = share(&model.connect(end(competitor, Some(0)), quiet()).run(7), 0, 10.0, 3, 7);
        assert!(share > 0.4, "{cycle} ms: {share}");
    }
}

/// The allowance for clock drift adds up to this queue within two minutes.
#[test]
fn share_lasts_for_minutes() {
    let model = model(link(20.0, 1, 500_000)).connect(ours(0), quiet());
    let model = model.connect(end(Windowed::new(|_| 20_000), Some(1)), quiet()).run(200);
    assert_fair(&model, 20.0, 180, 200);
}

/// The delay stays above its least, as if the queue still stood.
#[test]
fn full_rate_returns_despite_jitter_or_a_longer_route() {
    let steps = Jitter::Steps(ms(20), ms(200));
    for (jitter, delay) in [(Jitter::Uniform(ms(8)), 5), (steps, 5), (Jitter::None, 25)] {
        let model = model(Pipe { jitter, ..link(40.0, 10, 500_000) })
            .change(5, move |pipe| pipe.delay = ms(delay))
            .connect(ours(0), quiet());
        let model = model.connect(download(1, 6), quiet()).run(16);
        let share = share(&model, 0, 40.0, 10, 16);
        assert!(share > 0.85, "{jitter:?}, {delay} ms: {share}");
    }
}

/// Each of them claims half of the link.
#[test]
fn crowd_leaves_a_download_an_equal_share() {
    let add = |model: Model, _| model.connect(ours(0), quiet());
    let model = (0..8).fold(model(link(40.0, 10, 500_000)), add);
    let model = model.connect(end(LossBased::new(), Some(2)), quiet()).run(20);
    let (share, loss) = (share(&model, 16, 40.0, 6, 20), model.dropped(0) as f64 / 67_500.0);
    assert!(share > 1.0 / 9.0 && loss < 0.08, "{share}, {loss} lost");
}
