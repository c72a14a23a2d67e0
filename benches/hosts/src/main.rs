//! Measures cluster-quic beside TLS over TCP and tonic, with a process and a network namespace for each node.
//! Linux only. README.md has the method.
//!
//! This process makes the [network], starts copies of itself as [nodes](node), and [controls](control) them.

mod case;
mod compete;
mod control;
mod grpc;
mod grpc_service;
mod meter;
mod network;
mod node;
mod overload;
mod plan;
mod production;
mod round;
mod runtimes;
mod scale;
mod subject;
mod tables;
mod wan;

use anyhow::{Context, Result};
use harness::interleave;
use harness::report::Report;
use kit::hosts;

use crate::case::Case;
use crate::control::Credentials;
use crate::network::{Network, Path};
use crate::plan::Plan;
use crate::tables::Measured;

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("node") => node::main(),
        Some("scale-node") => scale::process::main(),
        Some("production-node") => production::process::main(),
        _ => {
            let plan = Plan::parse();
            harness::run(&plan.options, new_report(), |report| run(&plan, report))
        }
    }
}

fn run(plan: &Plan, report: &mut Report) -> Result<()> {
    let mut cases = case::all();
    cases.retain(|case| !plan.subjects(case).is_empty());
    let no_namespaces = hosts::Lan::new().err();
    if let Some(error) = &no_namespaces {
        let network = "loopback, with the packet size capped to the MTU";
        report.fact("Network", network);
        println!(
            "Network: {network}.\nNetwork namespaces need root, iproute2 and nftables: {error}"
        );
    }
    for cases in cases.chunk_by(|a, b| (a.path, a.over_tcp) == (b.path, b.over_tcp)) {
        let path = cases[0].path;
        let network = match (path, &no_namespaces) {
            (_, None) => Network::new(path),
            (Path::Lan { mtu }, Some(_)) => Ok(Network::loopback(mtu)),
            (_, Some(_)) => Err(anyhow::anyhow!("it needs network namespaces")),
        };
        let title = format!("{path}{}", if cases[0].over_tcp { ", over TCP" } else { "" });
        match network {
            Ok(network) => {
                let measured = cases.iter().map(|case| measure(case, &network, plan));
                tables::add(report, &title, &measured.collect::<Result<Vec<_>>>()?);
            }
            Err(error) => println!("\nSkipped {title}: {error:#}"),
        }
    }
    if no_namespaces.is_none() {
        compete::run(&plan.options, report)?;
        grpc::run(&plan.options, report)?;
        production::run_kill(&plan.options, report)?;
    } else if compete::is_selected(&plan.options) || plan.options.selects("grpc") {
        println!("\nSkipped compete and grpc: they need network namespaces");
    }
    overload::run(&plan.options, report)?;
    production::run(&plan.options, report)?;
    runtimes::run(&plan.options, report)?;
    scale::run(&plan.options, report)
}

fn new_report() -> Report {
    let mut report = Report::new("hosts", "Between hosts");
    report.command("cargo run --release -p cluster-quic-hosts");
    let tcp = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control");
    let tcp = tcp.as_deref().map_or("unknown congestion control", str::trim);
    let [suite, _] = cluster_quic::Identity::first_choices();
    report.fact("Baselines", format!("TCP with {tcp}, tonic {}; all use {suite}", env!("TONIC")));
    report
}

fn measure(case: &Case, network: &Network, plan: &Plan) -> Result<Measured> {
    let (credentials, subjects) = (Credentials::new(network)?, plan.subjects(case));
    let rounds = interleave(case.name, plan.rounds(case), &subjects, |&subject| {
        let round = round::run(case, subject, network, &credentials, plan);
        round.with_context(|| format!("{subject:?}"))
    })?;
    Ok(Measured { case: *case, rounds: subjects.into_iter().zip(rounds).collect() })
}
