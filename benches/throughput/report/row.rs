//! A case's rounds with one payload size.

use kit::bench::counter::Outcome;
use kit::bench::names::named;
use kit::bench::report::{Figure, grouped, median};

pub(crate) struct Row {
    pub(super) case: String,
    pub(super) name: String,
    pub(super) payload: usize,
    /// Tells per second, round by round.
    pub(super) rates: Vec<f64>,
    /// Nanoseconds of CPU time per tell, round by round.
    pub(super) cpu: Vec<f64>,
    pub(super) megabytes: f64,
    pub(super) inversions: u64,
    pub(super) lost: u64,
    pub(crate) ours: bool,
    pub(super) ratios: Vec<Ratio>,
}

/// How a row compares with another of its payload.
pub(super) struct Ratio {
    pub(super) column: &'static str,
    pub(super) against: String,
    /// Of the rates, and of CPU time per tell.
    pub(super) of: Option<(f64, Option<f64>)>,
}

impl Row {
    pub(crate) fn new(
        case: &str,
        payload: usize,
        ours: bool,
        against: &[(&'static str, &'static str)],
        outcomes: &[Outcome],
    ) -> Self {
        let per_second = |n: u64, outcome: &Outcome| n as f64 / outcome.took.as_secs_f64();
        let megabytes = outcomes.iter().map(|outcome| per_second(outcome.bytes, outcome) / 1e6);
        let cpu =
            |outcome: &Outcome| Some(outcome.cpu?.as_nanos() as f64 / outcome.tells.max(1) as f64);
        let against = against.iter().filter(|(_, other)| *other != case);
        let ratio = |(column, other): &(&'static str, &str)| Ratio {
            column,
            against: named(other, payload),
            of: None,
        };
        Self {
            case: case.into(),
            name: named(case, payload),
            payload,
            ours,
            rates: outcomes.iter().map(|outcome| per_second(outcome.tells, outcome)).collect(),
            cpu: outcomes.iter().filter_map(cpu).collect(),
            megabytes: median(megabytes.collect()),
            inversions: outcomes.iter().map(|outcome| outcome.inversions).sum(),
            lost: outcomes.iter().map(|outcome| outcome.lost).sum(),
            ratios: against.map(ratio).collect(),
        }
    }

    /// The finished case in a line.
    pub(crate) fn line(&self) -> String {
        format!("{}: {} msg/s, {:.1} MB/s", self.name, grouped(self.rate()), self.megabytes)
    }

    pub(super) fn rate(&self) -> f64 {
        median(self.rates.clone())
    }

    /// Nanoseconds of CPU time per tell.
    pub(super) fn cpu(&self) -> Option<f64> {
        (!self.cpu.is_empty()).then(|| median(self.cpu.clone()))
    }

    pub(super) fn bounds(&self) -> (f64, f64) {
        let fold = |of: fn(f64, f64) -> f64| self.rates.iter().copied().reduce(of).unwrap_or(0.0);
        (fold(f64::min), fold(f64::max))
    }

    pub(super) fn figures(&self) -> Vec<Figure> {
        let figure = |metric, unit, value| Figure::new(&self.name, metric, unit, value);
        let (min, max) = self.bounds();
        let mut figures = vec![
            figure("rate", "msg/s", self.rate()),
            figure("rate min", "msg/s", min),
            figure("rate max", "msg/s", max),
            figure("payload rate", "MB/s", self.megabytes),
            figure("inversions", "tells", self.inversions as f64),
            figure("lost", "tells", self.lost as f64),
        ];
        let cpu = self.cpu();
        figures.extend(cpu.map(|cpu| figure("CPU per tell", "ns", cpu)));
        for ratio in &self.ratios {
            let Some((rates, cpus)) = ratio.of else { continue };
            let against = &ratio.against;
            figures.push(figure("rate", "msg/s", self.rate()).against(against, rates));
            if let Some((cpus, cpu)) = cpus.zip(cpu) {
                figures.push(figure("CPU per tell", "ns", cpu).against(against, cpus));
            }
        }
        figures
    }
}
