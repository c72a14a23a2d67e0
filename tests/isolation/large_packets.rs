//! Large packets are used on a fast and clean path, and only there.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::observability::LargePackets;
use cluster_quic::{ConfigBuilder, LinkStats, Peer};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::network::{Pipe, PipeId};
use crate::world::{Node, Nowhere, Probe, World, keep_full, targets};

const MS: Duration = Duration::from_millis(1);

/// 1 Gbit/s.
fn lan() -> Pipe {
    Pipe { rate: Some(125e6), queue: 1_000_000, ..Pipe::default() }
}

/// One node floods the other.
struct Flood {
    world: World,
    nodes: [Node; 2],
    peer: Peer,
    pipe: PipeId,
    _load: JoinSet<()>,
}

impl Flood {
    async fn new(pipe: &Pipe, adapt: [fn(ConfigBuilder) -> ConfigBuilder; 2]) -> Self {
        let world = World::new();
        let nodes = adapt.map(|adapt| world.node(adapt, Arc::new(Nowhere)));
        let [pipe, _] = world.join(&nodes[0], &nodes[1], pipe);
        let peer = nodes[0].connect(&nodes[1]).await;
        sleep(1000 * MS).await;
        let _load = keep_full(&peer, &targets(&peer)[..1], 60_000);
        Self { world, nodes, peer, pipe, _load }
    }

    async fn large() -> Self {
        let mut flood = Self::new(&lan(), [|config| config; 2]).await;
        // The startup overflows the queue.
        sleep(150 * MS).await;
        let lost = flood.link().lost_packets;
        let (took, gossip) = flood.until(LargePackets::InUse).await;
        assert!(took < 250 * MS && gossip < 15 * MS, "after {took:?}, gossip {gossip:?}");
        sleep(60 * MS).await;
        assert_eq!(flood.link().lost_packets, lost, "what the node discards is not lost");
        flood
    }

    fn link(&self) -> LinkStats {
        self.peer.stats().link.unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut Pipe)) {
        self.world.simulated.network.change(self.pipe, change);
    }

    /// Returns how long that took, and the longest that gossip took meanwhile.
    async fn until(&mut self, wanted: LargePackets) -> (Duration, Duration) {
        let (begin, mut longest) = (Instant::now(), Duration::ZERO);
        while self.link().large_packets != wanted {
            assert!(begin.elapsed() < 5000 * MS, "{:?}", self.link());
            let sent = Instant::now();
            self.peer.send_gossip(&Probe::new(0, 200)).unwrap();
            self.nodes[1].gossip("beside a flood").await;
            longest = longest.max(sent.elapsed());
        }
        println!("{wanted:?} after {:?}, gossip {longest:?}: {:?}", begin.elapsed(), self.link());
        (begin.elapsed(), longest)
    }

    /// Bytes per second, and per packet.
    async fn carries(&self, time: Duration) -> (f64, u64) {
        let count = || (self.peer.stats().tells().acknowledged_bytes, self.link().sent_packets);
        let before = count();
        sleep(time).await;
        let bytes = count().0 - before.0;
        (bytes as f64 / time.as_secs_f64(), bytes / (count().1 - before.1))
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_path_gets_large_packets() {
    let flood = Flood::large().await;
    let (rate, packet) = flood.carries(100 * MS).await;
    assert!(rate > 80e6 && packet > 12_000, "{rate} B/s, {packet} B in a packet");
    assert_eq!(flood.link().mtu, 1471);
}

#[tokio::test(start_paused = true)]
async fn loss_ends_them_until_it_has_ended() {
    let mut flood = Flood::large().await;
    flood.change(|pipe| pipe.loss = 0.01);
    let (took, gossip) = flood.until(LargePackets::Available).await;
    assert!(took < 300 * MS && gossip < 50 * MS, "after {took:?}, gossip {gossip:?}");
    sleep(200 * MS).await;
    let (rate, packet) = flood.carries(100 * MS).await;
    assert!(rate > 60e6 && packet > 1300, "{rate} B/s, {packet} B in a packet");
    flood.change(|pipe| pipe.loss = 0.0);
    assert!(flood.until(LargePackets::InUse).await.0 < 1500 * MS);
}

#[tokio::test(start_paused = true)]
async fn a_slower_path_ends_them_within_a_second() {
    for rate in [12.5e6, 1.25e6] {
        let mut flood = Flood::large().await;
        flood.change(|pipe| (pipe.rate, pipe.queue) = (Some(rate), 300_000));
        let (took, gossip) = flood.until(LargePackets::Available).await;
        assert!(took < 1000 * MS && gossip < 500 * MS, "{rate}: after {took:?}, gossip {gossip:?}");
        sleep(1000 * MS).await;
        let (carried, _) = flood.carries(1000 * MS).await;
        assert!(carried > 0.8 * rate, "{carried} of {rate} B/s");
        assert_eq!((flood.link().mtu, flood.peer.stats().associations), (1471, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lower_path_mtu_is_found() {
    let mut flood = Flood::large().await;
    flood.change(|pipe| pipe.mtu = 1300);
    flood.until(LargePackets::Available).await;
    flood.until(LargePackets::InUse).await;
    assert!((1280..=1300).contains(&flood.link().mtu));
}

#[tokio::test(start_paused = true)]
async fn other_paths_keep_plain_packets() {
    for pipe in [
        Pipe { loss: 0.01, ..lan() },
        Pipe { rate: Some(25e6), ..lan() },
        Pipe { delay: 4 * MS, ..lan() },
    ] {
        let flood = Flood::new(&pipe, [|config| config; 2]).await;
        for _ in 0..10 {
            sleep(50 * MS).await;
            assert_eq!(flood.link().large_packets, LargePackets::Available, "{pipe:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn either_node_can_turn_them_off() {
    let off: [fn(ConfigBuilder) -> _; 3] = [
        |config| config.large_packets(false),
        |config| config.key_log(cluster_quic::KeyLog::new(|_| {})),
        |config| config.total_memory(1 << 30),
    ];
    for adapt in off.into_iter().flat_map(|off| [[off, |config| config], [|config| config, off]]) {
        let flood = Flood::new(&lan(), adapt).await;
        sleep(20 * MS).await;
        assert_eq!(flood.link().large_packets, LargePackets::Off);
    }
}
