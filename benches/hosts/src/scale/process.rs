//! A process of the `scale` group: any number of nodes on one tokio worker.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use cluster_quic::raw::{RemoteTellRef, gossip_inbox};
use cluster_quic::{ByteStream, ClusterTransport, Config, Identity, Peer, Received};
use kit::process::{memory, raise_file_limit};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, sleep, timeout};

use crate::control::Credentials;
use crate::meter::{self, Snapshot};

const TIMEOUT: Duration = Duration::from_secs(60);
const SLOW_HANDLER: Duration = Duration::from_secs(1);
/// Between the starts of two peers. Filling 8000 send queues at once would stall their one worker for ten seconds.
const FLOOD_STAGGER: Duration = Duration::from_millis(20);
static PAYLOAD: [u8; 256 << 10] = [0; 256 << 10];
static SAMPLE: LazyLock<Mutex<Sample>> = LazyLock::new(Mutex::default);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Starts one more node, and returns its address.
    Bind {
        ip: Ipv4Addr,
        credentials: Credentials,
        total_memory: Option<u64>,
    },
    /// Sets the first node's handlers.
    Serve,
    /// Connects all nodes at once.
    Join(SocketAddr),
    Gossip {
        every: Duration,
        quiet: bool,
    },
    Flood(SocketAddr, Load),
    Sample,
}

/// Tells have 1, 16 or 256 KiB, depending on the peer, and fill all lanes.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) enum Load {
    SlowTells,
    StalledTells,
    /// Also 16 calls of 16 KiB and two byte streams from each peer.
    StalledMixed,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sample {
    // Since the last sample.
    pub(super) seconds: f64,
    pub(super) cpu: f64,
    pub(super) tells: u64,
    pub(super) heard: BTreeSet<u32>,
    /// In milliseconds: from the peers, and from the quiet one.
    pub(super) gossip_delays: [Vec<f64>; 2],
    // Since the start.
    pub(super) peak_rss_mib: u64,
    pub(super) failed_dials: u64,
    /// By the kind of the reason.
    pub(super) lost_connections: BTreeMap<String, u64>,
}

/// The sender's number unless it is the quiet peer, and the time of sending.
type Probe = (Option<u32>, Duration);

struct Nodes {
    transports: Vec<ClusterTransport>,
    peers: Vec<Peer>,
    sampled: Snapshot,
}

pub(crate) fn main() -> Result<()> {
    raise_file_limit();
    let runtime = harness::runtime(1)?;
    let mut nodes =
        Nodes { transports: Vec::new(), peers: Vec::new(), sampled: meter::snapshot()? };
    for line in std::io::stdin().lines() {
        let response = runtime.block_on(nodes.handle(serde_json::from_str(&line?)?));
        println!("{}", json!(response.map_err(|error| format!("{error:#}"))));
    }
    // The controlling process has gone.
    std::process::exit(1)
}

impl Nodes {
    async fn handle(&mut self, request: Request) -> Result<Value> {
        match request {
            Request::Bind { ip, credentials, total_memory } => {
                return Ok(json!(self.bind(ip, &credentials, total_memory)?));
            }
            Request::Sample => return Ok(json!(self.sample()?)),
            Request::Serve => serve(&self.transports[0])?,
            Request::Join(address) => timeout(TIMEOUT, self.join(address)).await??,
            Request::Gossip { every, quiet } => self.gossip(every, quiet),
            Request::Flood(address, load) => {
                for (node, kib) in self.transports.iter().zip([1, 16, 256].into_iter().cycle()) {
                    flood(&node.peer_at(&address.to_string())?, load, &PAYLOAD[..kib << 10]);
                    sleep(FLOOD_STAGGER).await;
                }
            }
        }
        Ok(Value::Null)
    }

    fn bind(&mut self, ip: Ipv4Addr, pem: &Credentials, total: Option<u64>) -> Result<SocketAddr> {
        let identity =
            Identity::from_pem(pem.chain.as_bytes(), pem.key.as_bytes(), pem.ca.as_bytes())?;
        // Short send queues, so that 8000 full ones fit into one process.
        let mut config = Config::builder("scale")
            .bind((ip, 0).into())
            .max_udp_payload(1472)
            .large_packets(std::env::var_os("PLAIN_PACKETS").is_none())
            .lane_budget(300 << 10);
        if let Some(total) = total {
            config = config.total_memory(total);
        }
        if let Ok(bytes) = std::env::var("SOCKET_BUFFER") {
            config = config.socket_buffer(bytes.parse()?);
        }
        let transport = ClusterTransport::bind(config.build()?, &identity)?;
        let port = transport.address().port();
        self.transports.push(transport);
        Ok((ip, port).into())
    }

    async fn join(&mut self, address: SocketAddr) -> Result<()> {
        let mut dials = JoinSet::new();
        for transport in &self.transports {
            let peer = transport.peer_at(&address.to_string())?;
            dials.spawn(async move { peer.connect().await.map(|()| peer) });
        }
        self.peers = dials.join_all().await.into_iter().collect::<Result<_, _>>()?;
        Ok(())
    }

    fn gossip(&self, every: Duration, quiet: bool) {
        for (n, peer) in (0..).zip(self.peers.clone()) {
            let mut ticks =
                interval_at(Instant::now() + every * n / self.peers.len() as u32, every);
            meter::spawn(async move {
                loop {
                    ticks.tick().await;
                    peer.send_gossip::<Probe>(&((!quiet).then_some(n), meter::now()))?;
                }
            });
        }
    }

    fn sample(&mut self) -> Result<Sample> {
        let now = meter::snapshot()?;
        let mut sample = std::mem::take(&mut *SAMPLE.lock().unwrap());
        sample.seconds = (now.at - self.sampled.at).as_secs_f64();
        sample.cpu = (now.cpu - self.sampled.cpu).as_secs_f64();
        sample.peak_rss_mib = memory("VmHWM").context("no VmHWM")? >> 20;
        for stats in self.transports.iter().flat_map(ClusterTransport::peers) {
            sample.failed_dials += stats.failed_dials.values().sum::<u64>();
            for (kind, count) in stats.ended {
                *sample.lost_connections.entry(kind.into()).or_default() += count;
            }
        }
        self.sampled = meter::snapshot()?;
        Ok(sample)
    }
}

fn serve(node: &ClusterTransport) -> Result<()> {
    node.on_tell(|tell: Received| async move {
        sleep(if tell.manifest() == "slow" { SLOW_HANDLER } else { Duration::MAX }).await;
        SAMPLE.lock().unwrap().tells += 1;
    })?;
    node.on_call_bytes("stall", |_, request: Bytes| async move {
        pending::<()>().await;
        anyhow::Ok(request)
    })?;
    node.on_stream("stall", |stream: ByteStream| async move { stream.closed().await })?;
    let (inbox, mut probes) = gossip_inbox::<Probe>(4096);
    node.on_gossip(inbox)?;
    tokio::spawn(async move {
        while let Some(probe) = probes.recv().await {
            let (sender, sent) = probe.message;
            let mut sample = SAMPLE.lock().unwrap();
            sample.heard.extend(sender);
            let delay = (meter::now() - sent).as_secs_f64() * 1e3;
            sample.gossip_delays[usize::from(sender.is_none())].push(delay);
        }
    });
    Ok(())
}

fn flood(peer: &Peer, load: Load, payload: &'static [u8]) {
    let manifest = if load == Load::SlowTells { "slow" } else { "stall" };
    // Enough targets to hash to every lane.
    for target in 0..32 {
        let (peer, target) = (peer.clone(), format!("/{target}"));
        tokio::spawn(async move {
            let tell = RemoteTellRef { target_path: &target, manifest, payload, sender_path: None };
            while peer.tell_when_ready(tell).await.is_ok() {}
        });
    }
    if load == Load::StalledMixed {
        // The node refuses those that do not fit.
        for _ in 0..16 {
            tokio::spawn(peer.call_bytes("stall", &PAYLOAD[..16 << 10]).within(TIMEOUT));
        }
        for peer in [peer.clone(), peer.clone()] {
            tokio::spawn(async move {
                let Ok(mut stream) = peer.open_stream("stall").await else { return };
                while stream.write_all(&PAYLOAD).await.is_ok() {}
            });
        }
    }
}
