//! Many connections that flood one simulated link with tells, and gossip across it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    AssociationError, ClusterTransport, Config, Congestion, Event, GossipTopic, RemoteTell,
};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::{Random, percentile};

const TELL_BYTES: usize = 16 * 1024;

/// Delay, loss and throughput count from this time after the floods begin. Alarms count from the start.
const WARM_UP: Duration = Duration::from_secs(5);

/// How long the last gossip may take. Gossip that has not arrived by then counts with its age.
const GRACE: Duration = Duration::from_secs(2);

/// Each sender has a connection to each receiver.
#[derive(Debug, Clone, Copy)]
pub struct Crowd {
    pub senders: usize,
    pub receivers: usize,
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
    /// The part of the packets that the buffer has dropped.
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
    /// Needs a paused clock.
    pub async fn run(self, congestion: Congestion, seed: u64) -> Outcome {
        const GOSSIP: GossipTopic<usize> = GossipTopic::new("gossip");
        let (simulation, mut random) = (Simulation::new(seed, Link::new()), Random::new(seed));
        let (network, rate) = (simulation.network(), self.megabits_per_second * 125_000.0);
        let pipe = Pipe {
            rate: Some(rate),
            delay: self.rtt / 2,
            queue: self.buffer_bytes,
            ..Pipe::default()
        };
        let pipes = [(); 2].map(|()| network.pipe(pipe.clone()));
        let (times, alarms, mut tasks) =
            (GossipTimes::default(), Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        let delivered = Arc::new(AtomicU64::new(0));
        let start = |n| -> ClusterTransport {
            let config = Config::builder("crowd").congestion(congestion).build().unwrap();
            let node = simulation.start(config, &format!("node-{n}")).unwrap();
            let (times, alarms, delivered, mut events) =
                (times.clone(), alarms.clone(), delivered.clone(), node.events());
            GOSSIP
                .serve(&node, move |_, n| times.lock().unwrap()[n].1 = Some(Instant::now()))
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
            node
        };
        let nodes: Vec<_> = (0..self.senders + self.receivers).map(start).collect();
        let (senders, receivers) = nodes.split_at(self.senders);
        let mut peers = Vec::new();
        for (from, to) in senders.iter().flat_map(|from| receivers.iter().map(move |to| (from, to)))
        {
            simulation.route(from, to, pipes);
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
            (Instant::now(), network.counts(pipes[0]), delivered.load(Ordering::Relaxed), tells)
        };
        sleep(WARM_UP).await;
        let (begin, packets_before, bytes_before, tells_before) = snapshot();
        sleep(self.measured_for).await;
        let (end, packets, bytes, tells) = snapshot();
        sleep(GRACE).await;

        let times = times.lock().unwrap();
        let measured = times.iter().filter(|(sent, _)| (begin..end).contains(sent));
        let delays = measured.map(|(sent, arrived)| arrived.unwrap_or_else(Instant::now) - *sent);
        let tells = tells.iter().zip(&tells_before).map(|(after, before)| (after - before) as f64);
        Outcome {
            p50: percentile(delays.clone(), 50.0),
            p99: percentile(delays, 99.0),
            loss: (packets.overflowed - packets_before.overflowed) as f64
                / (packets.packets - packets_before.packets) as f64,
            utilization: (bytes - bytes_before) as f64 / (rate * self.measured_for.as_secs_f64()),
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
