//! Calls that share a stream, beside the same calls on a stream each.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::bench_support::{batches_sent, without_call_batches};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Peer};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// A request begins with the length of its response, and with its handler's delay in milliseconds.
async fn pair(simulation: &Simulation, batches: [bool; 2]) -> ([ClusterTransport; 2], Peer) {
    let nodes = [("a", batches[0]), ("b", batches[1])].map(|(host, batches)| {
        let config = Config::builder("test");
        let config = if batches { config } else { without_call_batches(config) };
        simulation.start(config.build().unwrap(), host).unwrap()
    });
    let respond = |_, request: Bytes| async move {
        if request[4] > 0 {
            sleep(MS(request[4].into())).await;
        }
        Ok::<_, String>(vec![0; u32::from_le_bytes(*request.first_chunk().unwrap()) as usize])
    };
    nodes[1].on_call_bytes("respond", respond).unwrap();
    let peer = nodes[0].peer(nodes[1].address()).unwrap();
    join_all([64; 4].map(|len| timed(&peer, len, len, 0))).await;
    (nodes, peer)
}

async fn timed(peer: &Peer, request: usize, response: usize, delay: u8) -> Duration {
    let (mut bytes, begun) = (vec![delay; request], Instant::now());
    bytes[..4].copy_from_slice(&(response as u32).to_le_bytes());
    assert_eq!(peer.call_bytes("respond", bytes).await.unwrap().len(), response);
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn batches_need_company() {
    for (batches, expected) in [([true; 2], 2), ([false; 2], 0)] {
        let simulation = Simulation::new(1, Link::new().delay(Duration::ZERO));
        let (_nodes, peer) = pair(&simulation, batches).await;
        sleep(MS(100)).await;
        let before = batches_sent(&peer);
        timed(&peer, 64, 64, 0).await;
        sleep(MS(100)).await;
        assert_eq!(batches_sent(&peer), before, "a call alone");
        join_all([0; 60].map(|delay| timed(&peer, 64, 64, delay))).await;
        assert_eq!(batches_sent(&peer) - before, expected, "{batches:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_response_or_a_slow_handler_delays_no_other_call_of_its_batch() {
    let simulation = Simulation::new(1, Link::new().delay(Duration::ZERO).rate(125_000_000));
    let (_nodes, peer) = pair(&simulation, [true; 2]).await;
    let before = batches_sent(&peer);
    let calls = [(64, 0), (10_000_000, 0), (64, 200), (64, 5), (64, 0)];
    let times = join_all(calls.map(|(response, delay)| timed(&peer, 64, response, delay))).await;
    assert_eq!(batches_sent(&peer) - before, 1);
    assert!(times[1] > MS(80) && times[2] > MS(200), "{times:?}");
    assert!(times[3] < MS(15) && times[4] < MS(10), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn slow_calls_get_no_batches_until_they_are_quick_again() {
    let simulation = Simulation::new(1, Link::new().delay(Duration::ZERO));
    let (_nodes, peer) = pair(&simulation, [true; 2]).await;
    for (delay, expected) in [(50, 1), (50, 0), (1, 0), (1, 1)] {
        let before = batches_sent(&peer);
        join_all([delay; 20].map(|delay| timed(&peer, 64, 64, delay))).await;
        assert_eq!(batches_sent(&peer) - before, expected, "{delay} ms");
    }
}

/// The p90 and p99 of bursts of calls, over several seeds.
async fn percentiles(link: &Link, batches: bool, len: usize, spread: u8) -> [Duration; 2] {
    let mut times = Vec::new();
    for seed in 0..2 {
        let simulation = Simulation::new(seed, link.clone());
        let (_nodes, peer) = pair(&simulation, [batches; 2]).await;
        for _ in 0..100 {
            times.extend(join_all((0..32).map(|n| timed(&peer, len, len, n % spread))).await);
        }
    }
    times.sort_unstable();
    [90, 99].map(|percent| times[times.len() * percent / 100])
}

#[tokio::test(start_paused = true)]
async fn loss_delays_calls_no_more_than_without_batches() {
    for (delay, len, spread) in [(10, 64, 5), (10, 1024, 1), (0, 64, 5), (0, 1024, 1)] {
        let link = Link::new().delay(MS(delay)).loss(0.01);
        let [with, without] = [
            percentiles(&link, true, len, spread).await,
            percentiles(&link, false, len, spread).await,
        ];
        println!("{delay} ms, {len} bytes: p90 and p99 {with:?}, without batches {without:?}");
        assert!(with.iter().zip(without).all(|(with, without)| *with <= without.mul_f64(1.2)));
    }
}
