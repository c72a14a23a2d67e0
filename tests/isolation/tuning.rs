//! Windows tune themselves to the path, unless they are fixed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use cluster_quic::bench_support::without_credit;
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{
    ByteStream, ClusterTransport, Config, ConfigBuilder, DevCa, Peer, Received, RemoteTell,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const BASE: usize = 256 * 1024;

struct Path {
    nodes: [ClusterTransport; 2],
    peer: Peer,
    world: Simulation,
    pipes: [PipeId; 2],
    /// Bytes per second.
    rate: f64,
}

impl Path {
    fn new(megabits: u32, rtt_ms: u64, fixed: [bool; 2]) -> Self {
        Self::with(megabits, rtt_ms, fixed, Config::builder("tuning"))
    }

    fn with(megabits: u32, rtt_ms: u64, fixed: [bool; 2], config: ConfigBuilder) -> Self {
        let identity = DevCa::new("tuning").unwrap().identity(&["127.0.0.1"]).unwrap();
        let world = Simulation::shared(Pipe::default());
        let nodes = fixed.map(|fixed| {
            let config = config.clone();
            world.bind(if fixed { config.stream_window(BASE as u64) } else { config }, &identity)
        });
        let (rate, delay) = (f64::from(megabits) * 125_000.0, Duration::from_millis(rtt_ms) / 2);
        let pipes =
            world.join(&nodes[0], &nodes[1], &Pipe { rate: Some(rate), delay, ..Pipe::default() });
        Self { peer: nodes[0].peer(nodes[1].address()).unwrap(), nodes, world, pipes, rate }
    }

    /// The share of the link that tells to one target get after `warm_up`.
    async fn share_of_tells(&self, warm_up: Duration) -> f64 {
        let bytes = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&bytes);
        let count = move |tell: Received| {
            counter.fetch_add(tell.payload().len(), Relaxed);
            async {}
        };
        self.nodes[1].on_tell(count).unwrap();
        let (peer, tell) = (self.peer.clone(), RemoteTell::new("/one", "", vec![0; 16 * 1024]));
        tokio::spawn(async move { while peer.tell_when_ready(&tell).await.is_ok() {} });
        sleep(warm_up).await;
        bytes.store(0, Relaxed);
        sleep(SECOND).await;
        let share = bytes.load(Relaxed) as f64 / self.rate;
        println!("{share:.2} of the link");
        share
    }

    /// Both ends of a new byte stream.
    async fn stream(&self) -> (ByteStream, ByteStream) {
        let (streams, mut accepted) = mpsc::unbounded_channel();
        let pass_on = move |stream| std::future::ready(streams.send(stream).map_err(|_| "late"));
        self.nodes[1].on_stream("any", pass_on).unwrap();
        (self.peer.open_stream("any").await.unwrap(), accepted.recv().await.unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn one_lane_fills_a_link_of_200_mbit_and_60_ms() {
    assert!(Path::new(200, 60, [false; 2]).share_of_tells(2 * SECOND).await > 0.85);
}

#[tokio::test(start_paused = true)]
async fn one_lane_fills_a_link_of_50_mbit_and_300_ms() {
    assert!(Path::new(50, 300, [false; 2]).share_of_tells(8 * SECOND).await > 0.85);
}

#[tokio::test(start_paused = true)]
#[ignore = "simulates half a gigabyte"]
async fn one_lane_uses_its_budget_on_a_link_of_1_gbit_and_300_ms() {
    assert!(Path::new(1000, 300, [false; 2]).share_of_tells(10 * SECOND).await > 0.75);
}

#[tokio::test(start_paused = true)]
async fn a_large_window_survives_thousands_of_gaps() {
    let path = Path::new(300, 200, [false; 2]);
    let (mut ours, mut theirs) = path.stream().await;
    let block: Vec<u8> = (0..1_000_003).map(|n| (n % 251) as u8).collect();
    let write = async {
        for _ in 0..110 {
            ours.write_all(&block).await.unwrap();
        }
        ours.shutdown().await.unwrap();
    };
    let read = async {
        let mut received = vec![0; block.len()];
        for n in 0..110 {
            theirs.read_exact(&mut received).await.unwrap();
            assert!(received == block, "block {n}");
            if n == 80 {
                path.world
                    .network()
                    .change(path.pipes[0], |pipe| (pipe.loss, pipe.reorder) = (0.3, 0.01));
            } else if n == 90 {
                path.world.network().change(path.pipes[0], |pipe| pipe.loss = 0.0);
            }
        }
        assert_eq!(theirs.read(&mut received).await.unwrap(), 0);
    };
    tokio::join!(write, read);
}

#[tokio::test(start_paused = true)]
async fn a_fixed_window_on_either_node_is_honoured() {
    for fixed in [[true, false], [false, true]] {
        // A window per RTT is 0.17 of the link.
        assert!(Path::new(200, 60, fixed).share_of_tells(SECOND).await < 0.2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_call_has_its_window_after_one_rtt() {
    let path = Path::new(200, 60, [false; 2]);
    path.nodes[1].on_call_bytes("put", |_, _| async { Ok::<_, String>("") }).unwrap();
    let mut took = Vec::new();
    for _ in 0..8 {
        let begun = Instant::now();
        path.peer.call_bytes("put", vec![0; 4_000_000]).await.unwrap();
        took.push(begun.elapsed());
    }
    println!("{took:?}");
    // 170 ms on the link, and two RTTs.
    assert!(took[4..].iter().all(|took| *took < Duration::from_millis(320)), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn without_credit_a_stream_s_window_grows_and_shrinks_when_idle() {
    /// How far the writer gets ahead of a reader that stands still, and then catches up.
    async fn window(ours: &mut ByteStream, theirs: &mut ByteStream, pause: Duration) -> usize {
        let mut ahead = 0;
        while let Ok(len) = timeout(pause, ours.write(&[0; 16 * 1024])).await {
            ahead += len.unwrap();
        }
        theirs.read_exact(&mut vec![0; ahead]).await.unwrap();
        ahead
    }

    let path = Path::with(100, 60, [false; 2], without_credit(Config::builder("tuning")));
    let (mut ours, mut theirs) = path.stream().await;
    let (sent, mut received) = (vec![0; 12 << 20], vec![0; 12 << 20]);
    tokio::try_join!(ours.write_all(&sent), theirs.read_exact(&mut received)).unwrap();
    let grown = window(&mut ours, &mut theirs, SECOND / 2).await;
    assert!((4 * BASE..64 * BASE).contains(&grown), "{grown}");
    sleep(6 * SECOND).await;
    // Less than an RTT, so that no new grant arrives.
    let shrunk = window(&mut ours, &mut theirs, SECOND / 50).await;
    assert_eq!(shrunk, 16 * 1024, "the base window");
}
