//! What is printed while it is measured.

use kit::bench::report::{Figure, Report, Table, percentile};

use super::measured::{Compared, Measured};

const HEADERS: [&str; 10] = [
    "loopback", "p50 ms", "p99 ms", "max ms", "of TCP's", "tells/s", "MB/s", "x Cubic", "cores",
    "others",
];

/// Prints a row for each subject.
pub(super) fn compared(compared: &Compared) {
    let rows = compared.subjects.iter().map(|measured| cells(compared, measured));
    println!("\n{}", rows.fold(Table::new(HEADERS), Table::row));
}

/// Reports sorted delays, in milliseconds, and returns their row.
pub(super) fn delays(report: &mut Report, name: &str, sorted: &[f64]) -> [String; 4] {
    let values = [50.0, 99.0, 100.0].map(|part| percentile(sorted, part));
    let what = if name.contains("small-") { "tell" } else { "gossip" };
    for (metric, value) in ["p50", "p99", "max"].into_iter().zip(values) {
        report.figure(Figure::new(name, format!("{what} {metric}"), "ms", value));
    }
    let [p50, p99, max] = values.map(|value| format!("{value:.2}"));
    [name.into(), p50, p99, max]
}

/// As in the headers.
pub(super) fn cells(compared: &Compared, measured: &Measured) -> [String; 10] {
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
        compared.name(measured.subject),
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
