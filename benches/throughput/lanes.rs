//! What the number of tell lanes does: the rate with many targets, and the delay of small tells while
//! one target gets 16 MiB tells, which is what lanes are for.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use cluster_quic::Config;
use harness::interleave;
use harness::report::{Figure, Report, Table, median, number, percentile};

use crate::beside_bulk::{self, Delays};
use crate::counter::MAX_TARGETS;
use crate::measure::{Case, PAYLOADS, Runner, within};
use crate::ours::{self, Handler};

const LANES: [u8; 5] = [1, 2, 4, 8, 16];
const METRICS: [&str; 4] = ["p50 other lane", "p99 other lane", "p50 same lane", "p99 same lane"];

/// A round of delays fails if it takes this much longer than planned.
const TIMEOUT: Duration = Duration::from_secs(60);

fn config(lanes: u8) -> Result<Config> {
    Ok(Config::builder("bench").tell_lanes(lanes).build()?)
}

pub(crate) fn measure(runner: &Runner<'_>, report: &mut Report) -> Result<()> {
    let mut cases = Vec::new();
    for lanes in LANES {
        let pair =
            runner.runtime.block_on(ours::quic(&runner.ca, &config(lanes)?, Handler::Sink))?;
        cases.push(Case::ours(&format!("lanes-{lanes}"), pair, MAX_TARGETS));
    }
    for payload in &PAYLOADS[..3] {
        runner.rates("lanes", &cases, *payload, report)?;
    }
    drop(cases);

    let mut selected = LANES.to_vec();
    selected.retain(|lanes| runner.options.selects(&format!("lanes-{lanes}/delays")));
    let count = runner.options.rounds_or(3);
    let rounds = interleave("lanes: delays", count, &selected, |lanes| delays(runner, *lanes))?;
    let mut table = Table::new(["ms"].into_iter().chain(METRICS));
    for (lanes, rounds) in selected.into_iter().zip(rounds) {
        let mut row = vec![format!("lanes-{lanes}")];
        for (n, metric) in METRICS.into_iter().enumerate() {
            let values: Vec<_> = rounds.iter().filter_map(|round| round[n]).collect();
            let value = (!values.is_empty()).then(|| median(values));
            report.figures(value.map(|value| Figure::new(&row[0], metric, "ms", value)));
            row.push(value.map_or("-".into(), number));
        }
        table.push(row);
    }
    report.table("lanes: small tells beside 16 MiB ones", "", table);
    Ok(())
}

/// The [`METRICS`] of one round, in milliseconds. With a single lane there is no other one.
fn delays(runner: &Runner<'_>, lanes: u8) -> Result<[Option<f64>; 4]> {
    let (ca, config, time) = (Arc::clone(&runner.ca), config(lanes)?, runner.time * 2);
    let Delays { other, same } = runner.run(async move {
        within(time * 2 + TIMEOUT, "the delays", beside_bulk::delays(&ca, &config, time)).await?
    })?;
    let at = |sorted: &[f64], part| (!sorted.is_empty()).then(|| percentile(sorted, part) * 1e3);
    Ok([at(&other, 50.0), at(&other, 99.0), at(&same, 50.0), at(&same, 99.0)])
}
