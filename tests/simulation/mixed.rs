//! Calls and byte streams of all sizes in both directions, with cancellations, between nodes with unusual settings.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ByteStream, ClusterTransport, Config, Peer};
use kit::Random;
use kit::ed25519::identity;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::cluster::CheckedCluster;

const LIMIT: Duration = Duration::from_secs(30);

/// Repeated disconnects would raise the default to many seconds.
const BACKOFF: Duration = Duration::from_millis(10);

fn nodes(world: &CheckedCluster) -> [ClusterTransport; 2] {
    [0, 1].map(|n| world.nodes[n].life().transport().clone())
}

/// Sets the handlers, and returns each node's peer.
async fn serve(nodes: &[ClusterTransport; 2]) -> [Peer; 2] {
    for node in nodes {
        node.on_call_bytes("echo", |_, bytes| async { Ok::<_, String>(bytes) }).unwrap();
        node.on_call_bytes("back", |peer: Peer, bytes| peer.call_bytes("echo", bytes)).unwrap();
        node.on_stream("echo", |stream: ByteStream| async {
            let (mut reader, mut writer) = stream.into_split();
            io::copy(&mut reader, &mut writer).await?;
            writer.shutdown().await
        })
        .unwrap();
    }
    let peers = [0, 1].map(|n| nodes[n].peer(nodes[1 - n].address()).unwrap());
    peers[0].connect().await.unwrap();
    peers
}

async fn echo(peer: &Peer, way: &str, sent: &[u8]) -> io::Result<()> {
    let received = if way == "stream" {
        let (mut reader, mut writer) = peer.open_stream("echo").await?.into_split();
        let mut received = Vec::new();
        let write = async {
            writer.write_all(sent).await?;
            writer.shutdown().await
        };
        tokio::try_join!(write, reader.read_to_end(&mut received))?;
        received.into()
    } else {
        peer.call_bytes(way, sent).within(2 * LIMIT).await.map_err(io::Error::other)?
    };
    assert!(received == sent, "{way}: {} bytes sent, {} received", sent.len(), received.len());
    Ok(())
}

/// Nothing hangs, only a disconnect causes errors, and no permit is left in use.
async fn churn(nodes: [ClusterTransport; 2], seed: u64) {
    println!("seed {seed}");
    let (peers, disconnects) = (serve(&nodes).await, seed % 2 == 1);
    let source: Bytes = (0..300_000).map(|n| (n % 251) as u8).collect();
    let mut clients = JoinSet::new();
    for n in 0..12 {
        let (peer, source) = (peers[n % 2].clone(), source.clone());
        let mut random = Random::new(seed * 100 + n as u64);
        clients.spawn(async move {
            for _ in 0..15 {
                let way = random.pick(&["echo", "back", "stream"]);
                let most = random.pick(&[1, 2_000, 70_000, source.len()]);
                let echo = echo(&peer, way, &source[..random.below(most)]);
                if random.chance(0.3) {
                    let _ = timeout(random.millis(0, 15), echo).await;
                } else if disconnects && random.chance(0.05) {
                    peer.disconnect();
                } else {
                    let result = timeout(LIMIT, echo).await.expect(way);
                    assert!(result.is_ok() || disconnects, "{way}: {result:?}");
                }
            }
        });
    }
    clients.join_all().await;
    let idle = async {
        while peers.iter().any(|peer| peer.stats().calls.in_flight > 0) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, idle).await.expect("all permits are free");
    for node in nodes {
        let report = node.shutdown(LIMIT).await;
        assert!(report.is_clean(), "{report:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn churn_with_packet_loss() {
    for seed in 0..4 {
        let pipe = Pipe { loss: 0.03, reorder: 0.03, ..Pipe::default() };
        let world = CheckedCluster::quic(seed, 2, pipe, move |config| match seed % 4 {
            0 | 1 => config.stream_window(16 << 10).max_calls(1).max_streams(1),
            _ => config,
        });
        churn(nodes(&world), seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn churn_in_process() {
    for seed in 0..4 {
        let world = CheckedCluster::in_process(2, |config| config.max_calls(1).max_streams(1));
        churn(nodes(&world), seed).await;
    }
}

/// Only real threads show races between a stream and its connection's tasks.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn churn_on_threads_with_unequal_settings() {
    for seed in 0..4 {
        let small = Config::builder("sim").stream_window(16 << 10).max_calls(2).max_streams(1);
        let nodes = [small, Config::builder("sim").stream_window(8 << 20)].map(|config| {
            let config = config.backoff_min(BACKOFF).backoff_max(BACKOFF);
            ClusterTransport::bind(config.build().unwrap(), identity()).unwrap()
        });
        churn(nodes, seed).await;
    }
}

/// The flow stream has the same small window, and must carry the credits of all streams.
#[tokio::test(start_paused = true)]
async fn a_burst_of_credits_keeps_the_connection() {
    const STREAMS: usize = 800;
    let world = CheckedCluster::quic(0, 2, Pipe::default(), |config| {
        config.stream_window(16 << 10).max_streams(STREAMS as u32)
    });
    let nodes = nodes(&world);
    let start = Instant::now() + LIMIT;
    let handler = move |mut stream: ByteStream| async move {
        sleep_until(start).await;
        while stream.read(&mut [0; 2048]).await? > 0 {}
        stream.shutdown().await
    };
    nodes[1].on_stream("late", handler).unwrap();
    let peer = nodes[0].peer(nodes[1].address()).unwrap();
    let mut uploads = JoinSet::new();
    for _ in 0..STREAMS {
        let mut stream = peer.open_stream("late").await.unwrap();
        uploads.spawn(async move {
            stream.write_all(&[7; 16 << 10]).await?;
            stream.shutdown().await
        });
    }
    timeout(2 * LIMIT, uploads.join_all()).await.unwrap().into_iter().for_each(Result::unwrap);
}
