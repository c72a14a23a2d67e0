//! The `compete` group: a byte stream shares a bottleneck with one flow of the kernel's TCP, on a quiet machine and a busy one.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use harness::report::{Report, Table, median, percentile};
use harness::{Options, interleave};
use socket2::{Domain, Socket, Type};

use crate::control::{Credentials, Flood, Kind, NodeProcess, Request, Setup};
use crate::meter::{self, Snapshot};
use crate::network::{Network, Path};

const HEAD_START: Duration = Duration::from_secs(1);
const WARM_UP: Duration = Duration::from_secs(3);
const MEASURE: Duration = Duration::from_secs(5);
/// Each flow is to get so much of the link in every round.
const LEAST_SHARE: f64 = 0.25;

#[derive(Clone, Copy)]
struct Case {
    mbit: u32,
    buffer_kb: u32,
    /// Threads that spin meanwhile.
    loops: usize,
    tcp: Option<Competitor>,
}

#[derive(Clone, Copy)]
struct Competitor {
    congestion_control: &'static str,
    starts_first: bool,
    /// Whether both flows leave one host and share its uplink, or two and share a port of the switch.
    same_host: bool,
}

impl Case {
    fn all() -> Vec<Self> {
        let mut competitors = vec![None];
        for congestion_control in ["bbr", "cubic"] {
            for [same_host, starts_first] in [0, 1, 2, 3].map(|n| [n < 2, n % 2 == 1]) {
                competitors.push(Some(Competitor { congestion_control, starts_first, same_host }));
            }
        }
        let links = [
            (20, 500),
            (20, 2500),
            (100, 500),
            (100, 2500),
            (500, 2500),
            (1000, 500),
            (1000, 2500),
        ];
        let machines = links.into_iter().flat_map(|link| [0, 2, 6].map(|n| (link, n)));
        let cases = |((mbit, buffer_kb), loops)| {
            competitors.iter().map(move |&tcp| Self { mbit, buffer_kb, loops, tcp })
        };
        machines.flat_map(cases).collect()
    }

    fn name(self) -> String {
        let tcp = self.tcp.map_or("alone".into(), |tcp| {
            let hosts = if tcp.same_host { "1host" } else { "2hosts" };
            let order = if tcp.starts_first { "earlier" } else { "later" };
            format!("{}-{order}-{hosts}", tcp.congestion_control)
        });
        format!("{}Mbit-{}kB-{}loops-{tcp}", self.mbit, self.buffer_kb, self.loops)
    }
}

pub(crate) fn is_selected(options: &Options) -> bool {
    !selected(options).is_empty()
}

fn selected(options: &Options) -> Vec<Case> {
    let mut cases = Case::all();
    cases.retain(|case| options.selects(&format!("compete-{}", case.name())));
    cases
}

pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let mut table = Table::new([
        "case",
        "cluster-quic, Mbit/s",
        "its worst round",
        "TCP",
        "its worst round",
        "gossip p50, ms",
        "p99",
        "a quarter each",
    ]);
    for case in selected(options) {
        let run = |case: &Case| round(*case, options.time_or(MEASURE));
        let rounds = interleave(&case.name(), options.rounds(1), &[case], run)?.remove(0);
        let [ours, tcp] = [0, 1].map(|n| median(rounds.iter().map(|r| r.mbit[n]).collect()));
        let worst = [0, 1].map(|n| rounds.iter().map(|r| r.mbit[n]).fold(f64::MAX, f64::min));
        let delays: Vec<_> = rounds.into_iter().flat_map(|round| round.gossip_delays).collect();
        let [p50, p99] = [50.0, 99.0].map(|percent| percentile(&delays, percent));
        let met = worst[0].min(worst[1]) >= LEAST_SHARE * f64::from(case.mbit);
        let verdict = case.tcp.map_or("", |_| if met { "met" } else { "MISSED" });
        let figures =
            [ours, worst[0], tcp, worst[1], p50, p99].map(|figure| format!("{figure:.1}"));
        table.push([&[case.name()][..], &figures, &[verdict.into()]].concat());
    }
    report.table("A byte stream beside TCP", "", table);
    Ok(())
}

struct Round {
    /// Payload of the byte stream, and of TCP.
    mbit: [f64; 2],
    gossip_delays: Vec<f64>,
}

fn round(case: Case, measure: Duration) -> Result<Round> {
    let same_host = case.tcp.is_none_or(|tcp| tcp.same_host);
    let Case { mbit, buffer_kb, .. } = case;
    let network =
        Network::new(Path::Shared { mbit, queue_ms: buffer_kb * 8 / mbit, uplink: same_host })?;
    let credentials = Credentials::new(&network)?;
    let start = |host: usize, role: &str| -> Result<(NodeProcess, SocketAddr)> {
        let mut node = NodeProcess::spawn(&network, host)?;
        let (ip, credentials) = (network.addresses[host], credentials.clone());
        let setup = Setup {
            subject: Kind::Ours,
            role: role.into(),
            ip,
            packet_cap: None,
            over_tcp: false,
            credentials,
        };
        node.request(&setup).map(|address| (node, address))
    };
    let ((mut sender, _), (mut receiver, address)) = (start(0, "sender")?, start(2, "receiver")?);

    // The threads end when this is dropped.
    let tcp_bytes = Arc::new(AtomicU64::new(0));
    for _ in 0..case.loops {
        let running = Arc::downgrade(&tcp_bytes);
        thread::spawn(move || while running.strong_count() > 0 {});
    }
    if let Some(tcp) = case.tcp.filter(|tcp| tcp.starts_first) {
        start_tcp(&network, tcp, &tcp_bytes)?;
        sleep(HEAD_START);
    }
    sender.request::<()>(&Request::Connect(vec![address]))?;
    sender.request::<()>(&Request::Flood { sender: 0, load: Flood::Stream })?;
    if let Some(tcp) = case.tcp.filter(|tcp| !tcp.starts_first) {
        sleep(HEAD_START);
        start_tcp(&network, tcp, &tcp_bytes)?;
    }
    sleep(WARM_UP);

    let mut count = || -> Result<_> {
        let Snapshot { at, bytes, .. } = receiver.request(&Request::Snapshot)?;
        Ok([(at, bytes[0]), (meter::now(), tcp_bytes.load(Relaxed))])
    };
    let before = count()?;
    sleep(measure);
    let after = count()?;
    let rate = |n: usize| {
        (after[n].1 - before[n].1) as f64 * 8e-6 / (after[n].0 - before[n].0).as_secs_f64()
    };
    let gossip = Request::GossipDelays { senders: 1, sent: before[0].0..after[0].0 };
    Ok(Round { mbit: [0, 1].map(rate), gossip_delays: receiver.request(&gossip)? })
}

/// Sends to the last host, and counts what arrives for as long as `received` lives.
fn start_tcp(network: &Network, tcp: Competitor, received: &Arc<AtomicU64>) -> Result<()> {
    let listener = network.enter(2, || TcpListener::bind((network.addresses[2], 0)))?;
    let from = usize::from(!tcp.same_host);
    let socket = network.enter(from, || Socket::new(Domain::IPV4, Type::STREAM, None))?;
    socket.set_tcp_congestion(tcp.congestion_control.as_bytes())?;
    socket.connect(&listener.local_addr()?.into())?;
    let (mut sending, mut receiving) = (TcpStream::from(socket), listener.accept()?.0);
    sending.set_write_timeout(Some(MEASURE))?;
    thread::spawn(move || while sending.write_all(&[0x5a; 64 * 1024]).is_ok() {});
    let received = Arc::downgrade(received);
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1024];
        while let Ok(bytes @ 1..) = receiving.read(&mut buffer)
            && let Some(received) = received.upgrade()
        {
            received.fetch_add(bytes as u64, Relaxed);
        }
    });
    Ok(())
}
