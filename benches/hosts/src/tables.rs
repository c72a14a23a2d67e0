//! The tables of the cases that run between hosts.

mod typed;

use harness::report::{Report, Table, Target, judged, median, number, percentile};

use crate::case::{BULK_CPU, Case, GOSSIP_P99, SLOWEST_SHARE, Work};
use crate::control::{Calls, Flood, Kind};
use crate::network::Path;
use crate::round::Round;
use crate::subject::{CHUNK, SMALL};

const MBIT_PER_BYTE: f64 = 8e-6;

pub(crate) struct Measured {
    pub(crate) case: Case,
    pub(crate) rounds: Vec<(Kind, Vec<Round>)>,
}

/// Reports the cases of one path.
pub(crate) fn add(report: &mut Report, path: &str, cases: &[Measured]) {
    let is_typed = |measured: &Measured| measured.case.work.shape().is_some();
    for cases in cases.chunk_by(|a, b| is_typed(a) == is_typed(b)) {
        report.table(
            path,
            "",
            if is_typed(&cases[0]) { typed::table(cases) } else { table(cases) },
        );
    }
    let earlier =
        Table::new(["work", "÷ the earlier release", "gossip p99, ms", "its gossip p99, ms"]);
    report.table(path, "", earlier.rows(cases.iter().filter_map(Measured::earlier_row)));
}

fn table(cases: &[Measured]) -> Table {
    if matches!(cases[0].case.path, Path::Uplink | Path::Downlink) {
        Table::new(["nodes", "gossip p50, ms", "p99, ms", "total Mbit/s", "slowest / equal share"])
            .rows(cases.iter().map(Measured::cluster_row))
    } else {
        Table::new(["work", "cluster-quic", "TLS over TCP", "tonic", "÷ TCP", "÷ tonic"])
            .rows(cases.iter().map(Measured::main_row))
            .rows(cases.iter().filter_map(Measured::cpu_row))
            .rows(cases.iter().filter_map(Measured::gossip_row))
    }
}

impl Measured {
    fn main_row(&self) -> Vec<String> {
        let (unit, scale) = match self.case.work {
            Work::Flood { load: Flood::Tells(SMALL), .. } => ("million/s", 1e-6 / SMALL as f64),
            Work::Flood { .. } => ("Mbit/s", MBIT_PER_BYTE),
            Work::Calls(Calls::Concurrent(_)) => ("calls/s", 1.0),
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
        self.rounds.iter().filter(move |(kind, _)| *kind == subject).flat_map(|(_, rounds)| rounds)
    }
}
