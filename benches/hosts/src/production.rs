//! The `production` group: what the settings cost that the manual recommends, and how soon a killed server is noticed.

pub(crate) mod process;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::report::{Report, Table, median};
use harness::{Options, interleave};

use self::process::{Equipment, Setup, Work};
use crate::control::{Credentials, NodeProcess};
use crate::network::{Network, Path};

const EQUIPMENTS: [(&str, Equipment); 7] = [
    ("bare", Equipment::Bare),
    ("interceptors", Equipment::Interceptors),
    ("context", Equipment::Context),
    ("isolated", Equipment::Isolated),
    ("everything", Equipment::Everything),
    ("tonic", Equipment::Tonic),
    ("equipped", Equipment::TonicEquipped),
];

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let (network, time) = (Network::loopback(1500), options.time_or(Duration::from_secs(1)));
    let mut table = Table::new(["row", "settings", "1000/s", "ratio to the first"]);
    for (row, work) in
        [("calls", Work::Calls(time)), ("topic", Work::Topic(time)), ("upload", Work::Upload(time))]
    {
        let is_selected = |(name, equipment): &(&str, Equipment)| {
            (row == "calls" || !equipment.is_tonic())
                && options.selects(&format!("production-{row}-{name}"))
        };
        let selected = Vec::from_iter(EQUIPMENTS.into_iter().filter(is_selected));
        let rounds = interleave(row, options.rounds(5), &selected, |(_, equipment)| {
            let (mut client, _server) = start(&network, *equipment)?;
            client.request::<f64>(&work)
        })?;
        let rates = Vec::from_iter(rounds.into_iter().map(median));
        for ((name, _), rate) in selected.iter().zip(&rates) {
            table.push([
                row.into(),
                (*name).into(),
                format!("{:.0}", rate / 1e3),
                format!("{:.2}", rate / rates[0]),
            ]);
        }
    }
    report.table("Production", "", table);
    Ok(())
}

/// The time from a kill of the server until a call fails, or until a group can move on. It needs namespaces, because loopback has no
/// limit on ICMP.
pub(crate) fn run_kill(options: &Options, report: &mut Report) -> Result<()> {
    if !options.selects("production-kill") {
        return Ok(());
    }
    let calls = Work::Calls(Duration::from_secs(1));
    let subjects =
        [(Equipment::Bare, Work::GroupCall), (Equipment::Bare, calls), (Equipment::Tonic, calls)];
    let rounds = interleave("kill", options.rounds(5), &subjects, |(equipment, work)| {
        let network = Network::new(Path::Lan { mtu: 1500 })?;
        let (mut client, server) = start(&network, *equipment)?;
        client.request::<f64>(&Work::Calls(Duration::from_millis(200)))?;
        let begin = Instant::now();
        drop(server);
        let has_succeeded = client.request::<f64>(work).is_ok();
        anyhow::ensure!(has_succeeded == matches!(work, Work::GroupCall));
        Ok(begin.elapsed().as_secs_f64() * 1e3)
    })?;
    let mut table =
        Table::new(["a group's response, ms", "a lone call's error, ms", "tonic's error, ms"]);
    table.push(rounds.into_iter().map(|rounds| format!("{:.0}", median(rounds))));
    report.table("From a kill to the first result", "", table);
    Ok(())
}

/// Returns a client and its server.
fn start(network: &Network, equipment: Equipment) -> Result<(NodeProcess, NodeProcess)> {
    let credentials = Credentials::new(network)?;
    let start = |host: usize, server| {
        let mut process = NodeProcess::spawn_as("production-node", network, host)?;
        let setup = Setup {
            equipment,
            ip: network.addresses[host],
            credentials: credentials.clone(),
            server,
        };
        let address: SocketAddr = process.request(&setup)?;
        anyhow::Ok((process, address))
    };
    let (server, address) = start(1, None)?;
    Ok((start(0, Some(address))?.0, server))
}
