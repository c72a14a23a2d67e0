//! Simulated links: two nodes with real QUIC and TLS over a simulated network
//! (`cluster_quic::simulation`): a rate, a delay, a bounded queue and loss drawn from a fixed seed, in
//! simulated time, so that the machine does not matter. Delivery has threads of its own, so two runs
//! differ a little where packets are lost, and not otherwise. One node tells as fast as the lanes take
//! tells of 16 KiB, and gossips 200 bytes every 20 ms from the beginning, so that the controller's startup
//! counts too. Each link is run with:
//!
//! | case | what |
//! |---|---|
//! | `low-delay` | the default |
//! | `cubic` | `Congestion::Cubic` |
//! | `one-stream` | Cubic, and the gossip in line behind the tells, as on one TCP connection; 8 MiB wait |
//! | `gossip-alone` | no tells |
//! | `two`, `eight` | so many flows with the default controller through one link |
//! | `beside-cubic` | a flow with the default controller, and then one with Cubic |
//! | `after-cubic` | the same, but Cubic has filled the link before the other flow connects |
//! | `both-ways` | tells and gossip in both directions, with the default controller; a row for each |

mod both;
mod links;
mod pictures;
pub(crate) mod run;
pub(crate) mod sweep;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use cluster_quic::DevCa;
use cluster_quic::options::Congestion::{self, Cubic, LowDelay};
use harness::Options;
use harness::report::{Figure, Report, Table, progress};

use both::Plan;
use links::{Link, has_delay_target, links};
use pictures::Run;
use run::{Outcome, Variant};

/// Simulated time of a run: gigabits cost real time.
fn time(options: &Options, link: &Link) -> Duration {
    let fast = link.bytes_per_second() > 100e6;
    Duration::from_millis(match (options.quick, fast) {
        (true, true) => 1_000,
        (true, false) => 8_000,
        _ if link.pipe.trace.is_some() => 120_000,
        (false, true) => 15_000,
        (false, false) => 40_000,
    })
}

/// The cases in which several flows share a link.
const SHARED: [(&str, &[Congestion]); 4] = [
    ("two", &[LowDelay; 2]),
    ("eight", &[LowDelay; 8]),
    ("beside-cubic", &[LowDelay, Cubic]),
    ("after-cubic", &[Cubic, LowDelay]),
];

/// Runs the selected cases, and prints which of them miss their targets.
pub(crate) fn measure(options: &Options, traces: &[PathBuf], report: &mut Report) -> Result<()> {
    let ca = DevCa::new("isolation")?;
    let measured = traces.iter().map(|path| Link::measured(path));
    let measured = measured.collect::<Result<Vec<_>, _>>()?;
    for link in links().iter().chain(&measured) {
        let time = options.time_or(time(options, link));
        let begin = |case: &str| {
            let name = format!("{}/{case}", link.name);
            let selected = options.selects(&format!("simulated/{name}"));
            selected.then_some(name).inspect(|name| progress(name))
        };
        let mut table =
            Table::new(["simulated", "p50 ms", "p99 ms", "max ms", "p99 at most", "share %"]);
        let mut missed = Vec::new();
        let mut judge = |name: &str, met: bool| {
            if !met && !options.quick {
                let known = if link.judged { "" } else { ", a known limit" };
                missed.push(format!("missed{known}: {name}"));
            }
        };
        let (mut runs, mut sentences) = (Vec::new(), Vec::new());
        for variant in Variant::ALL {
            let Some(name) = begin(variant.name()) else { continue };
            let run = Run::new(variant, run::one(&ca, link, variant, time)?);
            let in_time = row(report, &mut table, link, &name, &run);
            if variant == Variant::LowDelay && link.pipe.trace.is_none() {
                judge(&name, in_time && run.share >= link.least_share);
            }
            runs.push(run);
        }
        if let (Some(_), [ours, cubic, ..]) = (&link.pipe.trace, &runs[..])
            && cubic.variant == Variant::Cubic
        {
            judge(&link.name, against_cubic(&link.name, ours, cubic));
        }
        let steady = !link.drops && link.pipe.trace.is_none();
        for (case, flows) in SHARED.into_iter().filter(|_| steady) {
            // Eight flows are about the queue on slower links, and gigabits cost real time.
            let wanted = flows.len() == 2 || link.bytes_per_second() < 100e6;
            let Some(name) = wanted.then(|| begin(case)).flatten() else { continue };
            // They take their time to converge.
            let outcomes = run::shared(&ca, link, flows, time * if options.quick { 1 } else { 2 })?;
            let (sentence, fair) = shared(report, &name, flows, outcomes);
            judge(&name, fair);
            sentences.push(sentence);
        }
        if steady && let Some(name) = begin("both-ways") {
            let from = Duration::from_secs(3);
            // Only whole tells count, so a slow direction needs time for many of them.
            let tells = if options.quick { 0.0 } else { 1000.0 };
            let needed = tells * run::TELL as f64 / (link.bytes_per_second() * link.back);
            let time = time.max(Duration::from_secs_f64(needed));
            let plan =
                Plan { congestion: LowDelay, back_from: Some(from), measured_from: from, time };
            let ways = [("there", 1.0), ("back", link.back)];
            for ((way, part), outcome) in ways.into_iter().zip(both::both(&ca, link, plan)?) {
                let (name, run) = (format!("{name}/{way}"), Run::new(Variant::LowDelay, outcome));
                let in_time = row(report, &mut table, link, &name, &run)
                    || !has_delay_target(link.bytes_per_second() * part);
                judge(&name, in_time && run.share >= link.least_share_both_ways());
                let (p99, share) = (run.millis(99.0), run.share * 100.0);
                sentences.push(format!(
                    "{name}: gossip's p99 is {p99:.1} ms, and {share:.1} % of the link is used."
                ));
            }
        }
        progress("");
        if !table.rows.is_empty() {
            println!("\n{table}");
        }
        sentences.iter().chain(&missed).for_each(|line| println!("{line}"));
        pictures::section(report, link, &runs, table, &sentences);
    }
    Ok(())
}

/// Reports gossip's delays and the tells' share. Returns whether the gossip was in time.
fn row(report: &mut Report, table: &mut Table, link: &Link, name: &str, run: &Run) -> bool {
    let [p50, p99, max] = [50.0, 99.0, 100.0].map(|p| run.millis(p));
    let allowed = link.allowed().as_secs_f64() * 1e3;
    let share = run.share * 100.0;
    let cells = [p50, p99, max, allowed, share].map(|value| format!("{value:.1}"));
    table.push([name.to_owned()].into_iter().chain(cells));
    for (metric, value) in [("gossip p50", p50), ("gossip p99", p99), ("gossip max", max)] {
        report.figure(Figure::new(name, metric, "ms", value));
    }
    report.figure(Figure::new(name, "share of the link", "%", share));
    p99 <= allowed
}

/// Compares two runs over a measured link. Returns whether ours had nine tenths of the rate at a fifth of the delay.
fn against_cubic(name: &str, ours: &Run, cubic: &Run) -> bool {
    let (part, [p95, cubic_p95]) =
        (ours.share / cubic.share, [ours, cubic].map(|run| run.millis(95.0)));
    println!(
        "{name}: {part:.2} of Cubic's rate; gossip's p95 is {p95:.0} ms, with Cubic {cubic_p95:.0} ms"
    );
    part >= 0.9 && p95 <= cubic_p95 / 5.0
}

/// Reports how flows have shared a link. Returns it in words, and whether it was fair.
fn shared(
    report: &mut Report,
    name: &str,
    flows: &[Congestion],
    mut outcomes: Vec<Outcome>,
) -> (String, bool) {
    let whole: f64 = outcomes.iter().map(|outcome| outcome.share).sum();
    let ours = outcomes.iter().zip(flows).filter(|(_, flow)| **flow == LowDelay);
    let least = ours.map(|(outcome, _)| outcome.share / whole).fold(1.0, f64::min);
    let p99 = Run::new(Variant::LowDelay, outcomes.swap_remove(0)).millis(99.0);
    let (who, fair) = match flows {
        _ if flows.contains(&Cubic) => ("ours", 1.0 / 3.0),
        [_, _] => ("the slower", 0.4),
        _ => ("the slowest", 0.5 / flows.len() as f64),
    };
    let sentence = format!(
        "{who} has {:.0} % of the traffic, all have {:.0} % of the link, gossip's p99 is {p99:.0} ms",
        least * 100.0,
        whole * 100.0
    );
    report.figure(Figure::new(name, "least part of the traffic", "%", least * 100.0));
    report.figure(Figure::new(name, "share of the link", "%", whole * 100.0));
    report.figure(Figure::new(name, "gossip p99", "ms", p99));
    (format!("{name}: {sentence}."), least >= fair)
}
