//! The table of typed messages, whose rows are compared with each other too.

use std::mem::discriminant;

use harness::report::{Table, judged, number};

use super::Measured;
use crate::case::{PLAIN_VEC, SMALL_FEED, Work};
use crate::control::{Calls, Flood, Kind, Shape};

pub(super) fn table(cases: &[Measured]) -> Table {
    let table = Table::new([
        "thousand messages/s",
        "cluster-quic",
        "tonic",
        "÷ tonic",
        "÷ `serde_bytes`",
        "÷ `Topic`",
        "CPU µs, sender + receiver",
        "gossip p99, ms",
    ]);
    table.rows(cases.iter().filter_map(|measured| row(measured, cases)))
}

fn row(measured: &Measured, all: &[Measured]) -> Option<Vec<String>> {
    let (work, shape) = (measured.case.work, measured.case.work.shape()?);
    let [ours, tonic] = [Kind::Ours, Kind::Tonic].map(|subject| rate(measured, subject));
    let rate_of = |like: Work, shape| {
        let is_it = |other: Work| other.shape() == Some(shape) && same_api(other, like);
        rate(all.iter().find(|other| is_it(other.case.work))?, Kind::Ours)
    };
    let serde_bytes = match shape {
        Shape::Vec(size) => rate_of(work, Shape::SerdeBytes(size)),
        _ => None,
    };
    let topic = match work {
        Work::Flood { load: Flood::Feed(_), senders, receivers } => {
            rate_of(Work::Flood { load: Flood::Topic(shape), senders, receivers }, shape)
        }
        _ => None,
    };
    let ratio = |other: Option<f64>, target| Some(judged(ours? / other?, target));
    // Seconds per GB are nanoseconds per byte.
    let cpu = |side: usize| {
        number(measured.median(Kind::Ours, |r| r.cpu[side]) * shape.size() as f64 / 1e3)
    };
    let is_flood = matches!(work, Work::Flood { .. });
    let cells = [
        Some(measured.case.name.into()),
        ours.map(|rate| number(rate / 1e3)),
        tonic.map(|rate| number(rate / 1e3)),
        ratio(tonic, measured.case.targets[1]),
        ratio(serde_bytes, Some(PLAIN_VEC)),
        ratio(topic, (shape.size() <= 1024).then_some(SMALL_FEED)),
        (is_flood && ours.is_some()).then(|| [0, 1].map(cpu).join(" + ")),
        measured.gossip().map(|[_, p99]| number(p99)),
    ];
    Some(cells.map(Option::unwrap_or_default).into())
}

fn same_api(a: Work, b: Work) -> bool {
    match (a, b) {
        (Work::Flood { load: a, .. }, Work::Flood { load: b, .. }) => {
            discriminant(&a) == discriminant(&b)
        }
        (Work::Calls(_), Work::Calls(_)) => true,
        _ => false,
    }
}

/// Messages per second, if `subject` has run.
fn rate(measured: &Measured, subject: Kind) -> Option<f64> {
    measured.rounds_of(subject).next()?;
    let value = measured.median(subject, |round| round.value);
    Some(match measured.case.work {
        Work::Calls(Calls::Method(_)) => value,
        work => value / work.shape()?.size() as f64,
    })
}
