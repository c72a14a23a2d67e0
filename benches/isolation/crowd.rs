//! Gossip's delay against the number of connections that flood one link, with the default controller and with Cubic.
//!
//! The links are simulated, except in the case `kernel`, which needs root.

use std::time::Duration;

use anyhow::Result;
use cluster_quic::options::Congestion;
use harness::Options;
use harness::report::{Axis, Figure, Plot, Report, Series, Table, Unit, chart, progress};
use kit::crowd::Topology::{BothWays, Pairs, Zones};
use kit::crowd::{Crowd, Outcome, Topology};

use crate::simulated::run::simulate;

const SEED: u64 = 1;
const ZONES: &[Topology] = &[
    Zones(2, 1),
    Zones(3, 3),
    Zones(5, 5),
    Zones(7, 7),
    Zones(10, 10),
    Zones(15, 15),
    Zones(20, 20),
];

/// The name, Mbit/s and the buffer's bytes.
const CASES: [(&str, f64, u64, &[Topology]); 5] = [
    ("zones-50Mbit", 50.0, 500_000, ZONES),
    ("zones-200Mbit", 200.0, 2_500_000, ZONES),
    ("both-ways-50Mbit", 50.0, 500_000, &[BothWays(5), BothWays(15)]),
    ("pairs-50Mbit", 50.0, 500_000, &[Pairs(25), Pairs(100), Pairs(225)]),
    ("kernel-30Mbit", 30.0, 1_000_000, &[Zones(100, 1)]),
];

const METRICS: [(&str, &str); 6] = [
    ("p50", "ms"),
    ("p99", "ms"),
    ("loss", "%"),
    ("payload", "%"),
    ("alarms", ""),
    ("lost connections", ""),
];

pub(crate) fn measure(options: &Options, report: &mut Report) -> Result<()> {
    let measured_for = options.time_or(Duration::from_secs(if options.quick { 5 } else { 20 }));
    for (case, megabits_per_second, buffer_bytes, topologies) in CASES {
        let headers = METRICS.map(|(metric, unit)| format!("{metric} {unit}"));
        let mut table = Table::new(["case".to_owned()].into_iter().chain(headers));
        let mut series = Vec::new();
        for (controller, congestion) in
            [("low-delay", Congestion::LowDelay), ("cubic", Congestion::Cubic)]
        {
            let (mut medians, mut tails) = (Vec::new(), Vec::new());
            for &topology in topologies {
                let connections = topology.flows().iter().filter(|(from, to)| from < to).count();
                let name = format!("crowd/{case}/{connections}/{controller}");
                if !options.selects(&name) {
                    continue;
                }
                progress(&name);
                let rtt = Duration::from_millis(10);
                let crowd =
                    Crowd { topology, megabits_per_second, buffer_bytes, rtt, measured_for };
                let outcome = match case.starts_with("kernel") {
                    true => through_kernel(crowd, congestion)?,
                    false => Some(simulate(async || Ok(crowd.simulate(congestion, SEED).await))?),
                };
                let Some(outcome) = outcome else {
                    println!("skipped {name}: needs Linux, root, iproute2 and nftables");
                    continue;
                };
                let values @ [p50, p99, ..] = values(&outcome);
                for ((metric, unit), value) in METRICS.into_iter().zip(values) {
                    report.figure(Figure::new(&name, metric, unit, value));
                }
                table.push([name].into_iter().chain(values.map(|value| format!("{value:.0}"))));
                medians.push((connections as f64, p50));
                tails.push((connections as f64, p99));
            }
            series.push(Series::new(format!("{controller}, p50"), medians));
            series.push(Series::new(format!("{controller}, p99"), tails));
        }
        let text = "Each connection floods tells of 16 KiB, and gossips four times a second.";
        if let Some(section) = report.table(case, text, table) {
            let plot = Plot::new(
                "Gossip's delay",
                Axis::log("connections", Unit::Count),
                Axis::log("delay", Unit::Milliseconds),
            );
            section.chart(chart::points(&plot, &series));
        }
    }
    Ok(())
}

/// In the order of [`METRICS`].
fn values(outcome: &Outcome) -> [f64; 6] {
    let [p50, p99] = [outcome.p50, outcome.p99].map(|delay| delay.as_secs_f64() * 1e3);
    let (alarms, lost) = (outcome.alarms.len() as f64, outcome.lost_connections as f64);
    [p50, p99, outcome.loss * 100.0, outcome.utilization * 100.0, alarms, lost]
}

/// Senders on one host, and their only receiver on another, behind a switch port with `tbf`. The link adds no delay.
#[cfg(target_os = "linux")]
fn through_kernel(crowd: Crowd, congestion: Congestion) -> Result<Option<Outcome>> {
    use cluster_quic::{ClusterTransport, Config, DevCa};
    use kit::hosts::{Lan, ipv4};

    let Ok(lan) = Lan::new() else { return Ok(None) };
    let (ca, runtimes) = (DevCa::new("crowd")?, [1, 2].map(|n| lan.host(n).runtime()));
    let megabits = crowd.megabits_per_second as u32;
    lan.limit_downlink(2, megabits, crowd.buffer_bytes as u32 / (125 * megabits));
    let start = |host: u16| {
        let (ip, runtime) = (ipv4(host), &runtimes[usize::from(host) - 1]);
        let config = Config::builder("crowd").bind((ip, 0).into()).advertise_host(ip.to_string());
        let config = config.socket_buffer(212_992).congestion(congestion).build()?;
        let identity = ca.identity(&[ip.to_string()])?;
        let bind = async move { ClusterTransport::bind(config, &identity) };
        Ok(runtime.block_on(runtime.spawn(bind))??)
    };
    let hosts = crowd.topology.flows().into_iter().map(|_| 1).chain([2]);
    let nodes = hosts.map(start).collect::<Result<Vec<_>>>()?;
    Ok(Some(runtimes[0].block_on(crowd.flood(&nodes, SEED))))
}

#[cfg(not(target_os = "linux"))]
fn through_kernel(_: Crowd, _: Congestion) -> Result<Option<Outcome>> {
    Ok(None)
}
