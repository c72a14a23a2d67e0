//! Rounds: calibrated, interleaved over the cases, and summed up.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_quic::DevCa;
use harness::report::{
    Axis, Bar, Bars, Figure, Report, Table, Target, Unit, chart, grouped, judged, median,
    median_ratio, number,
};
use harness::{Load, Options, Subject, interleave};
use tokio::runtime::Runtime;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::counter::{Counter, Outcome};

/// How long a warm-up takes at least; the number of tells doubles until it does.
const WARM: Duration = Duration::from_millis(100);

/// What a warm-up begins with.
const WARM_BYTES: usize = 16 * 1024 * 1024;

/// What there is to be set up is there by then.
pub(crate) const SET_UP: Duration = Duration::from_secs(20);

const METHOD: &str = "\
    A rate is the median of the rounds, with a thin line from the slowest to the fastest. CPU time is that \
    of sender and receiver, per tell. A ratio is the median of the rounds' ratios. An inverted tell came \
    behind one that was sent later.";

/// A sender, and the counter at its receiver.
#[derive(Clone)]
pub(crate) struct Pair {
    subject: Arc<Mutex<dyn Subject>>,
    counter: Arc<Counter>,
    _nodes: Arc<dyn Any + Send + Sync>,
}

impl Pair {
    /// Keeps `nodes` alive.
    pub(crate) fn new(
        subject: impl Subject,
        counter: Arc<Counter>,
        nodes: impl Any + Send + Sync,
    ) -> Self {
        Self { subject: Arc::new(Mutex::new(subject)), counter, _nodes: Arc::new(nodes) }
    }

    pub(crate) async fn round(self, load: Load) -> Result<Outcome> {
        let mut subject = self.subject.lock_owned().await;
        self.counter.round(load, async move { subject.send_tells(load).await }).await
    }
}

pub(crate) struct Case {
    name: String,
    pair: Pair,
    targets: usize,
    /// Whether a lost or reordered tell fails the run.
    reliable: bool,
}

impl Case {
    pub(crate) fn ours(name: &str, pair: Pair, targets: usize) -> Self {
        Self { name: name.into(), pair, targets, reliable: true }
    }

    /// A case that ours are compared with.
    pub(crate) fn baseline(name: &str, pair: Pair) -> Self {
        Self { name: name.into(), pair, targets: 1, reliable: false }
    }
}

/// A payload's name and bytes.
pub(crate) type Payload = (&'static str, usize);

pub(crate) const PAYLOADS: [Payload; 4] =
    [("64B", 64), ("1KiB", 1 << 10), ("64KiB", 64 << 10), ("1MiB", 1 << 20)];

/// Runs the rounds of one group.
pub(crate) struct Runner<'a> {
    pub(crate) options: &'a Options,
    pub(crate) runtime: Runtime,
    pub(crate) ca: Arc<DevCa>,
    pub(crate) rounds: usize,
    /// About how long a round takes.
    pub(crate) time: Duration,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(options: &'a Options) -> Result<Self> {
        let (rounds, millis) = if options.quick { (3, 120) } else { (5, 900) };
        Ok(Self {
            options,
            runtime: harness::runtime(2)?,
            ca: Arc::new(DevCa::new("throughput")?),
            rounds: options.rounds_or(rounds),
            time: options.time_or(Duration::from_millis(millis)),
        })
    }

    /// Runs `work` in a task, so that it shares the workers with the nodes.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.runtime.block_on(self.runtime.spawn(work))?
    }

    /// Measures and reports the selected cases with one payload size.
    pub(crate) fn rates(
        &self,
        group: &str,
        cases: &[Case],
        (size, bytes): Payload,
        report: &mut Report,
    ) -> Result<()> {
        let mut selected = Vec::new();
        for case in cases {
            if self.options.selects(&format!("{group}/{}/{size}", case.name)) {
                selected.push((case, self.calibrate(case, bytes)?));
            }
        }
        let title = format!("{group}: tells of {size}");
        let rounds =
            interleave(&title, self.rounds, &selected, |(case, load)| self.round(case, *load))?;
        let measured: Vec<_> = selected.iter().map(|(case, _)| *case).zip(rounds).collect();
        summarize(&title, size, &measured, report);
        Ok(())
    }

    /// Finds how many tells fill a round, by the best rate of the warm-up: a transport that now
    /// and then stalls must not get away with a handful.
    fn calibrate(&self, case: &Case, payload: usize) -> Result<Load> {
        let tells = (WARM_BYTES / payload).clamp(16, 1024).next_multiple_of(case.targets) as u64;
        let mut load = Load { tells, payload, targets: case.targets, sender: 0 };
        let mut best = 0.0_f64;
        loop {
            let took = self.round(case, load)?.took;
            best = best.max(load.tells as f64 / took.as_secs_f64());
            if took >= WARM.min(self.time / 2) {
                let tells = best * self.time.as_secs_f64();
                let at_least = 64.min(load.tells);
                return Ok(Load { tells: (tells as u64).max(at_least), ..load });
            }
            load.tells *= 2;
        }
    }

    fn round(&self, case: &Case, load: Load) -> Result<Outcome> {
        let outcome = self.run(case.pair.clone().round(load)).context(case.name.clone())?;
        let Outcome { lost, inversions, .. } = outcome;
        if case.reliable && lost + inversions > 0 {
            bail!("{}: {lost} tells were lost, and {inversions} came out of order", case.name);
        }
        Ok(outcome)
    }
}

fn summarize(title: &str, size: &str, measured: &[(&Case, Vec<Outcome>)], report: &mut Report) {
    let rate = |round: &Outcome| round.tells as f64 / round.took.as_secs_f64();
    let megabytes = |round: &Outcome| round.bytes as f64 / round.took.as_secs_f64() / 1e6;
    let cpu = |round: &Outcome| Some(round.cpu?.as_nanos() as f64 / round.tells.max(1) as f64);
    let baselines = measured.iter().filter(|(case, _)| !case.reliable);
    let mut table =
        Table::new(["case", "msg/s", "min", "max", "MB/s", "CPU ns", "inverted", "lost"]);
    table.headers.extend(baselines.clone().map(|(base, _)| format!("÷ {}", base.name)));
    let mut bars = Vec::new();
    for (case, rounds) in measured {
        let (name, each) = (format!("{}/{size}", case.name), || rounds.iter());
        let mid = median(each().map(rate).collect());
        let [min, max] = [f64::min, f64::max].map(|pick| each().map(rate).fold(mid, pick));
        bars.push(Bar::new(&case.name, mid).range(min, max));
        let mut row = vec![name.clone()];
        for (metric, unit, value) in [
            ("rate", "msg/s", Some(mid)),
            ("rate min", "msg/s", Some(min)),
            ("rate max", "msg/s", Some(max)),
            ("payload rate", "MB/s", Some(median(each().map(megabytes).collect()))),
            ("CPU per tell", "ns", each().map(cpu).collect::<Option<_>>().map(median)),
            ("inversions", "tells", Some(each().map(|round| round.inversions as f64).sum())),
            ("lost", "tells", Some(each().map(|round| round.lost as f64).sum())),
        ] {
            let cell = if unit == "tells" { grouped } else { number };
            row.push(value.map_or("-".into(), cell));
            report.figures(value.map(|value| Figure::new(&name, metric, unit, value)));
        }
        for (base, base_rounds) in baselines.clone() {
            let (against, ratio) =
                (format!("{}/{size}", base.name), median_ratio(rounds, base_rounds, rate));
            row.push(judged(ratio, target(&case.name, &base.name, size)));
            report.figure(Figure::new(&name, "rate", "msg/s", mid).against(against, ratio));
        }
        table.push(row);
    }
    if let Some(section) = report.table(title, METHOD, table) {
        let axis = Axis::log("tells per second; longer is better", Unit::Count);
        section.chart(chart::bars(&Bars::new("Tells per second", axis).group(size, bars)));
    }
}

/// For a case's rate, divided by that of a baseline.
fn target(case: &str, baseline: &str, size: &str) -> Option<Target> {
    Some(Target::AtLeast(match (case, baseline, size) {
        ("quic", "tcp", "64B") => 20.0,
        ("quic", "tcp", "1KiB") => 6.0,
        ("quic", "tcp", "64KiB") => 3.0,
        ("quic" | "quic-async", "quinn", "64B") => 1.3,
        ("quic" | "quic-async", "quinn", "1KiB" | "64KiB") => 0.95,
        ("in-process", "atomr-in-process", "64B") => 4.0,
        _ => return None,
    }))
}

/// What `wait` is for, or an error that says what did not come.
pub(crate) async fn within<T>(
    limit: Duration,
    what: &str,
    wait: impl Future<Output = T>,
) -> Result<T> {
    timeout(limit, wait).await.with_context(|| format!("{what}: not in {limit:?}"))
}
