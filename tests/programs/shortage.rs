//! What still works while a node's memory is short, and how far a stream reads ahead.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Duplex, Feed, InProcessNetwork, Method, Upload};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kit::star::Star;
use serde_bytes::ByteBuf;
use tokio::sync::{Barrier, Mutex};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::{KIB, MIB, MS, SECOND};

const READ: Method<usize, ByteBuf> = Method::new("read");
/// So many items of a length.
const ROWS: Feed<(usize, usize), ByteBuf> = Feed::new("rows");

fn star(megabits_per_second: f64) -> Star {
    Star::new(1, megabits_per_second, |config| config.total_memory(256 << 20))
}

fn serve_rows(node: &ClusterTransport) {
    let rows = async |_, (count, len)| Ok(stream::repeat(vec![0; len].into()).take(count));
    ROWS.serve(node, rows).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_dead_client_whose_responses_fit_delays_nobody_through_a_lock() {
    for reads in [32, 200] {
        let mut star = star(100.0);
        READ.serve_with(&star.server, Arc::new(Mutex::new(())), async |lock, _, len| {
            let _guard = lock.lock().await;
            sleep(MS(1)).await;
            Ok(vec![0; len].into())
        })
        .unwrap();
        let to = star.client().await.address().clone();
        let _reads: JoinSet<_> = (0..reads).map(|_| READ.call(&star.last(), &to, &MIB)).collect();
        sleep(MS(20)).await;
        star.simulation.crash(star.last().address());
        sleep(SECOND).await;
        assert!(star.server.used_memory() >= (reads * MIB) as u64);
        star.bystander().await;
        READ.call(&star.last(), &to, &10).within(MS(10)).await.unwrap();
        let large = (0..4).map(|_| READ.call(&star.last(), &to, &MIB).within(SECOND));
        assert!(join_all(large).await.iter().all(Result::is_ok));
    }
}

#[tokio::test(start_paused = true)]
async fn paused_handlers_that_wait_for_each_other_or_make_calls_finish() {
    const CHECK: Method<(), ()> = Method::new("check");
    let mut star = star(10_000.0);
    let to = star.client().await.address().clone();
    CHECK.serve(&star.last(), async |_, ()| Ok(())).unwrap();
    let state = (star.server.downgrade(), Arc::new(Barrier::new(400)));
    READ.serve_with(&star.server, state, async |(node, barrier), from, len| {
        barrier.wait().await;
        CHECK.call(&node, from.address(), &()).await?;
        Ok(vec![0; len].into())
    })
    .unwrap();
    let reads = (0..400).map(|_| READ.call(&star.last(), &to, &MIB));
    let reads = stream::iter(reads).buffer_unordered(400).map(|read| read.unwrap().len());
    assert_eq!(reads.count().await, 400);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_read_passes_a_thousand_stalled_ones() {
    // Streams that were read for long before they stalled keep larger windows, which leave less for the last one.
    for (total, items_read, limit_ms) in
        [(256, 0, 300), (512, 0, 300), (256, 4, 300), (256, 40, 2000)]
    {
        let simulation = Simulation::new(1, Link::new().delay(MS(1)).rate(125_000_000));
        let config = Config::builder("test").total_memory(total << 20).build().unwrap();
        let [client, server] =
            ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
        serve_rows(&server);
        let subscribe = |count| ROWS.subscribe(&client, server.address(), &(count, 20_000));
        let stall = async |n: u64| {
            // One after another, so that each gets a large window while memory lasts.
            sleep(MS(2 * n)).await;
            let mut feed = subscribe(usize::MAX).await.unwrap();
            feed.by_ref().take(items_read).count().await;
            feed
        };
        let _stalled = join_all((0..1000).map(stall)).await;
        sleep(5 * SECOND).await;
        let begun = Instant::now();
        assert_eq!(subscribe(1000).await.unwrap().map(Result::unwrap).count().await, 1000);
        println!("{:?}, with {} MiB in use", begun.elapsed(), client.used_memory() >> 20);
        assert!(begun.elapsed() < MS(limit_ms));
    }
}

/// A client and a server on each backend.
fn pairs() -> [[ClusterTransport; 2]; 2] {
    let config = || Config::builder("test").build().unwrap();
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let network = InProcessNetwork::with_seed(1);
    let hosts = ["client", "server"];
    [
        hosts.map(|host| simulation.start(config(), host).unwrap()),
        hosts.map(|host| ClusterTransport::in_process(config(), &network, host).unwrap()),
    ]
}

const JOB_BYTES: usize = 16 * KIB;
const JOB_TIME: Duration = Duration::from_millis(200);

#[tokio::test(start_paused = true)]
async fn workers_with_a_small_read_ahead_share_a_queue() {
    const JOBS: Feed<(), ByteBuf> = Feed::new("jobs").read_ahead(JOB_BYTES);
    for [client, server] in pairs() {
        let queue = Arc::new(std::sync::Mutex::new(0..240));
        JOBS.serve_with(&server, queue, async |queue, _, ()| {
            let next = move || queue.lock().unwrap().next().map(|_| vec![0; JOB_BYTES].into());
            Ok(stream::iter(std::iter::from_fn(next)))
        })
        .unwrap();
        let work = async |_| {
            let jobs = JOBS.subscribe(&client, server.address(), &()).await.unwrap();
            jobs.then(|_| sleep(JOB_TIME)).count().await
        };
        let done = join_all((0..8).map(work)).await;
        assert!(done.iter().all(|jobs| (28..=32).contains(jobs)), "{done:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn senders_with_a_small_read_ahead_follow_their_readers() {
    const STORE: Upload<(), ByteBuf, usize> = Upload::new("store").read_ahead(JOB_BYTES);
    const SWAP: Duplex<(), ByteBuf, ByteBuf> = Duplex::new("swap").read_ahead(JOB_BYTES);
    let job = ByteBuf::from(vec![0; JOB_BYTES]);
    for [client, server] in pairs() {
        let store = async |_, (), jobs: cluster_quic::ItemReceiver<_>| {
            Ok(jobs.then(|_| sleep(JOB_TIME)).count().await)
        };
        STORE.serve(&server, store).unwrap();
        let mut upload = STORE.open(&client, server.address(), &()).await.unwrap();
        for _ in 0..240 {
            upload.send(&job).await.unwrap();
        }
        assert_eq!(timeout(5 * JOB_TIME, upload.finish()).await, Ok(Ok(240)));

        // Neither side reads, and the handler ends its items when a send waits.
        SWAP.serve_with(&server, job.clone(), async |job, _, (), _jobs, mut results| {
            while timeout(SECOND, results.send(&job)).await.is_ok() {}
            sleep(10 * SECOND).await;
            Ok(())
        })
        .unwrap();
        let (mut jobs, results) = SWAP.open(&client, server.address(), &()).await.unwrap();
        let mut sent = 0;
        while timeout(2 * SECOND, jobs.send(&job)).await.is_ok() {
            sent += 1;
        }
        assert!(sent <= 4 && results.count().await <= 4, "{sent}");
    }
}
