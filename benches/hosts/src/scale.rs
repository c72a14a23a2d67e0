//! The `scale` group: one node with up to 1000 peers, on loopback with packets for MTU 1500.
//!
//! The node has a process, and its peers share another. Their one worker saturates before the node's does. So a quiet peer in
//! a third process gossips too, and its delays are those that the node causes.

pub(crate) mod process;

use std::net::{Ipv4Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use cluster_quic::DevCa;
use harness::Options;
use harness::report::{Report, Table, percentile};

use crate::control::{Credentials, NodeProcess};
use crate::network::Network;
use process::{Load, Request, Sample};

const SECOND: Duration = Duration::from_secs(1);
const GIB: u64 = 1 << 30;

/// Each with its number of peers, and whether they share an IP address.
const JOINS: [(&str, u32, bool); 3] =
    [("join-100", 100, false), ("join-1000", 1000, false), ("join-1000-one-ip", 1000, true)];
/// Each with its load, and whether a peer connects only when it begins to flood.
const FLOODS: [(&str, Load, bool); 4] = [
    ("flood-slow-tells", Load::SlowTells, false),
    ("flood-stalled-tells", Load::StalledTells, false),
    ("flood-stalled-mixed", Load::StalledMixed, false),
    ("flood-late-peers", Load::StalledMixed, true),
];

fn selects(options: &Options, name: &str) -> bool {
    options.selects(&format!("scale-{name}"))
}

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let joins = JOINS.into_iter().filter(|row| selects(options, row.0));
    add_table(
        report,
        "Peers that dial one node at once",
        &[
            "case",
            "join, s",
            "failed dials",
            "CPU s: node",
            "peers",
            "idle CPU, %",
            "20 s later",
            "RSS, MiB",
        ],
        joins.map(|(name, peers, one_ip)| join(name, peers, one_ip)).collect::<Result<_>>()?,
    );
    let floods = FLOODS.into_iter().filter(|row| selects(options, row.0));
    add_table(
        report,
        "1000 peers flood a node whose `total_memory` is 1 GiB",
        &["case", "peak RSS, MiB", "lost connections", "tells/s", "CPU %: node", "peers"],
        floods.map(|(name, load, is_late)| flood(name, load, is_late)).collect::<Result<_>>()?,
    );
    Ok(())
}

fn add_table(report: &mut Report, title: &str, header: &[&str], rows: Vec<Vec<String>>) {
    let gossip = ["peers heard", "their gossip p50 / p99, ms", "a quiet peer's"];
    report.table(title, "", Table::new([header, &gossip].concat()).rows(rows));
}

fn join(name: &str, peers: u32, one_ip: bool) -> Result<Vec<String>> {
    let mut cluster = Cluster::start(peers, one_ip, None)?;
    cluster.sample()?;
    cluster.join()?;
    let [node, peers] = cluster.sample()?;
    cluster.observe(SECOND)?;
    let [idle, _] = cluster.observe(2 * SECOND)?;
    // Path MTU discovery goes on for about half of this time.
    cluster.observe(20 * SECOND)?;
    let [settled, _] = cluster.observe(8 * SECOND)?;
    cluster.gossip()?;
    let [gossiping, _] = cluster.observe(2 * SECOND)?;
    let cells = [
        name.into(),
        format!("{:.2}", node.seconds),
        peers.failed_dials.to_string(),
        format!("{:.2}", node.cpu),
        format!("{:.2}", peers.cpu),
        utilisation(&idle),
        utilisation(&settled),
        gossiping.peak_rss_mib.to_string(),
    ];
    Ok([&cells[..], &gossip_cells(gossiping)].concat())
}

fn flood(name: &str, load: Load, is_late: bool) -> Result<Vec<String>> {
    let mut cluster = Cluster::start(1000, false, Some(GIB))?;
    if !is_late {
        cluster.join()?;
        cluster.gossip()?;
    }
    cluster.peers.request::<()>(&Request::Flood(cluster.address, load))?;
    if is_late {
        cluster.join()?;
        cluster.gossip()?;
    }
    let [node, peers] = cluster.observe(10 * SECOND)?;
    let cells = [
        name.into(),
        node.peak_rss_mib.to_string(),
        lost_connections(&node),
        format!("{:.0}", node.tells as f64 / node.seconds),
        utilisation(&node),
        utilisation(&peers),
    ];
    Ok([&cells[..], &gossip_cells(node)].concat())
}

fn lost_connections(sample: &Sample) -> String {
    let lost = &sample.lost_connections;
    let kinds = lost.iter().map(|(kind, count)| format!(", {count} {kind}"));
    format!("{}{}", lost.values().sum::<u64>(), kinds.collect::<String>())
}

fn utilisation(sample: &Sample) -> String {
    format!("{:.1}", 100.0 * sample.cpu / sample.seconds)
}

fn gossip_cells(sample: Sample) -> [String; 3] {
    let [peers, quiet] = sample.gossip_delays.map(|delays| {
        if delays.is_empty() {
            return "none arrived".into();
        }
        format!("{:.1} / {:.1}", percentile(&delays, 50.0), percentile(&delays, 99.0))
    });
    [sample.heard.len().to_string(), peers, quiet]
}

struct Cluster {
    address: SocketAddr,
    node: NodeProcess,
    peers: NodeProcess,
    quiet: NodeProcess,
}

impl Cluster {
    fn start(peers: u32, one_ip: bool, total_memory: Option<u64>) -> Result<Self> {
        let ca = DevCa::new("scale")?;
        let spawn = |count, total_memory| -> Result<(NodeProcess, SocketAddr)> {
            let mut process = NodeProcess::spawn_as("scale-node", &Network::loopback(1500), 0)?;
            let mut addresses = Vec::new();
            for n in 0..count {
                let ip =
                    Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + if one_ip { 0 } else { n });
                let issued = ca.issue(&[ip.to_string()])?;
                let credentials = Credentials {
                    chain: issued.chain,
                    key: issued.key,
                    ca: ca.certificate().into(),
                };
                addresses.push(process.request(&Request::Bind {
                    ip,
                    credentials,
                    total_memory,
                })?);
            }
            Ok((process, addresses[0]))
        };
        let (mut node, address) = spawn(1, total_memory)?;
        node.request::<()>(&Request::Serve)?;
        let (mut quiet, _) = spawn(1, None)?;
        quiet.request::<()>(&Request::Join(address))?;
        Ok(Self { address, node, peers: spawn(peers, None)?.0, quiet })
    }

    fn join(&mut self) -> Result<()> {
        self.peers.request(&Request::Join(self.address))
    }

    fn gossip(&mut self) -> Result<()> {
        self.peers.request::<()>(&Request::Gossip { every: SECOND, quiet: false })?;
        self.quiet.request(&Request::Gossip { every: SECOND / 100, quiet: true })
    }

    /// Of the node and of its peers, since the last call.
    fn sample(&mut self) -> Result<[Sample; 2]> {
        Ok([self.node.request(&Request::Sample)?, self.peers.request(&Request::Sample)?])
    }

    fn observe(&mut self, period: Duration) -> Result<[Sample; 2]> {
        self.sample()?;
        sleep(period);
        self.sample()
    }
}
