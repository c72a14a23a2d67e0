//! Runs one random workload twice, with batches and without. They must not delay small calls beside large ones.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::bench_support::{batches_sent, without_call_batches};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Config, Peer};
use futures_util::future::join_all;
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

#[derive(Debug, Clone, Copy)]
struct Workload {
    megabits_per_second: u64,
    /// Whether the requests carry the bytes, or else the responses.
    is_upload: bool,
    large_callers: usize,
    large_bytes: usize,
    /// Whether the large calls begin together with each burst, or else never pause.
    is_sudden: bool,
    burst_calls: usize,
    small_bytes: usize,
}

const USUAL: Workload = Workload {
    megabits_per_second: 100,
    is_upload: true,
    large_callers: 200,
    large_bytes: 60_000,
    is_sudden: false,
    burst_calls: 8,
    small_bytes: 1000,
};

fn workload(seed: u64) -> Workload {
    let mut random = Random::new(seed);
    match seed {
        0 => USUAL,
        1 => Workload { is_upload: false, ..USUAL },
        2 => Workload { is_sudden: true, large_callers: 50, ..USUAL },
        // These are small enough for batches themselves.
        3 => Workload { large_bytes: 4000, ..USUAL },
        _ => Workload {
            megabits_per_second: random.pick(&[50, 100, 300, 1000]),
            is_upload: random.pick(&[true, false]),
            large_callers: random.pick(&[1, 8, 50, 200]),
            large_bytes: random.pick(&[2000, 4000, 10_000, 60_000, 60_000]),
            is_sudden: random.below(4) == 0,
            burst_calls: random.pick(&[4, 8, 32, 50]),
            small_bytes: random.pick(&[64, 300, 1000, 3000]),
        },
    }
}

async fn timed(peer: Peer, name: &str, bytes: usize, is_upload: bool) -> Duration {
    let (request_len, response_len) = if is_upload { (bytes, 0) } else { (8, bytes) };
    let (mut request, begun) = (vec![0; request_len], Instant::now());
    request[..8].copy_from_slice(&(response_len as u64).to_le_bytes());
    assert_eq!(peer.call_bytes(name, request).await.unwrap().len(), response_len);
    begun.elapsed()
}

/// Returns the p90 of the small calls, and how many batches there were.
async fn run(seed: u64, has_batches: bool) -> (Duration, u64) {
    let load = workload(seed);
    let rate = load.megabits_per_second * 125_000;
    let simulation = Simulation::new(seed, Link::new().delay(Duration::from_millis(1)).rate(rate));
    let [a, b] = ["a", "b"].map(|host| {
        let config = Config::builder("test");
        let config = if has_batches { config } else { without_call_batches(config) };
        simulation.start(config.build().unwrap(), host).unwrap()
    });
    let respond = async |_, request: Bytes| {
        Ok::<_, String>(vec![0; u64::from_le_bytes(*request.first_chunk().unwrap()) as usize])
    };
    b.on_call_bytes("small", respond).and(b.on_call_bytes("large", respond)).unwrap();
    let peer = a.peer(b.address()).unwrap();
    // The size of a batch depends on the caller's congestion window, which has to grow first.
    timed(peer.clone(), "large", rate as usize / 10, true).await;
    let burst = |name, calls, bytes| {
        let peer = &peer;
        join_all((0..calls).map(move |_| timed(peer.clone(), name, bytes, load.is_upload)))
    };

    let (steady, sudden) =
        if load.is_sudden { (0, load.large_callers) } else { (load.large_callers, 0) };
    let (mut callers, mut times) = (JoinSet::new(), Vec::new());
    for peer in vec![peer.clone(); steady] {
        callers.spawn(async move {
            loop {
                timed(peer.clone(), "large", load.large_bytes, load.is_upload).await;
            }
        });
    }
    for _ in 0..if load.is_sudden { 5 } else { 30 } {
        // The link carries 250 kB meanwhile.
        sleep(Duration::from_secs_f64(250_000.0 / rate as f64)).await;
        let small = burst("small", load.burst_calls, load.small_bytes);
        times.extend(tokio::join!(small, burst("large", sudden, load.large_bytes)).0);
    }
    times.sort_unstable();
    (times[times.len() * 9 / 10], batches_sent(&peer))
}

#[test]
fn batches_do_no_harm() {
    let both = |seed| {
        let [(with, batches), (without, _)] =
            [true, false].map(|has_batches| simulate(async || run(seed, has_batches).await));
        println!("seed {seed}: p90 {with:?} with {batches} batches, {without:?} without");
        assert!(with <= without.mul_f64(1.5));
        batches
    };
    let batches = over_seeds("batches_do_no_harm", 8, both, |seed| format!("{:?}", workload(seed)));
    assert!(kit::seeds::only().is_some() || batches.iter().any(|count| *count > 0));
}
