//! Large packets are used on a fast and clean path, and only there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::bench_support::large_packets_from;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::{LargePackets, LinkStats};
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{ConfigBuilder, Peer};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{Nowhere, Probe, ProbedCluster, ProbedNode, keep_full, targets};

const MS: Duration = Duration::from_millis(1);

/// 100 Mbit/s. Here that is fast, because simulating more takes long.
fn lan() -> Pipe {
    Pipe { rate: Some(12.5e6), ..Pipe::default() }
}

const FAST: f64 = 6e6;

/// One node floods the other.
struct Flood {
    world: ProbedCluster,
    nodes: [ProbedNode; 2],
    peer: Peer,
    pipes: [PipeId; 2],
    _load: JoinSet<()>,
}

impl Flood {
    async fn new(pipe: &Pipe, adapt: [fn(ConfigBuilder) -> ConfigBuilder; 2]) -> Self {
        let world = ProbedCluster::new();
        world.simulation.network().enable_offload();
        let node = |adapt: fn(_) -> _| {
            world.node(|config| adapt(large_packets_from(config, FAST)), Arc::new(Nowhere))
        };
        let nodes = adapt.map(node);
        let pipes = world.join(&nodes[0], &nodes[1], pipe);
        let peer = nodes[0].connect(&nodes[1]).await;
        sleep(1000 * MS).await;
        let _load = keep_full(&peer, &targets(&peer)[..1], 60_000);
        Self { world, nodes, peer, pipes, _load }
    }

    async fn large() -> Self {
        let mut flood = Self::new(&lan(), [|config| config; 2]).await;
        // The controller's startup has a queue of its own.
        sleep(60 * MS).await;
        assert_eq!(flood.link().large_packets, LargePackets::Available);
        let (took, gossip) = flood.until(LargePackets::InUse).await;
        assert!(took < 170 * MS && gossip < 20 * MS, "after {took:?}, gossip {gossip:?}");
        sleep(150 * MS).await;
        assert_eq!(flood.link().lost_packets, 0, "what the node discards is not lost");
        flood
    }

    fn link(&self) -> LinkStats {
        self.peer.stats().link.unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut Pipe)) {
        self.world.simulation.network().change(self.pipes[0], change);
    }

    fn partition(&self, cut: bool) {
        self.pipes
            .iter()
            .for_each(|pipe| self.world.simulation.network().change(*pipe, |pipe| pipe.cut = cut));
    }

    fn address(&self, n: usize) -> SocketAddr {
        ([127, 0, 0, 1], self.nodes[n].address().port()).into()
    }

    async fn assert_goes_on(&self, case: &str) {
        let (rate, _) = self.carries(1500 * MS).await;
        assert!(rate > 0.0 && self.peer.stats().associations == 1, "{case}: {:?}", self.link());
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

    /// Waits until a rise has made quinn restart its MTU search, and returns how long that took.
    async fn until_black_hole(&self) -> Duration {
        let begin = Instant::now();
        while self.link().mtu != 1200 {
            assert!(begin.elapsed() < 300 * MS, "no rise");
            sleep(MS).await;
        }
        begin.elapsed()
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
    let (rate, packet) = flood.carries(500 * MS).await;
    assert!(rate > 10e6 && packet > 12_000, "{rate} B/s, {packet} B in a packet");
    assert_eq!(flood.link().mtu, 1471);
}

#[tokio::test(start_paused = true)]
async fn loss_ends_them_until_it_has_ended() {
    let mut flood = Flood::large().await;
    flood.change(|pipe| pipe.loss = 0.01);
    let (took, gossip) = flood.until(LargePackets::Available).await;
    assert!(took < 300 * MS && gossip < 50 * MS, "after {took:?}, gossip {gossip:?}");
    sleep(200 * MS).await;
    let (rate, packet) = flood.carries(500 * MS).await;
    assert!(rate > 8e6 && packet > 1300, "{rate} B/s, {packet} B in a packet");
    flood.change(|pipe| pipe.loss = 0.0);
    assert!(flood.until(LargePackets::InUse).await.0 < 1500 * MS);
}

#[tokio::test(start_paused = true)]
async fn a_slower_path_ends_them_within_a_second() {
    for rate in [2.5e6, 1.25e6] {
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

/// The queue may be too full for the fillers, depending on the moment.
#[tokio::test(start_paused = true)]
async fn a_fall_is_quick_whenever_the_path_slows_down() {
    for (phase, queue) in (0..10).flat_map(|n| [60_000, 300_000].map(|queue| (n * 6 * MS, queue))) {
        let mut flood = Flood::large().await;
        sleep(phase).await;
        flood.change(|pipe| (pipe.rate, pipe.queue) = (Some(1.25e6), queue));
        let (took, gossip) = flood.until(LargePackets::Available).await;
        assert!(took < 600 * MS && gossip < 400 * MS, "{phase:?}, {queue}: {took:?}, {gossip:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_connection_outlasts_a_fall_behind_a_long_queue() {
    for (rate, queue) in [(125e3, 300_000), (625e3, 1_000_000)] {
        let flood = Flood::large().await;
        flood.change(|pipe| (pipe.rate, pipe.queue) = (Some(rate), queue));
        sleep(6000 * MS).await;
        flood.assert_goes_on(&format!("{rate} B/s")).await;
        assert_eq!(flood.link().large_packets, LargePackets::Available, "{rate} B/s");
    }
}

#[tokio::test(start_paused = true)]
async fn the_connection_outlasts_a_silence_in_a_change() {
    let mut flood = Flood::new(&lan(), [|config| config; 2]).await;
    let (rise, _) = flood.until(LargePackets::InUse).await;
    for (early, is_partition) in [(6 * MS, false), (12 * MS, true), (18 * MS, false)] {
        let flood = Flood::new(&lan(), [|config| config; 2]).await;
        sleep(rise - early).await;
        if is_partition {
            flood.partition(true);
            sleep(3200 * MS).await;
            flood.partition(false);
        } else {
            flood.world.simulation.network().drop_flow((flood.address(0), flood.address(1)), true);
        }
        // Slower, because only the connection's fate matters from here on.
        flood.change(|pipe| pipe.rate = Some(1e6));
        flood.assert_goes_on(&format!("{early:?} early, partition: {is_partition}")).await;
        flood.assert_goes_on(&format!("{early:?} early, partition: {is_partition}, later")).await;
    }
}

/// The acceptor's quinn begins a path for the other address, cannot validate it, and returns to the one with large packets.
#[tokio::test(start_paused = true)]
async fn they_go_on_after_a_failed_migration() {
    let Flood { world, nodes: [dialler, acceptor], pipes: [there, back], .. } =
        Flood::new(&lan(), [|config| config; 2]).await;
    let peer = acceptor.peer(&dialler);
    let _load = keep_full(&peer, &targets(&peer)[..1], 60_000);
    let mut flood = Flood { world, nodes: [acceptor, dialler], peer, pipes: [back, there], _load };
    flood.until(LargePackets::InUse).await;
    sleep(150 * MS).await;
    let (network, other) = (flood.world.simulation.network(), ([127, 0, 0, 2], 20_000).into());
    network.rebind(flood.address(1), other, false);
    network.drop_flow((flood.address(0), other), true);
    sleep(5 * MS).await;
    flood.partition(true);
    network.restore(flood.address(1));
    sleep(800 * MS).await;
    flood.partition(false);
    flood.assert_goes_on("on the old path").await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_peer_resets_the_connection() {
    let flood = Flood::large().await;
    flood.world.simulation.network().unplug(flood.address(1));
    sleep(300 * MS).await;
    let _new = flood.world.restart(2);
    // The next association clears the error.
    let begin = Instant::now();
    while flood.peer.stats().last_error.is_none() && begin.elapsed() < 200 * MS {
        sleep(MS).await;
    }
    assert_eq!(flood.peer.stats().last_error, Some(AssociationError::Reset));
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
        Pipe { rate: Some(5e6), ..lan() },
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
async fn a_total_leaves_them_on() {
    let smallest: fn(ConfigBuilder) -> _ = |config| config.total_memory(256 << 20);
    let flood = Flood::new(&lan(), [smallest; 2]).await;
    sleep(300 * MS).await;
    assert_eq!(flood.link().large_packets, LargePackets::InUse);
}

#[tokio::test(start_paused = true)]
async fn either_node_can_turn_them_off() {
    let off: [fn(ConfigBuilder) -> _; 2] = [
        |config| config.large_packets(false),
        |config| config.key_log(cluster_quic::certs::KeyLog::new(|_| {})),
    ];
    for adapt in off.into_iter().flat_map(|off| [[off, |config| config], [|config| config, off]]) {
        let flood = Flood::new(&lan(), adapt).await;
        sleep(300 * MS).await;
        assert_eq!(flood.link().large_packets, LargePackets::Off);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rise_sends_pings_instead_of_stream_data() {
    let flood = Flood::new(&lan(), [|config| config; 2]).await;
    let network = flood.world.simulation.network();
    network.record();
    let before = flood.link().sent_packets;
    flood.until_black_hole().await;
    let sent = network.trace().into_iter().filter(|sent| sent.ports.0 == flood.address(0).port());
    let discarded =
        (flood.link().sent_packets - before).saturating_sub(sent.clone().count() as u64);
    assert!(discarded < 16, "{discarded} packets discarded");
    // The black hole takes the MTU to 1200. Before it, only fillers get through: six, and then the pings.
    let lengths: Vec<_> = sent.map(|sent| sent.len).take_while(|len| *len != 1200).collect();
    let fillers =
        lengths.iter().rev().take_while(|len| **len < 1471).filter(|len| **len > 1400).count();
    assert!((8..=12).contains(&fillers), "{fillers} fillers");
}

#[tokio::test(start_paused = true)]
async fn a_rise_makes_up_for_lost_fillers() {
    let flood = Flood::new(&lan(), [|config| config; 2]).await;
    let black_hole = flood.until_black_hole().await;
    drop(flood);
    let after_outage = async |lead, outage| {
        let flood = Flood::new(&lan(), [|config| config; 2]).await;
        sleep(black_hole - lead).await;
        flood.change(|pipe| pipe.cut = true);
        sleep(outage).await;
        flood.change(|pipe| pipe.cut = false);
        flood
    };
    for lead in (1..=8).map(|n| n * MS) {
        let held = after_outage(lead, MS).await.until_black_hole().await;
        assert!(held < 18 * MS, "{lead:?}: stream data waited for {held:?}");
        let (took, gossip) = after_outage(lead, 2 * MS).await.until(LargePackets::InUse).await;
        assert!(took < 250 * MS && gossip < 50 * MS, "{lead:?}: {took:?}, {gossip:?}");
    }
}
