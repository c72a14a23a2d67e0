//! Many connections that flood one link with tells, and gossip across it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::options::Congestion;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Event, GossipTopic, RemoteTell};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::{Random, percentile};

const TELL_BYTES: usize = 16 * 1024;

/// Delay, loss and throughput count from this time after the floods begin. Alarms count from the start.
const WARM_UP: Duration = Duration::from_secs(5);

/// How long the last gossip may take. Gossip that has not arrived by then counts with its age.
const GRACE: Duration = Duration::from_secs(2);

/// Who floods whom across the link.
#[derive(Debug, Clone, Copy)]
pub enum Topology {
    /// Each of so many nodes floods each of so many others.
    Zones(usize, usize),
    /// Two zones of this size flood each other.
    BothWays(usize),
    /// No node has more than one connection.
    Pairs(usize),
}

impl Topology {
    /// The numbers of each flow's sender and receiver. The first zone has the lower numbers.
    pub fn flows(self) -> Vec<(usize, usize)> {
        match self {
            Self::Zones(senders, receivers) => {
                (0..senders * receivers).map(|n| (n / receivers, senders + n % receivers)).collect()
            }
            Self::BothWays(size) => Self::Zones(size, size)
                .flows()
                .into_iter()
                .flat_map(|(a, b)| [(a, b), (b, a)])
                .collect(),
            Self::Pairs(count) => (0..count).map(|n| (n, count + n)).collect(),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Crowd {
    pub topology: Topology,
    pub megabits_per_second: f64,
    pub buffer_bytes: u64,
    pub rtt: Duration,
    pub measured_for: Duration,
}

#[derive(Debug)]
pub struct Outcome {
    /// Gossip's one-way delay.
    pub p50: Duration,
    pub p99: Duration,
    /// The part of the packets that the senders have found lost.
    pub loss: f64,
    /// The part of the link's rate that has arrived as payload.
    pub utilization: f64,
    /// The slowest connection's part of an equal share.
    pub least_share: f64,
    pub alarms: Vec<AssociationError>,
    pub lost_connections: u64,
}

/// When each gossip message was sent, and when it arrived.
type GossipTimes = Arc<Mutex<Vec<(Instant, Option<Instant>)>>>;

impl Crowd {
    /// Runs in a simulation, which needs a paused clock.
    pub async fn simulate(self, congestion: Congestion, seed: u64) -> Outcome {
        let simulation = Simulation::new(seed, Link::new());
        let pipe = Pipe {
            rate: Some(self.bytes_per_second()),
            delay: self.rtt / 2,
            queue: self.buffer_bytes,
            ..Pipe::default()
        };
        let pipes = [(); 2].map(|()| simulation.network().pipe(pipe.clone()));
        let start = |n| {
            let config = Config::builder("crowd").congestion(congestion).build().unwrap();
            simulation.start(config, &format!("node-{n}")).unwrap()
        };
        let flows = self.topology.flows();
        let nodes: Vec<_> =
            (0..=flows.iter().map(|&(_, to)| to).max().unwrap()).map(start).collect();
        for (from, to) in flows.into_iter().filter(|(from, to)| from < to) {
            simulation.route(&nodes[from], &nodes[to], pipes);
        }
        self.flood(&nodes, seed).await
    }

    fn bytes_per_second(self) -> f64 {
        self.megabits_per_second * 125_000.0
    }

    /// Runs on `nodes` that have the link between them.
    pub async fn flood(self, nodes: &[ClusterTransport], seed: u64) -> Outcome {
        const GOSSIP: GossipTopic<usize> = GossipTopic::new("gossip");
        let (mut random, mut tasks) = (Random::new(seed), JoinSet::new());
        let (times, alarms) = (GossipTimes::default(), Arc::new(Mutex::new(Vec::new())));
        let delivered = Arc::new(AtomicU64::new(0));
        for node in nodes {
            let (times, alarms, delivered, mut events) =
                (times.clone(), alarms.clone(), delivered.clone(), node.events());
            GOSSIP
                .serve(node, move |_, n| times.lock().unwrap()[n].1 = Some(Instant::now()))
                .unwrap();
            node.on_tell(move |_| {
                delivered.fetch_add(TELL_BYTES as u64, Ordering::Relaxed);
                async {}
            })
            .unwrap();
            tasks.spawn(async move {
                while let Some(event) = events.recv().await {
                    if let Event::PeerUnreachable { reason, .. } = event {
                        alarms.lock().unwrap().push(reason);
                    }
                }
            });
        }
        let mut peers = Vec::new();
        for (from, to) in self.topology.flows() {
            let (from, to) = (&nodes[from], &nodes[to]);
            let (node, peer, times) =
                (from.downgrade(), from.peer(to.address()).unwrap(), times.clone());
            peer.connect().await.unwrap();
            peers.push(peer.clone());
            let mut random = Random::new(random.next());
            tasks.spawn(async move {
                loop {
                    sleep(random.millis(200, 300)).await;
                    let mut times = times.lock().unwrap();
                    GOSSIP.send(&node, &peer, &times.len()).unwrap();
                    times.push((Instant::now(), None));
                }
            });
        }
        sleep(Duration::from_secs(1)).await;
        for peer in peers.clone() {
            let tell = RemoteTell::new("/flood", "", vec![0; TELL_BYTES]);
            tasks.spawn(async move { while peer.tell_when_ready(&tell).await.is_ok() {} });
        }

        let snapshot = || {
            let tells =
                Vec::from_iter(peers.iter().map(|peer| peer.stats().tells().acknowledged_frames));
            let stats = peers.iter().map(|peer| peer.stats());
            let packets = stats.fold((0.0, 0.0), |(sent, lost), stats| {
                (sent + stats.sent_packets as f64, lost + stats.lost_packets as f64)
            });
            (Instant::now(), packets, delivered.load(Ordering::Relaxed), tells)
        };
        sleep(WARM_UP).await;
        let (begin, packets_before, bytes_before, tells_before) = snapshot();
        sleep(self.measured_for).await;
        let (end, packets, bytes, tells) = snapshot();
        sleep(GRACE).await;
        tasks.shutdown().await;

        let times = times.lock().unwrap();
        let measured = times.iter().filter(|(sent, _)| (begin..end).contains(sent));
        let delays = measured.map(|(sent, arrived)| arrived.unwrap_or_else(Instant::now) - *sent);
        let tells = tells.iter().zip(&tells_before).map(|(after, before)| (after - before) as f64);
        let ways = if matches!(self.topology, Topology::BothWays(_)) { 2.0 } else { 1.0 };
        let capacity = ways * self.bytes_per_second() * (end - begin).as_secs_f64();
        Outcome {
            p50: percentile(delays.clone(), 50.0),
            p99: percentile(delays, 99.0),
            loss: (packets.1 - packets_before.1) / (packets.0 - packets_before.0),
            utilization: (bytes - bytes_before) as f64 / capacity,
            least_share: tells.clone().fold(f64::MAX, f64::min) * peers.len() as f64
                / tells.sum::<f64>(),
            alarms: alarms.lock().unwrap().clone(),
            lost_connections: peers
                .iter()
                .map(|peer| peer.stats().associations - u64::from(peer.is_connected()))
                .sum(),
        }
    }
}
