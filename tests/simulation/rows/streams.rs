//! Byte streams in random schedules of cuts, lost packets, and sides that give up.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ByteStream, StreamError};
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{MS, SECS};
use crate::cluster::CheckedCluster;

const STREAMS: usize = 40;

/// How many streams may be open in each direction.
const PLACES: u32 = 4;

/// How each stream ended for the side that reads it.
type Ends = Arc<Mutex<HashMap<usize, Result<usize, StreamError>>>>;

fn world(seed: u64, random: &mut Random) -> CheckedCluster {
    let adapt = |config: cluster_quic::ConfigBuilder| {
        let config = config.idle_timeout(MS(1_000)).keep_alive(MS(300)).dial_timeout(MS(1_000));
        config.backoff_min(MS(1)).backoff_max(MS(200)).max_streams(PLACES)
    };
    if seed.is_multiple_of(4) {
        return CheckedCluster::in_process(2, adapt);
    }
    let loss = random.unit() * 0.05;
    CheckedCluster::quic(
        seed,
        2,
        Pipe { delay: random.millis(0, 20), loss, ..Pipe::default() },
        adapt,
    )
}

/// The byte at a position of a stream.
fn byte(stream: usize, at: usize) -> u8 {
    (stream * 31 + at * 7 + at / 251) as u8
}

/// Reads a stream to its end, and checks every byte.
async fn read(mut stream: ByteStream, number: usize) -> Result<usize, StreamError> {
    let (mut at, mut buf) = (0, vec![0; 30_000]);
    loop {
        match stream.read(&mut buf).await {
            Ok(0) => return Ok(at),
            Ok(len) => {
                assert!((0..len).all(|n| buf[n] == byte(number, at + n)), "stream {number}");
                at += len;
            }
            Err(error) => return Err(reason(&error)),
        }
    }
}

fn reason(error: &io::Error) -> StreamError {
    error.get_ref().and_then(|e| e.downcast_ref()).cloned().unwrap_or_else(|| panic!("{error:?}"))
}

/// Returns how many streams were received to their end.
fn run(seed: u64) -> usize {
    simulate(async || {
        let mut random = Random::new(seed);
        let world = world(seed, &mut random);
        let ends = Ends::default();
        for node in &world.nodes {
            let ends = Arc::clone(&ends);
            let take = move |stream: ByteStream| {
                let number = stream.name().rsplit('/').next().unwrap().parse().unwrap();
                let ends = Arc::clone(&ends);
                async move {
                    let end = read(stream, number).await;
                    let before = ends.lock().unwrap().insert(number, end);
                    assert!(before.is_none(), "stream {number} came twice");
                }
            };
            node.life().transport().on_stream("bytes", take).unwrap();
        }
        let mut streams = JoinSet::new();
        for number in 0..STREAMS {
            let (from, to) = random.pair(2);
            let peer = world.nodes[from].life().peer(to).clone();
            let len = random.pick(&[0, 1, 1_000, 50_000, 300_000]);
            let gives_up = random.chance(0.2).then(|| random.millis(0, 300));
            streams.spawn(async move {
                let sending = async {
                    let mut stream = peer.open_stream(&format!("bytes/{number}")).await?;
                    let content: Vec<_> = (0..len).map(|at| byte(number, at)).collect();
                    let sent = async {
                        stream.write_all(&content).await?;
                        stream.shutdown().await
                    };
                    sent.await.map_err(|error| reason(&error))
                };
                let sent = timeout(gives_up.unwrap_or(SECS(60)), sending).await;
                (number, len, sent.ok())
            });
            sleep(random.millis(0, 40)).await;
            if random.chance(0.05) {
                world.nodes[from].life().peer(to).disconnect();
            }
            if random.chance(0.02) {
                world.cut_both(0, 1, true);
                sleep(random.millis(0, 1_500)).await;
                world.cut_both(0, 1, false);
            }
        }
        let mut whole = 0;
        while let Some(ended) = streams.join_next().await {
            let (number, len, sent) = ended.unwrap();
            let received = || ends.lock().unwrap().get(&number).cloned();
            if matches!(sent, Some(Ok(()))) {
                // The other node has everything, and its handler is about to read it.
                world.until("a stream's end", SECS(10), |_| received().is_some()).await;
                assert_eq!(received(), Some(Ok(len)), "stream {number}");
                whole += 1;
            } else if let Some(Ok(read)) = received() {
                assert_eq!(read, len, "stream {number} ended early, and looked whole");
            }
        }
        // Nothing is left behind: all places are free on both sides.
        for (from, to) in [(0, 1), (1, 0)] {
            let peer = world.nodes[from].life().peer(to);
            let mut all = Vec::new();
            for n in 0..PLACES as usize {
                let name = format!("bytes/{}", STREAMS + from * PLACES as usize + n);
                all.push(peer.open_stream(&name).await.unwrap());
            }
        }
        whole
    })
}

#[test]
fn whoever_reads_a_stream_to_its_end_has_everything() {
    let name = "whoever_reads_a_stream_to_its_end_has_everything";
    let whole: usize = over_seeds(name, 12, run, |_| String::new()).iter().sum();
    println!("{whole} of {} streams arrived whole", 12 * STREAMS);
    assert!(whole > 12 * STREAMS / 4);
}
