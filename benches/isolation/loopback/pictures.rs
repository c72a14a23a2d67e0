//! What it looked like.

use harness::report::{Axis, Bar, Bars, Plot, Report, Series, Table, Unit, chart, grouped, median};

use super::backlog::{Backlog, Drained};
use super::case::{Targets, Variant};
use super::measured::{Compared, Measured, P99_MS};

/// Between the rounds, in the pictures over time, in seconds.
const PAUSE: f64 = 0.1;

fn delay() -> Axis {
    Axis::log("gossip, one way", Unit::Milliseconds).mark(P99_MS, "p99 at most 2 ms")
}

/// All cases at a glance.
pub(super) fn overview(report: &mut Report, all: &[Compared]) {
    if all.is_empty() {
        return;
    }
    let section = report.section(
        "Loopback",
        "Two nodes in one process over real sockets on 127.0.0.1, which tell as fast as they can. \
         Gossip's delay is to depend neither on the tells' size, nor on their number, nor on a sink that \
         blocks, nor on an application that never lets go of its runtime. `tcp` is \
         `atomr_cluster::TcpClusterTransport`, where gossip stands behind the tells.\n\n\
         “of TCP's” is of the p99, “× Cubic” of the rate. “cores” is what this process used of the CPU, “others” what the rest of the machine used \
         meanwhile: delays beside much of the latter are that machine's. “>” marks a case in which some \
         gossip had not come when it was waited for no longer.",
    );
    let groups = all.iter().map(|compared| {
        let bar = |measured: &Measured| Bar::new(measured.variant.name(), measured.p(99.0));
        (compared.case.name, compared.variants.iter().map(bar).collect())
    });
    let bars = Bars::new("p99 of gossip's delay", delay());
    section.chart(chart::bars(&groups.fold(bars, |bars, (name, group)| bars.group(name, group))));
    println!("\n{}", table(all));
    section.table(table(all));
}

fn table(all: &[Compared]) -> Table {
    let headers = [
        "", "p50 ms", "p99 ms", "max ms", "of TCP's", "tells/s", "MB/s", "× Cubic", "cores",
        "others",
    ];
    let rows = all.iter().flat_map(|compared| {
        compared.variants.iter().map(move |measured| cells(compared, measured))
    });
    Table::new(headers).rows(rows)
}

fn cells(compared: &Compared, measured: &Measured) -> [String; 10] {
    let at_least = if measured.missing() > 0 { ">" } else { "" };
    let [p50, p99, max] =
        [50.0, 99.0, 100.0].map(|part| format!("{at_least}{:.2}", measured.p(part)));
    let rate = compared.has_rate().then(|| measured.rate());
    let payload = compared.case.payload.unwrap_or(0) as f64;
    let text = |value: Option<f64>, decimals| match value {
        Some(value) => format!("{value:.decimals$}"),
        None => String::new(),
    };
    [
        compared.name(measured.variant),
        p50,
        p99,
        max,
        compared.against_tcp(measured).map_or(String::new(), |ratio| match ratio {
            0.1.. => format!("{ratio:.2}"),
            _ => format!("1/{:.0}", 1.0 / ratio),
        }),
        text(rate, if payload < 1e6 { 0 } else { 1 }),
        text(rate.map(|rate| rate * payload / 1e6), 1),
        text(compared.against_cubic(measured), 2),
        text(measured.median(|round| round.cores), 2),
        text(measured.median(|round| round.others), 2),
    ]
}

/// One of them in detail.
pub(super) fn case(report: &mut Report, compared: &Compared) {
    let targets = match compared.case.targets {
        Targets::None => "It is not judged.",
        Targets::Delay => "Gossip's p99 is to stay within 2 ms.",
        Targets::All => {
            "Gossip's p99 is to stay within 2 ms and a two-hundredth of TCP's, at no less than 0.8 of \
             the rate with Cubic."
        }
    };
    let heading = format!("Loopback: {}", compared.case.name);
    let section = report.section(heading, format!("{} {targets}", compared.case.what));
    let series = |measured: &Measured, points| {
        Series::new(measured.variant.name(), points).colour(measured.variant.colour())
    };
    let over_time = compared.variants.iter().map(|measured| series(measured, over_time(measured)));
    let plot = Plot::new(
        "Delay over time, rounds in a row",
        Axis::linear("sent at", Unit::Seconds),
        delay(),
    );
    section.chart(chart::lines(&plot, &over_time.collect::<Vec<_>>()));
    let samples = compared.variants.iter().map(|measured| {
        Series::new(measured.variant.name(), measured.sorted.clone())
            .colour(measured.variant.colour())
    });
    section.chart(chart::distribution("Distribution", delay(), &samples.collect::<Vec<_>>()));
    section.table(table(std::slice::from_ref(compared)));
}

/// The rounds one behind the other, with gaps.
fn over_time(measured: &Measured) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    let mut offset = 0.0;
    for round in &measured.rounds {
        let mut delays = round.delays.clone();
        delays.sort_by_key(|delay| delay.sent);
        let Some(first) = delays.first().map(|delay| delay.sent) else { continue };
        let at = |sent: u64| offset + (sent - first) as f64 / 1e9;
        points.extend(delays.iter().map(|delay| (at(delay.sent), delay.took * 1e3)));
        points.push((f64::NAN, f64::NAN));
        offset = delays.last().map_or(offset, |delay| at(delay.sent)) + PAUSE;
    }
    points
}

/// Delay against the size of a backlog, and over time while it drains.
pub(super) fn backlogs(report: &mut Report, all: &[(Backlog, Vec<Drained>)]) {
    if all.is_empty() {
        return;
    }
    let section = report.section(
        "Loopback: delay against backlog",
        "Ten tells of 1 byte, 100 kB and 10 MB are queued at once, and 100 MB in 100 000 tells as well; \
         gossip follows every millisecond until the last tell has arrived. Only gossip that was sent while \
         the backlog lasted is counted.",
    );
    let ten = || all.iter().filter(|(backlog, _)| backlog.tells == 10);
    for (title, part) in [("Median delay", 50.0), ("p99 of the delay", 99.0)] {
        let series = Variant::ALL.into_iter().filter_map(|variant| {
            let points = ten().filter_map(|(backlog, drained)| {
                let of = drained.iter().find(|drained| drained.variant == variant)?;
                Some((backlog.bytes(), of.p(part)))
            });
            let points: Vec<_> = points.collect();
            let series = || Series::new(variant.name(), points.clone()).colour(variant.colour());
            (!points.is_empty()).then(series)
        });
        let plot = Plot::new(title, Axis::log("backlog", Unit::Bytes), delay());
        section.chart(chart::points(&plot, &series.collect::<Vec<_>>()));
    }
    for (backlog, drained) in all.iter().filter(|(backlog, _)| backlog.bytes() >= 1e8) {
        let series = drained.iter().filter_map(|of| {
            let drain = of.drains.last()?;
            let points = drain.points.iter().filter(|point| point.0 >= 0.0).copied().collect();
            Some(Series::new(of.variant.name(), points).colour(of.variant.colour()))
        });
        let ends = drained.iter().filter_map(|of| of.drains.last()?.points.last());
        let end = ends.map(|point| point.0).fold(0.0, f64::max);
        let title = format!("Delay while {} drain", words(backlog));
        let sent = Axis::linear("sent at", Unit::Seconds).range(0.0, end);
        let plot = Plot::new(title, sent, delay());
        section.chart(chart::lines(&plot, &series.collect::<Vec<_>>()));
    }
    let mut table = Table::new(["", "p50 ms", "p99 ms", "max ms", "gossip", "drained in, ms"]);
    for (backlog, drained) in all {
        for of in drained {
            let took: Vec<_> = of.drains.iter().map(|drain| drain.took * 1e3).collect();
            table = table.row([
                format!("{}, {}", words(backlog), of.variant.name()),
                format!("{:.2}", of.p(50.0)),
                format!("{:.2}", of.p(99.0)),
                format!("{:.2}", of.p(100.0)),
                of.sorted.len().to_string(),
                format!("{:.1}", median(took)),
            ]);
        }
    }
    println!("\n{table}");
    section.table(table);
}

fn words(backlog: &Backlog) -> String {
    let bytes = |bytes: f64| Unit::Bytes.format(bytes);
    format!("{} × {}", grouped(backlog.tells as f64), bytes(backlog.payload as f64))
}
