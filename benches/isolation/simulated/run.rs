//! Two nodes over a network in memory, in simulated time.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use cluster_quic::options::Congestion;
use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef, gossip_inbox};
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId, Stalls, socket_of};
use cluster_quic::{Address, ClusterTransport, Config, DevCa, Identity, Peer};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::links::Link;
use crate::probe::{self, Delay, Probe};

/// How often gossip is sent.
pub(super) const GOSSIP: Duration = Duration::from_millis(20);

pub(super) const TELL: usize = 16 * 1024;

/// What fills the link, and how gossip shares it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    LowDelay,
    Cubic,
    /// Everything on one ordered stream, as on the baseline's TCP connection: the probes are tells
    /// behind the others.
    OneStream,
    GossipAlone,
}

impl Variant {
    pub(crate) const ALL: [Self; 4] =
        [Self::LowDelay, Self::Cubic, Self::OneStream, Self::GossipAlone];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::LowDelay => "low-delay",
            Self::Cubic => "cubic",
            Self::OneStream => "one-stream",
            Self::GossipAlone => "gossip-alone",
        }
    }

    fn congestion(self) -> Congestion {
        match self {
            Self::LowDelay | Self::GossipAlone => Congestion::LowDelay,
            Self::Cubic | Self::OneStream => Congestion::Cubic,
        }
    }
}

pub(crate) struct Outcome {
    pub(crate) delays: Vec<Delay>,
    /// Bytes of tells that arrived, over those that the link could have carried.
    pub(crate) share: f64,
}

/// Counts what arrives.
pub(super) struct Sink {
    pub(super) bytes: AtomicU64,
    pub(super) epoch: Instant,
    pub(super) delays: mpsc::UnboundedSender<Delay>,
}

impl RemoteMessageSink for Sink {
    fn deliver(&self, _: &Address, tell: RemoteTellRef<'_>) {
        self.bytes.fetch_add(tell.payload.len() as u64, Ordering::Relaxed);
        if let ("probe", Ok(sent)) = (tell.manifest, tell.payload.try_into()) {
            let _ = self.delays.send(Probe::delay(u64::from_le_bytes(sent), self.epoch));
        }
    }
}

/// As large as TCP's, so that a flow can fill any buffer.
const TCP_WINDOW: u64 = 4 << 20;

/// A simulation whose nodes send through one link.
pub(super) struct Bottleneck {
    simulation: Simulation,
    /// From the first node of each pair to the second, and back.
    pipes: [PipeId; 2],
    identity: Identity,
    pub(super) epoch: Instant,
}

impl Bottleneck {
    pub(super) fn new(link: &Link, ca: &DevCa) -> Result<Self> {
        let simulation = Simulation::shared_with_seed(link.seed, Pipe::default()).without_spares();
        let pipes = link.pipes().map(|pipe| simulation.network().pipe(pipe));
        Ok(Self {
            simulation,
            pipes,
            identity: ca.identity(&["127.0.0.1"])?,
            epoch: Instant::now(),
        })
    }

    /// Starts a node. The pairs are 1 and 2, 3 and 4, and so on.
    pub(super) fn node(&self, number: u8, congestion: Congestion, lanes: u8) -> ClusterTransport {
        let config = match congestion {
            Congestion::Cubic => {
                Config::builder("bench").stream_window(TCP_WINDOW).lane_budget(8 << 20)
            }
            _ => Config::builder("bench"),
        };
        let config = config.congestion(congestion).tell_lanes(lanes).incarnation(number.into());
        let (other, pipe) = match number % 2 {
            1 => (number + 1, self.pipes[0]),
            _ => (number - 1, self.pipes[1]),
        };
        self.simulation.network().route(socket_of(number), socket_of(other), pipe);
        self.simulation.bind_at(number, config, &self.identity)
    }
}

/// Runs in simulated time.
pub(crate) fn simulate<T>(run: impl AsyncFnOnce() -> Result<T>) -> Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().start_paused(true).build()?;
    let result = runtime.block_on(run());
    runtime.shutdown_background();
    result
}

/// A sending node, its peer, and what is counted at the peer.
struct Pair {
    _nodes: [ClusterTransport; 2],
    peer: Peer,
    sink: Arc<Sink>,
    delays: mpsc::UnboundedReceiver<Delay>,
}

impl Pair {
    async fn new(
        world: &Bottleneck,
        numbers: [u8; 2],
        congestion: Congestion,
        lanes: u8,
    ) -> Result<Self> {
        let [a, b] =
            [world.node(numbers[0], congestion, lanes), world.node(numbers[1], congestion, lanes)];
        let (heard, delays) = mpsc::unbounded_channel();
        let sink =
            Arc::new(Sink { bytes: AtomicU64::new(0), epoch: world.epoch, delays: heard.clone() });
        let (inbox, gossip) = gossip_inbox::<Probe>(1024);
        b.start(inbox, Arc::clone(&sink) as Arc<dyn RemoteMessageSink>)?;
        tokio::spawn(probe::receive(gossip, world.epoch, heard.clone()));
        let nothing =
            Arc::new(Sink { bytes: AtomicU64::new(0), epoch: world.epoch, delays: heard });
        a.start(gossip_inbox::<Probe>(1).0, nothing as Arc<dyn RemoteMessageSink>)?;
        let peer = a.peer(b.address())?;
        timeout(Duration::from_secs(30), peer.connect()).await??;
        Ok(Self { _nodes: [a, b], peer, sink, delays })
    }

    fn received(&self) -> u64 {
        self.sink.bytes.load(Ordering::Relaxed)
    }
}

/// Tells as many as the lanes take.
pub(super) async fn saturate(peer: Peer) {
    let paths: Vec<_> = (0..16).map(|n| format!("/user/target-{n}")).collect();
    let payload = vec![0x5a; TELL];
    for target_path in paths.iter().cycle() {
        let tell =
            RemoteTellRef { target_path, manifest: "load", payload: &payload, sender_path: None };
        if peer.tell_when_ready(tell).await.is_err() {
            return;
        }
    }
}

/// The same on one lane, with the probes in line: a tell each, behind whatever waits.
async fn saturate_with_probes(peer: Peer, epoch: Instant) {
    let payload = vec![0x5a; TELL];
    let mut due = Instant::now();
    loop {
        let probe = Instant::now() >= due;
        let sent = (due - epoch).as_nanos() as u64;
        let tell = RemoteTellRef {
            target_path: "/user/target-0",
            manifest: if probe { "probe" } else { "load" },
            payload: if probe { &sent.to_le_bytes() } else { &payload },
            sender_path: None,
        };
        if peer.tell_when_ready(tell).await.is_err() {
            return;
        }
        if probe {
            due += GOSSIP;
        }
    }
}

/// Gossip beside (or behind) tells that saturate the link, for the link's time.
pub(crate) fn one(ca: &DevCa, link: &Link, variant: Variant, time: Duration) -> Result<Outcome> {
    simulate(async || {
        let world = Bottleneck::new(link, ca)?;
        let (epoch, network, there) = (world.epoch, world.simulation.network(), world.pipes[0]);
        let one_stream = variant == Variant::OneStream;
        let lanes = if one_stream { 1 } else { 4 };
        let mut pair = Pair::new(&world, [1, 2], variant.congestion(), lanes).await?;
        let mut tasks = tokio::task::JoinSet::new();
        match variant {
            Variant::OneStream => drop(tasks.spawn(saturate_with_probes(pair.peer.clone(), epoch))),
            Variant::GossipAlone => {}
            _ => drop(tasks.spawn(saturate(pair.peer.clone()))),
        }
        if !one_stream {
            let peer = pair.peer.clone();
            let send = move |probe: &Probe| drop(peer.send_gossip(probe));
            tasks.spawn(probe::gossip(send, GOSSIP, epoch));
        }
        let before = pair.received();
        let mut capacity = 0.0;
        for (part, factor) in link.phases(time) {
            network.change(there, |pipe| pipe.rate = link.pipe.rate.map(|rate| rate * factor));
            let since = epoch.elapsed();
            sleep(part).await;
            capacity += link.capacity(since, epoch.elapsed()) * factor;
        }
        let share = (pair.received() - before) as f64 / capacity;
        let mut delays = Vec::new();
        while let Ok(delay) = pair.delays.try_recv() {
            delays.push(delay);
        }
        if delays.is_empty() {
            bail!("no gossip arrived over {}", link.name);
        }
        Ok(Outcome { delays, share })
    })
}

/// Flows through one link, the last of which starts three seconds after the first. Returns what each one sees in the last two
/// thirds of the time after that.
pub(crate) fn shared(
    ca: &DevCa,
    link: &Link,
    flows: &[Congestion],
    time: Duration,
) -> Result<Vec<Outcome>> {
    simulate(async || {
        let world = Bottleneck::new(link, ca)?;
        let (mut pairs, mut tasks) = (Vec::new(), tokio::task::JoinSet::new());
        for (from, &congestion) in (1..).step_by(2).zip(flows) {
            if !pairs.is_empty() {
                sleep(Duration::from_secs(3) / (flows.len() as u32 - 1)).await;
            }
            // A later flow connects only now, so it has never seen the empty link.
            let pair = Pair::new(&world, [from, from + 1], congestion, 4).await?;
            tasks.spawn(saturate(pair.peer.clone()));
            pairs.push(pair);
        }
        sleep(time / 3).await;
        let peer = pairs[0].peer.clone();
        tasks.spawn(probe::gossip(move |probe| drop(peer.send_gossip(probe)), GOSSIP, world.epoch));
        let before: Vec<_> = pairs.iter().map(Pair::received).collect();
        sleep(time * 2 / 3).await;
        let capacity = link.capacity(time / 3, time);
        let outcome = |(pair, before): (&mut Pair, u64)| Outcome {
            share: (pair.received() - before) as f64 / capacity,
            delays: std::iter::from_fn(|| pair.delays.try_recv().ok()).collect(),
        };
        Ok(pairs.iter_mut().zip(before).map(outcome).collect())
    })
}

/// What happens to a flow whose two processes stall.
#[derive(Clone, Copy)]
pub(crate) enum Busy {
    /// A BBR flow shares the link, and starts two seconds earlier or later.
    BesideBbr { bbr_first: bool },
    /// After two seconds the link's rate drops to so many bytes per second.
    Shaped(f64),
}

/// Returns what the flow sees within `measured`, and the part of the link that BBR has used then.
pub(crate) fn busy(
    ca: &DevCa,
    link: &Link,
    stalls: Stalls,
    case: Busy,
    measured: Range<Duration>,
) -> Result<(Outcome, f64)> {
    simulate(async || {
        let (world, of_bbr) = (Bottleneck::new(link, ca)?, Arc::new(AtomicU64::new(0)));
        let (network, there) = (world.simulation.network(), world.pipes[0]);
        let mut bbr = Some(network.clone().bbr_flow(there, Arc::clone(&of_bbr)));
        let (mut tasks, head_start) = (tokio::task::JoinSet::new(), Duration::from_secs(2));
        if let Busy::BesideBbr { bbr_first: true } = case {
            tasks.extend(bbr.take());
            sleep(head_start).await;
        }
        let mut pair = Pair::new(&world, [1, 2], Congestion::LowDelay, 4).await?;
        network.stall(socket_of(1), stalls);
        network.stall(socket_of(2), Stalls { seed: !stalls.seed, ..stalls });
        let peer = pair.peer.clone();
        tasks.spawn(saturate(peer.clone()));
        tasks.spawn(probe::gossip(move |probe| drop(peer.send_gossip(probe)), GOSSIP, world.epoch));
        sleep(head_start).await;
        match case {
            Busy::BesideBbr { .. } => tasks.extend(bbr),
            Busy::Shaped(rate) => network.change(there, |pipe| pipe.rate = Some(rate)),
        }
        sleep(measured.start).await;
        while pair.delays.try_recv().is_ok() {}
        let before = [pair.received(), of_bbr.load(Ordering::Relaxed)];
        sleep(measured.end - measured.start).await;
        let capacity = link.capacity(measured.start, measured.end);
        let share = (pair.received() - before[0]) as f64 / capacity;
        let delays = std::iter::from_fn(|| pair.delays.try_recv().ok()).collect();
        Ok((
            Outcome { delays, share },
            (of_bbr.load(Ordering::Relaxed) - before[1]) as f64 / capacity,
        ))
    })
}
