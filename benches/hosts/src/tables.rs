//! Prints the results as Markdown.

mod typed;

use comfy_table::{Table, presets};
use kit::bench::report::{grouped, median, percentile};

use crate::case::{BULK_CPU, Case, GOSSIP_P99, SLOWEST_SHARE, Target, Work};
use crate::control::{Calls, Flood, Kind};
use crate::network::Path;
use crate::round::Round;
use crate::subject::{CHUNK, SMALL};

const MBIT_PER_BYTE: f64 = 8e-6;

pub(crate) struct Measured {
    pub(crate) case: Case,
    pub(crate) rounds: Vec<(Kind, Round)>,
}

/// Prints the cases of one path.
pub(crate) fn print(cases: &[Measured]) {
    let is_typed = |measured: &Measured| measured.case.work.shape().is_some();
    for (n, cases) in cases.chunk_by(|a, b| is_typed(a) == is_typed(b)).enumerate() {
        let table = if is_typed(&cases[0]) { typed::table(cases) } else { table(cases) };
        println!("{}{table}", if n > 0 { "\n" } else { "" });
    }
    let rows: Vec<_> = cases.iter().filter_map(Measured::earlier_row).collect();
    if !rows.is_empty() {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN);
        table.set_header(["work", "÷ the earlier release", "gossip p99, ms", "its gossip p99, ms"]);
        println!("\n{}", table.add_rows(rows));
    }
}

fn table(cases: &[Measured]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    if matches!(cases[0].case.path, Path::Uplink | Path::Downlink) {
        table.set_header([
            "nodes",
            "gossip p50, ms",
            "p99, ms",
            "total Mbit/s",
            "slowest / equal share",
        ]);
        table.add_rows(cases.iter().map(Measured::cluster_row));
    } else {
        table.set_header(["work", "cluster-quic", "TLS over TCP", "tonic", "÷ TCP", "÷ tonic"]);
        table.add_rows(cases.iter().map(Measured::main_row));
        table.add_rows(cases.iter().filter_map(Measured::cpu_row));
        table.add_rows(cases.iter().filter_map(Measured::gossip_row));
    }
    table
}

impl Measured {
    fn main_row(&self) -> Vec<String> {
        let (unit, scale) = match self.case.work {
            Work::Flood { load: Flood::Tells(SMALL), .. } => ("million/s", 1e-6 / SMALL as f64),
            Work::Flood { .. } => ("Mbit/s", MBIT_PER_BYTE),
            Work::Calls(Calls::Concurrent(_) | Calls::Typed(_)) => ("calls/s", 1.0),
            Work::Calls(Calls::AtOnce(size)) => ("Mbit/s", size as f64 * MBIT_PER_BYTE),
            Work::Calls(Calls::Idle | Calls::Serial(SMALL)) => ("µs", 1e6),
            Work::Calls(_) => ("ms", 1e3),
        };
        let cell = |subject| number(self.median(subject, |round| round.value * scale));
        self.comparison(unit, cell, |round| round.value, self.case.targets)
    }

    fn cpu_row(&self) -> Option<Vec<String>> {
        let (Path::Lan { .. }, Work::Flood { load, .. }) = (self.case.path, self.case.work) else {
            return None;
        };
        let target = matches!(load, Flood::Stream | Flood::Tells(CHUNK..)).then_some(BULK_CPU);
        let cell =
            |subject| [0, 1].map(|side| number(self.median(subject, |r| r.cpu[side]))).join(" + ");
        let unit = "CPU s/GB, sender + receiver";
        Some(self.comparison(unit, cell, |round| round.cpu.iter().sum(), [target, None]))
    }

    fn gossip_row(&self) -> Option<Vec<String>> {
        let delays = self.gossip()?.map(number).join(" / ");
        Some(vec![format!("{}: gossip p50 / p99, ms", self.case.name), delays])
    }

    fn earlier_row(&self) -> Option<[String; 4]> {
        let subjects = [Kind::Ours, Kind::Earlier];
        subjects.iter().try_for_each(|subject| self.rounds_of(*subject).next().map(drop))?;
        let [now, then] = subjects.map(|subject| self.median(subject, |round| round.value));
        let p99 = |subject| self.gossip_of(subject).map(|[_, p99]| number(p99)).unwrap_or_default();
        Some([self.case.name.into(), number(now / then), p99(Kind::Ours), p99(Kind::Earlier)])
    }

    fn cluster_row(&self) -> [String; 5] {
        let [p50, p99] = self.gossip().unwrap_or([f64::NAN; 2]);
        [
            self.case.name.into(),
            number(p50),
            judged(p99, Some(GOSSIP_P99)),
            number(self.median(Kind::Ours, |round| round.value * MBIT_PER_BYTE)),
            judged(self.median(Kind::Ours, |round| round.slowest_share), Some(SLOWEST_SHARE)),
        ]
    }

    /// A cell for each subject, and the ratios of the medians of `figure`.
    fn comparison(
        &self,
        unit: &str,
        cell: impl Fn(Kind) -> String,
        figure: fn(&Round) -> f64,
        targets: [Option<Target>; 2],
    ) -> Vec<String> {
        let ran = |subject| self.rounds_of(subject).next().is_some();
        let cells = Kind::ALL.map(|subject| ran(subject).then(|| cell(subject)));
        let ratios = [Kind::Tcp, Kind::Tonic].into_iter().zip(targets).map(|(baseline, target)| {
            let ratio = self.median(Kind::Ours, figure) / self.median(baseline, figure);
            (ran(Kind::Ours) && ran(baseline)).then(|| judged(ratio, target))
        });
        let mut row = vec![format!("{}: {unit}", self.case.name)];
        row.extend(cells.into_iter().chain(ratios).map(Option::unwrap_or_default));
        row
    }

    fn gossip(&self) -> Option<[f64; 2]> {
        self.gossip_of(Kind::Ours)
    }

    /// p50 and p99 of the messages of all rounds.
    fn gossip_of(&self, subject: Kind) -> Option<[f64; 2]> {
        let delays: Vec<_> =
            self.rounds_of(subject).flat_map(|r| r.gossip_delays.clone()).collect();
        (!delays.is_empty()).then(|| [50.0, 99.0].map(|percent| percentile(&delays, percent)))
    }

    fn median(&self, subject: Kind, figure: impl Fn(&Round) -> f64) -> f64 {
        median(self.rounds_of(subject).map(figure).collect())
    }

    fn rounds_of(&self, subject: Kind) -> impl Iterator<Item = &Round> {
        self.rounds.iter().filter(move |(kind, _)| *kind == subject).map(|(_, round)| round)
    }
}

fn judged(value: f64, target: Option<Target>) -> String {
    let (sign, limit, met) = match target {
        Some(Target::AtLeast(limit)) => ('≥', limit, value >= limit),
        Some(Target::AtMost(limit)) => ('≤', limit, value <= limit),
        None => return number(value),
    };
    format!("{} ({sign} {limit}: {})", number(value), if met { "met" } else { "**missed**" })
}

fn number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        10.0..100.0 => format!("{value:.1}"),
        _ => grouped(value),
    }
}
