//! Tests on busy hosts, whose processes stall, and beside BBR.

use std::time::Duration;

use super::links::{link, model, ours, quiet, share};
use super::model::End;
use super::ms;
use super::pipe::{Pipe, Stalls};

/// An end whose process runs in this part of its time slices.
fn stalling(mut end: End, slice_ms: u64, runs: f64, seed: u64) -> End {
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

#[test]
fn the_queue_empties_after_a_shaper_has_cut_the_rate_of_a_stalling_receiver() {
    for seed in 0..10 {
        let pipe = Pipe { delay: Duration::from_micros(1050), ..lan(50.0, 1_000_000) };
        let sender = stalling(ours(0), 4, if seed % 2 == 0 { 0.5 } else { 1.0 }, seed + 100);
        let model = model(pipe).change(2, |pipe| pipe.rate = Some(125_000.0));
        let model = model.connect(sender, stalling(quiet(), 20, 0.5, seed)).run(32);
        let (delay, share) = (model.ends[0].delay(0.5, 20, 24), share(&model, 0, 1.0, 22, 32));
        println!("seed {seed}: {delay:?}, {share:.2}");
        assert!(delay <= ms(250) && share > 0.5, "seed {seed}: {delay:?}, {share}");
    }
}
