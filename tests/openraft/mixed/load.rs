//! The aggressors: floods, stalled consumers and dead peers.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use cluster_quic::Peer;
use kit::Random;
use kit::trickle::trickle;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, sleep_until};

use super::cluster::{Arrivals, MixedCluster, STALL, exchange, target, tell};

/// The smallest and the largest size of a message, in bytes.
pub(super) type Sizes = [u64; 2];

pub(super) const TINY: Sizes = [1, 30];
pub(super) const LARGE: Sizes = [30_000, 60_000];

/// Traffic whose bulk flows from one node to another. Tells leave lane 0 to the probes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Load {
    /// Gossip at this multiple of the link's rate.
    Gossip(f64),
    /// Tells in so many lanes, each offered half of the link's rate.
    Tells(u8),
    /// Tells in so many lanes, as fast as the budgets accept them.
    Backlog(u8),
    /// So many callers with requests of these sizes.
    Requests(usize, Sizes),
    /// So many callers on the receiving node, which fetch responses of these sizes.
    Responses(usize, Sizes),
    /// So many byte streams at full speed.
    Streams(usize),
    /// One byte stream at full speed, whose bytes are counted.
    MeasuredStream,
    /// A trickle of gossip to an inbox that nobody reads.
    StalledGossip,
    /// A trickle of tells to a handler that never finishes.
    StalledLane,
    /// A trickle of so many calls to a handler that never finishes.
    StalledCalls(usize),
    /// A trickle of writes to a byte stream that nobody reads.
    StalledStream,
    /// The leader's gossip to peers that never existed, and to peers that crashed while connected.
    DeadPeers { dialled: u16, crashed: u16 },
}

impl Load {
    /// Starts the load from the leader to node 2. It runs as long as the cluster.
    pub(super) async fn start(self, cluster: &MixedCluster, random: &mut Random) {
        self.start_between(cluster, (1, 2), random).await;
    }

    pub(super) async fn start_between(
        self,
        cluster: &MixedCluster,
        (from, to): (usize, usize),
        random: &mut Random,
    ) {
        let mut sender = || Sender {
            peer: cluster.peer(from, to),
            random: Random::new(random.next()),
            arrivals: Arc::clone(&cluster.arrivals),
            due: Instant::now(),
        };
        match self {
            Self::Gossip(share) => cluster.spawn(sender().gossip(share * cluster.rate)),
            Self::Tells(lanes) => {
                (1..=lanes)
                    .for_each(|lane| cluster.spawn(sender().tells(lane, Some(cluster.rate / 2.0))));
            }
            Self::Backlog(lanes) => {
                (1..=lanes).for_each(|lane| cluster.spawn(sender().tells(lane, None)))
            }
            Self::Requests(callers, sizes) => {
                (0..callers).for_each(|_| cluster.spawn(sender().calls(sizes, TINY)));
            }
            Self::Responses(callers, sizes) => {
                for _ in 0..callers {
                    cluster.spawn(
                        Sender { peer: cluster.peer(to, from), ..sender() }.calls(TINY, sizes),
                    );
                }
            }
            Self::Streams(streams) => {
                (0..streams).for_each(|_| cluster.spawn(sender().stream("sink")))
            }
            Self::MeasuredStream => cluster.spawn(sender().stream("sink/measured")),
            Self::StalledGossip => cluster.spawn(sender().stalled_gossip()),
            Self::StalledLane => cluster.spawn(sender().stalled_lane()),
            Self::StalledCalls(calls) => cluster.spawn(sender().stalled_calls(calls)),
            Self::StalledStream => cluster.spawn(sender().stalled_stream()),
            Self::DeadPeers { dialled, crashed } => {
                let mut peers: Vec<_> = (0..dialled).map(|n| cluster.peer_at(2000 + n)).collect();
                for _ in 0..crashed {
                    peers.push(cluster.crashed_peer().await);
                }
                for peer in peers {
                    cluster.spawn(Sender { peer, ..sender() }.rare_gossip());
                }
            }
        }
    }
}

/// One task of a load.
struct Sender {
    peer: Peer,
    random: Random,
    arrivals: Arc<Arrivals>,
    /// When the next paced message is due.
    due: Instant,
}

impl Sender {
    fn size(&mut self, [low, high]: Sizes) -> usize {
        self.random.between(low, high) as usize
    }

    async fn pace(&mut self, bytes: usize, rate: f64) {
        self.due += Duration::from_secs_f64(bytes as f64 / rate);
        sleep_until(self.due).await;
    }

    async fn gossip(mut self, rate: f64) {
        loop {
            let size = self.size([100, 8_000]);
            self.peer.send_gossip(&"x".repeat(size)).unwrap();
            self.pace(size, rate).await;
        }
    }

    async fn rare_gossip(mut self) {
        loop {
            sleep(self.random.millis(1, 2_000)).await;
            let size = self.size([20, 250]);
            self.peer.send_gossip(&"x".repeat(size)).unwrap();
        }
    }

    async fn tells(mut self, lane: u8, rate: Option<f64>) {
        let target = target(&self.peer, lane);
        loop {
            let payload = vec![0; self.size([10, 32_000])];
            self.peer.tell_when_ready(tell(&target, "", &payload)).await.unwrap();
            if let Some(rate) = rate {
                self.pace(payload.len(), rate).await;
            }
        }
    }

    async fn calls(mut self, requests: Sizes, responses: Sizes) {
        loop {
            sleep(self.random.millis(0, 2)).await;
            let (request, response) = (self.size(requests), self.size(responses));
            assert!(exchange(&self.peer, request, response).await, "a call of the load failed");
            self.arrivals.call_bytes.fetch_add(request.max(response), Relaxed);
        }
    }

    async fn stream(mut self, name: &str) {
        let mut stream = self.peer.open_stream(name).await.unwrap();
        loop {
            stream.write_all(&vec![0; self.size([1_000, 64_000])]).await.unwrap();
        }
    }

    async fn stalled_gossip(mut self) {
        self.arrivals.gossip_stalls.store(true, Relaxed);
        loop {
            self.peer.send_gossip(&trickle(&mut self.random).await).unwrap();
        }
    }

    async fn stalled_lane(mut self) {
        let target = target(&self.peer, 1);
        loop {
            let text = trickle(&mut self.random).await;
            self.peer.tell(tell(&target, STALL, text.as_bytes())).unwrap();
        }
    }

    async fn stalled_calls(mut self, calls: usize) {
        for _ in 0..calls {
            tokio::spawn(self.peer.call::<()>(STALL, &trickle(&mut self.random).await));
        }
        std::future::pending().await
    }

    async fn stalled_stream(mut self) {
        let mut stream = self.peer.open_stream(STALL).await.unwrap();
        loop {
            stream.write_all(trickle(&mut self.random).await.as_bytes()).await.unwrap();
        }
    }
}
