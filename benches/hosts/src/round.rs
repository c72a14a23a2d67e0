//! One round: new processes of one subject do the work of one case.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread::sleep;

use anyhow::{Result, ensure};

use crate::case::{Case, Work};
use crate::control::{
    AT_ONCE, Calls, Credentials, Flood, Kind, NodeProcess, Request, Setup, Shape, Timing,
};
use crate::meter::{self, Snapshot};
use crate::network::Network;
use crate::plan::Plan;

/// Calls have only a `value`, and `gossip_delays` if they are concurrent.
#[derive(Default)]
pub(crate) struct Round {
    /// Payload bytes per second of a flood, or the response to [`Request::Calls`].
    pub(crate) value: f64,
    /// CPU seconds per GB, of the senders and of the receivers.
    pub(crate) cpu: [f64; 2],
    /// The rate of the slowest flow, divided by the mean rate.
    pub(crate) slowest_share: f64,
    /// One way, in milliseconds.
    pub(crate) gossip_delays: Vec<f64>,
}

pub(crate) fn run(
    case: &Case,
    subject: Kind,
    network: &Network,
    credentials: &Credentials,
    plan: &Plan,
) -> Result<Round> {
    let (timing, executable) = (plan.timing(case), plan.executable(subject)?);
    let start = |hosts: Range<usize>, role: &str| -> Result<(Vec<_>, Vec<SocketAddr>)> {
        let start_one = |host| {
            let mut node = NodeProcess::spawn_from(&executable, "node", network, host)?;
            let address: SocketAddr = node.request(&Setup {
                subject,
                role: role.into(),
                ip: network.addresses[host],
                packet_cap: network.packet_cap,
                over_tcp: case.over_tcp,
                credentials: credentials.clone(),
            })?;
            if case.work.shape().is_some() {
                node.request::<()>(&Request::ServeTyped)?;
            }
            Ok((node, address))
        };
        hosts.map(start_one).collect()
    };
    let (senders, receivers) = match case.work {
        Work::Flood { senders, receivers, .. } => (senders, receivers),
        Work::Calls(_) => (1, 1),
    };
    let hosts = network.addresses.len();
    let (mut receivers, addresses) = start(hosts - receivers..hosts, "receiver")?;
    let (mut senders, sources) = start(0..senders, "sender")?;
    for sender in &mut senders {
        sender.request::<()>(&Request::Connect(addresses.clone()))?;
    }
    if let Work::Flood { load: Flood::Feed(shape), .. } = case.work {
        receivers[0].request::<()>(&Request::Connect(sources))?;
        receivers[0].request::<()>(&Request::Subscribe(shape))?;
    }
    match case.work {
        Work::Flood { load, .. } => flood(subject, &mut senders, &mut receivers, load, timing),
        Work::Calls(calls) => {
            call(subject, [&mut senders[0], &mut receivers[0]], addresses, calls, timing)
        }
    }
}

fn call(
    subject: Kind,
    [caller, callee]: [&mut NodeProcess; 2],
    addresses: Vec<SocketAddr>,
    calls: Calls,
    timing: Timing,
) -> Result<Round> {
    let gossips = subject.has_gossip() && calls.are_concurrent();
    if gossips {
        // Without a subscriber, a feed is gossip alone.
        caller.request::<()>(&Request::Flood { sender: 0, load: Flood::Feed(Shape::Small) })?;
        caller.request::<()>(&Request::Connect(addresses))?;
    }
    let start = meter::now() + timing.warm_up;
    let value = caller.request(&Request::Calls(calls, timing))?;
    let gossip = Request::GossipDelays { senders: 1, sent: start..meter::now() };
    let gossip_delays = if gossips { callee.request(&gossip)? } else { Vec::new() };
    Ok(Round { value, gossip_delays, ..Round::default() })
}

fn flood(
    subject: Kind,
    senders: &mut [NodeProcess],
    receivers: &mut [NodeProcess],
    load: Flood,
    timing: Timing,
) -> Result<Round> {
    for (sender, node) in (0..).zip(&mut *senders) {
        node.request::<()>(&Request::Flood { sender, load })?;
    }
    sleep(timing.warm_up);
    let before = [snapshots(senders)?, snapshots(receivers)?];
    let start = meter::now();
    sleep(timing.measure);
    let gossip = Request::GossipDelays { senders: senders.len(), sent: start..meter::now() };
    let after = [snapshots(senders)?, snapshots(receivers)?];

    let tasks = if matches!(load, Flood::TellsAtOnce(_)) { AT_ONCE } else { senders.len() };
    let flows: Vec<f64> = (0..tasks)
        .flat_map(|sender| rates(&before[1], &after[1], move |s| s.bytes[sender] as f64))
        .collect();
    let total: f64 = flows.iter().sum();
    ensure!(total > 0.0, "nothing arrived");
    let cores = |side: usize| rates(&before[side], &after[side], |s| s.cpu.as_secs_f64());
    let cpu = [0, 1].map(|side| cores(side).sum::<f64>() / total * 1e9);
    let slowest_share = flows.iter().copied().fold(total, f64::min) / total * flows.len() as f64;
    let mut gossip_delays = Vec::new();
    if subject.has_gossip() {
        for node in receivers {
            gossip_delays.extend(node.request::<Vec<f64>>(&gossip)?);
        }
    }
    Ok(Round { value: total, cpu, slowest_share, gossip_delays })
}

fn snapshots(nodes: &mut [NodeProcess]) -> Result<Vec<Snapshot>> {
    nodes.iter_mut().map(|node| node.request(&Request::Snapshot)).collect()
}

/// How much a counter grew per second, on each node.
fn rates(
    before: &[Snapshot],
    after: &[Snapshot],
    counter: impl Fn(&Snapshot) -> f64,
) -> impl Iterator<Item = f64> {
    let pairs = before.iter().zip(after);
    pairs.map(move |(a, b)| (counter(b) - counter(a)) / (b.at - a.at).as_secs_f64())
}
