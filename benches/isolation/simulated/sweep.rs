//! Random links, so that the controller cannot be tuned to the named ones. Prints the links that it serves worst.
//!
//! Each seed gives four links. One has jitter or another fault, may be slower on the way back, and may be busy there. One is shared
//! with a Cubic flow. On the other two both processes stall: one is shared with BBR, and one drops to 1 Mbit/s.
//! The first seconds of a run do not count.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use cluster_quic::DevCa;
use cluster_quic::options::Congestion::{Cubic, LowDelay};
use cluster_quic::simulation::unstable::{Jitter, Pipe, Random, Stalls};
use harness::report::progress;

use super::both::{Plan, both};
use super::links::{Link, MEGABIT, has_delay_target};
use super::pictures::Run;
use super::run::{Busy, Variant, busy, shared};

pub(crate) fn sweep(seeds: Range<u64>) -> Result<()> {
    let ca = DevCa::new("sweep")?;
    let (mut rates, mut delays, mut shares) = (Vec::new(), Vec::new(), Vec::new());
    let (mut beside_bbr, mut shaped) = (Vec::new(), Vec::new());
    for seed in seeds {
        progress(&format!("seed {seed}"));
        let mut draws = Draws(Random::new(seed));
        let pipe = draws.pipe();
        let back = if draws.0.chance() < 0.5 { 1.0 } else { 1.0 / draws.scale(1.0, 20.0) };
        let link = Link { back, seed, ..Link::of("", pipe) };
        let busy = draws.0.chance() < 0.3;
        let (rate, late) = alone(&ca, &link, busy)?;
        let name = describe(&link, if busy { "both busy" } else { "one way busy" });
        if has_delay_target(link.bytes_per_second()) {
            delays.push((late, name.clone()));
        }
        rates.push((rate, name));

        let (rate, delay) = (draws.scale(10.0, 100.0) * MEGABIT, draws.millis(1.0, 40.0));
        let queue = ((rate * draws.scale(0.01, 0.5)) as u64).max(60_000);
        let link = Link {
            seed,
            ..Link::of("", Pipe { rate: Some(rate), delay, queue, ..Pipe::default() })
        };
        let (flows, ours, order) = match draws.0.chance() < 0.5 {
            true => ([LowDelay, Cubic], 0, "before Cubic"),
            false => ([Cubic, LowDelay], 1, "after Cubic"),
        };
        let outcomes = shared(&ca, &link, &flows, Duration::from_secs(24))?;
        let part = outcomes[ours].share / (outcomes[0].share + outcomes[1].share);
        shares.push((part, describe(&link, order)));
        let [part, delay] = on_busy_hosts(&ca, &mut draws, seed)?;
        beside_bbr.push(part);
        shaped.push(delay);
    }
    progress("");
    worst("tells get at least 0.9 of Cubic's rate", &mut rates, |rate| rate - 0.9);
    worst("gossip's p99 is at most 10 ms over the link's own delay", &mut delays, |late| {
        10.0 - late
    });
    worst("beside Cubic, tells have at least a third of the traffic", &mut shares, |part| {
        part - 1.0 / 3.0
    });
    worst("beside Cubic, tells have at most two thirds of the traffic", &mut shares, |part| {
        2.0 / 3.0 - part
    });
    let target = "beside BBR on busy hosts, each has at least a third of the traffic";
    worst(target, &mut beside_bbr, |part| part.min(1.0 - part) - 1.0 / 3.0);
    let target = "20 s after a drop to 1 Mbit/s on busy hosts, gossip's p50 is at most 250 ms";
    worst(target, &mut shaped, |delay| 250.0 - delay);
    Ok(())
}

/// The tells' part of the traffic beside BBR, and gossip's p50 in milliseconds after a drop of the rate. Each with a description.
fn on_busy_hosts(ca: &DevCa, draws: &mut Draws, seed: u64) -> Result<[(f64, String); 2]> {
    let (rate, delay) = (draws.scale(10.0, 100.0) * MEGABIT, draws.millis(0.1, 10.0));
    let queue = draws.scale(100e3, 1e6) as u64;
    let link =
        Link { seed, ..Link::of("", Pipe { rate: Some(rate), delay, queue, ..Pipe::default() }) };
    let mut run = |longest_slice, case, [from, to]: [u64; 2]| {
        let slice = Duration::from_millis(draws.scale(1.0, longest_slice) as u64);
        let stalls = Stalls { slice, runs: draws.between(0.5, 1.0), seed };
        let load = format!("runs in {:.0} % of slices of {slice:?}", stalls.runs * 100.0);
        let measured = Duration::from_secs(from)..Duration::from_secs(to);
        busy(ca, &link, stalls, case, measured).map(|found| (found, describe(&link, &load)))
    };
    let ((ours, bbr), shared) =
        run(5.0, Busy::BesideBbr { bbr_first: seed.is_multiple_of(2) }, [4, 12])?;
    let ((alone, _), shaped) = run(20.0, Busy::Shaped(MEGABIT), [20, 28])?;
    let delay = Run::new(Variant::LowDelay, alone).millis(50.0);
    Ok([(ours.share / (ours.share + bbr), shared), (delay, shaped)])
}

/// The tells' rate as a part of Cubic's, and by how many milliseconds gossip's p99 is over the link's own delay.
fn alone(ca: &DevCa, link: &Link, busy: bool) -> Result<(f64, f64)> {
    let [measured_from, time] = [2, 8].map(Duration::from_secs);
    let plan = |congestion| Plan {
        congestion,
        back_from: busy.then_some(Duration::ZERO),
        measured_from,
        time,
    };
    let ([ours, _], [cubic, _]) = (both(ca, link, plan(LowDelay))?, both(ca, link, plan(Cubic))?);
    let ours = Run::new(Variant::LowDelay, ours);
    Ok((ours.share / cubic.share, ours.millis(99.0) - link.own_delay().as_secs_f64() * 1e3))
}

/// Prints on how many links a figure meets its target, and the ten worst. `margin` is negative for a miss.
fn worst(target: &str, found: &mut [(f64, String)], margin: fn(f64) -> f64) {
    found.sort_by(|a, b| margin(a.0).total_cmp(&margin(b.0)));
    let met = found.iter().filter(|(figure, _)| margin(*figure) >= 0.0).count();
    println!("\nOn {met} of {} links, {target}. The worst:", found.len());
    found.iter().take(10).for_each(|(figure, name)| println!("{figure:>8.2}  {name}"));
}

fn describe(link: &Link, load: &str) -> String {
    let fault = match link.pipe {
        Pipe { jitter: Jitter::Uniform(most), .. } => format!(", up to {most:.1?} late"),
        Pipe { jitter: jitter @ Jitter::Heavy(_), .. } => {
            format!(", rarely {:.1?} late", jitter.most())
        }
        Pipe { jitter: Jitter::Steps(most, every), .. } => {
            format!(", jumps of {most:.0?} every {every:.0?}")
        }
        Pipe { bursts: Some([_, most]), .. } => format!(", bursts up to {most:.1?} apart"),
        Pipe { overtakes, .. } if overtakes > 0.0 => {
            format!(", {:.2} % overtake", overtakes * 100.0)
        }
        _ => String::new(),
    };
    let megabits = link.bytes_per_second() / MEGABIT;
    format!(
        "seed {}: {megabits:.1} and {:.1} Mbit/s, {:.0?}, buffer {:.0}ms, {load}{fault}",
        link.seed,
        megabits * link.back,
        link.rtt(),
        link.pipe.queue as f64 / link.bytes_per_second() * 1e3,
    )
}

struct Draws(Random);

impl Draws {
    fn between(&mut self, least: f64, most: f64) -> f64 {
        least + (most - least) * self.0.chance()
    }

    /// Every order of magnitude is as likely.
    fn scale(&mut self, least: f64, most: f64) -> f64 {
        self.between(least.ln(), most.ln()).exp()
    }

    fn millis(&mut self, least: f64, most: f64) -> Duration {
        Duration::from_secs_f64(self.scale(least, most) / 1e3)
    }

    fn pipe(&mut self) -> Pipe {
        let rate = self.scale(2.0, 200.0) * MEGABIT;
        let mut pipe = Pipe { rate: Some(rate), delay: self.millis(0.5, 50.0), ..Pipe::default() };
        pipe.queue = ((rate * self.scale(0.01, 0.5)) as u64).max(30_000);
        match self.between(0.0, 6.0) as u32 {
            0 => {}
            1 => pipe.jitter = Jitter::Uniform(self.millis(0.2, 10.0)),
            2 => pipe.jitter = Jitter::Heavy(self.millis(0.02, 0.5)),
            3 => pipe.jitter = Jitter::Steps(self.millis(1.0, 50.0), self.millis(20.0, 2000.0)),
            4 => pipe.bursts = Some([Duration::from_micros(100), self.millis(0.5, 5.0)]),
            _ => (pipe.overtakes, pipe.early) = (self.scale(1e-4, 0.01), self.millis(0.5, 5.0)),
        }
        pipe
    }
}
