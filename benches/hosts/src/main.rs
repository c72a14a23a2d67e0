//! Measures cluster-quic beside TLS over TCP and tonic, with a process and a network namespace for each node.
//! Linux only. README.md has the method.
//!
//! This process makes the [network], starts copies of itself as [nodes](node), and [controls](control) them.

mod case;
mod compete;
mod control;
mod grpc_service;
mod meter;
mod network;
mod node;
mod options;
mod overload;
mod revocation;
mod round;
mod runtimes;
mod scale;
mod subject;
mod tables;
mod wan;

use anyhow::{Context, Result, ensure};
use kit::bench::report::facts;
use kit::hosts;

use crate::case::Case;
use crate::control::Credentials;
use crate::network::{Network, Path};
use crate::options::Options;
use crate::tables::Measured;

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("node") => node::main(),
        Some("scale-node") => scale::process::main(),
        _ => run(&Options::parse()),
    }
}

fn run(options: &Options) -> Result<()> {
    let mut cases = case::all();
    cases.retain(|case| !options.subjects(case).is_empty());
    ensure!(
        !cases.is_empty()
            || scale::is_selected(options)
            || compete::is_selected(options)
            || revocation::is_selected(options)
            || overload::is_selected(options)
            || runtimes::is_selected(options),
        "no case matches\n\n{}",
        options::USAGE
    );
    print_facts();
    let no_namespaces = hosts::Lan::new().err();
    if let Some(error) = &no_namespaces {
        println!("* **On loopback, with the packet size capped to the MTU.**");
        println!("  Network namespaces need root, iproute2 and nftables: {error}");
    }
    for cases in cases.chunk_by(|a, b| (a.path, a.over_tcp) == (b.path, b.over_tcp)) {
        let path = cases[0].path;
        let network = match (path, &no_namespaces) {
            (_, None) => Network::new(path),
            (Path::Lan { mtu }, Some(_)) => Ok(Network::loopback(mtu)),
            (_, Some(_)) => Err(anyhow::anyhow!("it needs network namespaces")),
        };
        println!("\n### {path}{}\n", if cases[0].over_tcp { ", over TCP" } else { "" });
        match network {
            Ok(network) => {
                let measured = cases.iter().map(|case| measure(case, &network, options));
                tables::print(&measured.collect::<Result<Vec<_>>>()?);
            }
            Err(error) => println!("Skipped: {error:#}"),
        }
    }
    if no_namespaces.is_none() {
        compete::run(options)?;
    }
    revocation::run(options)?;
    overload::run(options)?;
    runtimes::run(options)?;
    scale::run(options)
}

fn print_facts() {
    println!("* Command: `{}`", facts::command("cargo run --release -p cluster-quic-hosts"));
    for (name, value) in facts::gather() {
        println!("* {name}: {value}");
    }
    let tcp = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control");
    let tcp = tcp.as_deref().map_or("unknown congestion control", str::trim);
    let [suite, _] = cluster_quic::Identity::first_choices();
    println!("* Baselines: TCP with {tcp}, tonic {}; all use {suite}", env!("TONIC"));
}

/// The subjects take turns, so that other load on the machine hits them alike.
fn measure(case: &Case, network: &Network, options: &Options) -> Result<Measured> {
    let credentials = Credentials::new(network)?;
    let mut rounds = Vec::new();
    for _ in 0..options.rounds(case) {
        for subject in options.subjects(case) {
            let round = round::run(case, subject, network, &credentials, options);
            rounds.push((subject, round.with_context(|| format!("{}, {subject:?}", case.name))?));
        }
    }
    Ok(Measured { case: *case, rounds })
}
