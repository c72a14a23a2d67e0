//! What a run looked like.

use harness::report::{Axis, Plot, Report, Series, Table, Unit, chart, percentile};

use super::links::Link;
use super::run::{Outcome, Variant};
use crate::probe::Delay;

/// A run, and its delays (seconds) in order of size.
pub(crate) struct Run {
    pub(crate) variant: Variant,
    pub(crate) share: f64,
    pub(crate) sorted: Vec<f64>,
    delays: Vec<Delay>,
}

impl Run {
    pub(crate) fn new(variant: Variant, outcome: Outcome) -> Self {
        let Outcome { delays, share } = outcome;
        let mut sorted: Vec<_> = delays.iter().map(|delay| delay.took).collect();
        sorted.sort_by(f64::total_cmp);
        Self { variant, share, sorted, delays }
    }

    /// A percentile of gossip's delay, in milliseconds.
    pub(crate) fn millis(&self, p: f64) -> f64 {
        percentile(&self.sorted, p) * 1e3
    }

    fn colour(&self) -> usize {
        Variant::ALL.iter().position(|variant| *variant == self.variant).unwrap_or(0)
    }
}

pub(crate) fn section(
    report: &mut Report,
    link: &Link,
    runs: &[Run],
    table: Table,
    pairs: &[String],
) {
    if runs.is_empty() && pairs.is_empty() {
        return;
    }
    let text = format!(
        "{:.0} Mbit/s, round trip {} ms, buffer {:.1} MB, loss {} %{}. One way takes {} ms; gossip's \
         p99 is to stay within {} ms, with at least {:.0} % of the link for the tells.\n\n{}",
        link.bytes_per_second() / 125_000.0,
        link.rtt().as_millis(),
        link.pipe.queue as f64 / 1e6,
        link.pipe.loss * 100.0,
        if link.drops { ", a tenth of the rate in the middle third of the time" } else { "" },
        link.rtt().as_millis() / 2,
        link.allowed().as_millis(),
        link.least_share * 100.0,
        pairs.join("\n\n")
    );
    let section = report.section(&link.name, text);
    if runs.is_empty() {
        return;
    }
    let allowed = link.allowed().as_secs_f64() * 1e3;
    let over_time = runs.iter().map(|run| {
        let points = run.delays.iter().map(|delay| (delay.sent as f64 / 1e9, delay.took * 1e3));
        Series::new(run.variant.name(), points.collect()).colour(run.colour())
    });
    let samples = runs.iter().map(|run| {
        let samples = run.sorted.iter().map(|took| took * 1e3);
        Series::new(run.variant.name(), samples.collect()).colour(run.colour())
    });
    let delay = || Axis::log("gossip, one way", Unit::Milliseconds).mark(allowed, "p99 at most");
    let plot = Plot::new("Delay over time", Axis::linear("sent at", Unit::Seconds), delay());
    section.chart(chart::lines(&plot, &over_time.collect::<Vec<_>>()));
    section.chart(chart::distribution("Distribution", delay(), &samples.collect::<Vec<_>>()));
    section.table(table);
}
