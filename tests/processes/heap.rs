//! How much heap a simulated server takes for its clients. Each case has a process of its own, because it counts all allocations.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::group::Group;
use cluster_quic::{
    Address, ClusterTransport, Config, Duplex, Feed, InProcessNetwork, Method, Peer, Received,
    RemoteTell, Upload,
};
use futures_util::future::join_all;
use kit::process::child;
use kit::star::Star;
use kit::{Random, seeds};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::ALLOCATED;

const MIB: usize = 1 << 20;
const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

/// So many milliseconds of work.
#[derive(Clone, Serialize, Deserialize)]
struct Work(u64, #[serde(with = "cluster_quic::shared_bytes")] Bytes);

const PUT: Method<Work, ()> = Method::new("put").max_concurrency(8);
const UPLOAD: Upload<(), Work, ()> = Upload::new("upload");
const FETCH: Method<usize, Work> = Method::new("fetch");

macro_rules! in_child {
    ($($test:ident: $case:ident,)*) => {$(
        #[test]
        fn $test() {
            assert!(child(concat!("heap::", stringify!($case))).status().unwrap().success());
        }
    )*};
}

in_child! {
    large_calls_to_slow_handlers_wait_at_their_senders: calls,
    large_tells_to_slow_handlers_wait_at_their_senders: tells,
    total_memory_covers_the_items_of_uploads: uploads,
    request_to_a_thousand_members_is_held_once: fan_out,
    peers_that_connect_to_a_full_node_stay_within_its_total: late_peers,
    unread_responses_stay_within_the_total: dead_readers,
    idle_streams_stay_within_the_total: idle_streams,
    unread_subscriptions_stay_within_the_total: unread_feeds,
    unread_duplex_streams_stay_within_the_total: unread_duplexes,
    an_idle_stream_takes_little_memory: stream_sizes,
    a_random_crowd_of_clients_leaves_the_node_working: mix,
}

/// Handles calls and tells, each eight at a time, and uploads and fetches. Returns the bytes that have been handled.
fn serve(star: &Star) -> Arc<AtomicUsize> {
    let (server, handled) = (&star.server, Arc::new(AtomicUsize::new(0)));
    let work = async |handled: Arc<AtomicUsize>, Work(ms, payload)| {
        sleep(MS(ms)).await;
        handled.fetch_add(payload.len(), Relaxed);
    };
    let put = move |handled, _, request| async move {
        work(handled, request).await;
        Ok(())
    };
    PUT.serve_with(server, Arc::clone(&handled), put).unwrap();
    let upload = UPLOAD.serve_with(
        server,
        Arc::clone(&handled),
        move |handled, _, (), mut items| async move {
            while let Some(item) = items.recv().await {
                work(Arc::clone(&handled), item?).await;
            }
            Ok(())
        },
    );
    upload.unwrap();
    FETCH.serve(server, async |_, len| Ok(Work(0, vec![0; len].into()))).unwrap();
    let (counter, permits) = (Arc::clone(&handled), Arc::new(Semaphore::new(8)));
    let on_tell = move |tell: Received| {
        let (handled, permits) = (Arc::clone(&counter), Arc::clone(&permits));
        async move {
            let _permit = permits.acquire().await;
            sleep(MS(tell.manifest().parse().unwrap())).await;
            handled.fetch_add(tell.payload().len(), Relaxed);
        }
    };
    server.on_tell(on_tell).unwrap();
    handled
}

fn zeros(len: usize) -> Bytes {
    static ZEROS: [u8; 4 * MIB] = [0; 4 * MIB];
    Bytes::from_static(&ZEROS[..len])
}

/// The load of the clients.
#[derive(Default)]
struct Load(JoinSet<()>);

impl Load {
    fn calls(&mut self, star: &Star, count: usize, work: Work, limit: Duration) {
        for _ in 0..count {
            let (node, to, work) = (star.last(), star.server.address().clone(), work.clone());
            self.0.spawn(async move {
                loop {
                    if PUT.call(&node, &to, &work).within(limit).await.is_err() {
                        sleep(MS(100)).await;
                    }
                }
            });
        }
    }

    fn tells(&mut self, peer: &Peer, topics: usize, Work(ms, payload): Work) {
        for topic in 0..topics {
            let (peer, tell) = (
                peer.clone(),
                RemoteTell::new(format!("/{topic}"), ms.to_string(), payload.clone()),
            );
            self.0.spawn(async move { while peer.tell_when_ready(&tell).await.is_ok() {} });
        }
    }

    /// About a mebibyte in each lane.
    fn burst_of_tells(&self, peer: &Peer, Work(ms, payload): Work) {
        for n in 0..8 * (MIB / payload.len()) {
            peer.tell(RemoteTell::new(format!("/{}", n % 8), ms.to_string(), payload.clone()))
                .unwrap();
        }
    }

    fn uploads(&mut self, star: &Star, count: usize, item: Work) {
        for _ in 0..count {
            let (opening, item) =
                (UPLOAD.open(&star.last(), star.server.address(), &()), item.clone());
            self.0.spawn(async move {
                let Ok(mut upload) = opening.await else { return };
                while upload.send(&item).await.is_ok() {}
            });
        }
    }

    fn fetches(&mut self, star: &Star, count: usize, len: usize) {
        for _ in 0..count {
            let (node, to) = (star.last(), star.server.address().clone());
            self.0.spawn(async move { while FETCH.call(&node, &to, &len).await.is_ok() {} });
        }
    }

    /// Crashes the clients, so that only the server's heap is left. Returns that in MiB.
    async fn measure(mut self, mut star: Star) -> usize {
        star.clients.drain(..).for_each(|client| star.simulation.crash(client.address()));
        self.0.shutdown().await;
        sleep(MS(400)).await;
        let mib = ALLOCATED.current_usage() / MIB;
        println!("the server has {mib} MiB, and counts {}", star.server.used_memory() >> 20);
        mib
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn calls() {
    let (mut star, mut load) =
        (Star::new(1, 2000.0, |config| config.total_memory(512 << 20)), Load::default());
    let handled = serve(&star);
    for _ in 0..50 {
        star.client().await;
        load.calls(&star, 16, Work(500, zeros(MIB)), 60 * SECOND);
    }
    sleep(5 * SECOND).await;
    assert!(handled.load(Relaxed) >= 60 * MIB);
    assert!(load.measure(star).await < 400);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn tells() {
    let (mut star, mut load) =
        (Star::new(1, 2000.0, |config| config.total_memory(512 << 20)), Load::default());
    let handled = serve(&star);
    for _ in 0..100 {
        load.tells(&star.client().await, 8, Work(500, zeros(MIB)));
    }
    sleep(5 * SECOND).await;
    assert!(handled.load(Relaxed) >= 40 * MIB);
    assert!(load.measure(star).await < 400);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn uploads() {
    let mut star = Star::new(1, 1000.0, |config| config.total_memory(512 << 20));
    let (handled, mut load) = (serve(&star), Load::default());
    for _ in 0..100 {
        star.client().await;
        load.uploads(&star, 3, Work(0, zeros(4 * MIB)));
    }
    sleep(3 * SECOND).await;
    assert!(handled.load(Relaxed) >= 100 * MIB);
    assert!(load.measure(star).await < 256);
}

#[test]
#[ignore = "runs in a process of its own"]
fn late_peers() {
    for seed in seeds::chosen(1) {
        println!("CLUSTER_QUIC_SEED={seed}");
        seeds::simulate(async || flood_of_stalled_handlers(seed).await);
    }
}

/// Nearly as many peers as the total allows connect one after another. The first few fill the memory.
async fn flood_of_stalled_handlers(seed: u64) {
    let mut star = Star::new(seed, 10_000.0, |config| config.total_memory(256 << 20));
    let mut load = Load::default();
    let mut random = Random::new(seed);
    serve(&star);
    let lens = [(); 2].map(|()| random.pick(&[3000, 10_000, 60_000, 200_000, MIB]));
    let kinds = [(); 3].map(|()| random.below(3));
    for _ in 0..175 {
        let peer = star.client().await;
        let work = Work(1_000_000, zeros(random.pick(&lens)));
        match random.pick(&kinds) {
            0 => load.calls(&star, 32, work, 1000 * SECOND),
            1 => load.burst_of_tells(&peer, work),
            _ => load.uploads(&star, 4, Work(work.0, zeros(10_000))),
        }
        sleep(MS(20)).await;
    }
    sleep(2 * SECOND).await;
    let quiet = star.bystander().await;
    FETCH.call(&star.last(), quiet.address(), &100).within(MS(10)).await.unwrap();
    println!("kinds {kinds:?} of {lens:?} bytes");
    assert!(load.measure(star).await < 256);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn dead_readers() {
    let mut star = Star::new(1, 100.0, |config| config.total_memory(256 << 20));
    let mut load = Load::default();
    serve(&star);
    for _ in 0..100 {
        star.bystander().await;
        load.fetches(&star, 16, 4 * MIB);
        sleep(MS(8)).await;
        star.simulation.crash(star.last().address());
    }
    assert!((128..256).contains(&load.measure(star).await));
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn idle_streams() {
    let mut star = Star::new(1, 1000.0, |config| config.total_memory(256 << 20));
    serve(&star);
    let mut uploads = Vec::new();
    for _ in 0..80 {
        star.client().await;
        let opening = (0..128).map(|_| UPLOAD.open(&star.last(), star.server.address(), &()));
        uploads.extend(join_all(opening).await.into_iter().flatten());
    }
    println!("{} streams are open", uploads.len());
    assert!(uploads.len() > 4096);
    let mut load = Load::default();
    load.0.spawn(async move {
        let _open = uploads;
        std::future::pending().await
    });
    assert!(load.measure(star).await < 256);
}

/// One client opens thousands of streams of small items, and reads none.
async fn check_unread<T: Send + 'static, F: Future<Output = T>>(
    mut star: Star,
    open: impl Fn(&Star) -> F,
) {
    star.client().await;
    let mut streams = Vec::new();
    for _ in 0..8 {
        streams.extend(join_all((0..500).map(|_| open(&star))).await);
    }
    sleep(3 * SECOND).await;
    let mut load = Load::default();
    load.0.spawn(async move {
        let _open = streams;
        std::future::pending().await
    });
    assert!(load.measure(star).await < 256);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn unread_feeds() {
    const ROWS: Feed<(), Work> = Feed::new("rows");
    let star = Star::new(1, 10_000.0, |config| config.total_memory(256 << 20));
    let rows = async |_, ()| Ok(futures_util::stream::repeat(Work(0, zeros(900))));
    ROWS.serve(&star.server, rows).unwrap();
    check_unread(star, |star| ROWS.subscribe(&star.last(), star.server.address(), &())).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn unread_duplexes() {
    const ROWS: Duplex<(), (), Work> = Duplex::new("rows");
    let star = Star::new(1, 10_000.0, |config| config.total_memory(256 << 20));
    ROWS.serve(&star.server, |_, (), _items, mut out| async move {
        loop {
            out.send(&Work(0, zeros(900))).await?;
        }
    })
    .unwrap();
    check_unread(star, |star| ROWS.open(&star.last(), star.server.address(), &())).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn stream_sizes() {
    async fn check<T, F: Future<Output = T>>(kind: &str, open: impl Fn() -> F) {
        let before = ALLOCATED.current_usage();
        let streams = join_all((0..10_000).map(|_| open())).await;
        sleep(SECOND).await;
        let bytes = (ALLOCATED.current_usage() - before) / streams.len();
        println!("{kind}: {bytes} bytes at both ends together");
        assert!(bytes <= 40_000);
        std::mem::forget(streams);
    }

    const WATCH: Feed<(), ()> = Feed::new("watch");
    let mut star = Star::new(1, 1000.0, |config| config);
    serve(&star);
    WATCH.serve(&star.server, async |_, ()| Ok(futures_util::stream::pending())).unwrap();
    cluster_quic::tonic::serve(&star.server, interop::TestServer::new(interop::Server::default()))
        .unwrap();
    let to = star.client().await.address().clone();
    let node = star.last();
    check("upload", async || UPLOAD.open(&node, &to, &()).await.unwrap()).await;
    let client = interop::TestClient::new(cluster_quic::tonic::Channel::new(&node, &to));
    check("watch", async || {
        client
            .clone()
            .download(interop::Message { sleep_ms: 1000000, ..Default::default() })
            .await
            .unwrap()
    })
    .await;
    check("feed", async || WATCH.subscribe(&node, &to, &()).await.unwrap()).await;
}

#[test]
#[ignore = "runs in a process of its own"]
fn mix() {
    for seed in seeds::chosen(1) {
        println!("CLUSTER_QUIC_SEED={seed}");
        seeds::simulate(async || crowd_of_clients(seed).await);
    }
}

/// A tenth of the clients crash. The others offer more than the link can carry.
async fn crowd_of_clients(seed: u64) {
    let mut star = Star::new(seed, 100.0, |config| config.total_memory(512 << 20));
    let (handled, mut load, mut random) = (serve(&star), Load::default(), Random::new(seed));
    let (bystander, node) = (star.bystander().await, star.last());
    for _ in 0..random.between(20, 100) {
        let peer = star.client().await;
        let len = random.pick(&[10_000, 100_000, MIB / 2, MIB]);
        let (work, count) = (Work(random.pick(&[0, 2, 20]), zeros(len)), 1 + random.below(8));
        match random.below(4) {
            0 => load.calls(&star, count, work, random.millis(2000, 20_000)),
            1 => load.tells(&peer, count, work),
            2 => load.uploads(&star, count, work),
            _ => load.fetches(&star, count, len),
        }
    }
    let mut before = 0;
    for second in 0..20 {
        sleep(SECOND).await;
        FETCH.call(&node, bystander.address(), &100).within(MS(10)).await.unwrap();
        if second == 2 {
            let crashing = star.clients[1..].iter().filter(|_| random.chance(0.1));
            crashing.for_each(|client| star.simulation.crash(client.address()));
        } else if second == 9 {
            before = handled.load(Relaxed);
        }
    }
    let goodput = (handled.load(Relaxed) - before) as f64 / (10.0 * 12.5e6);
    println!("{} clients, goodput {goodput:.2}", star.clients.len() - 1);
    assert!(goodput > 0.7);
    assert!(load.measure(star).await < 512);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn fan_out() {
    const STORE: Method<String, ()> = Method::new("store");
    let config = Config::builder("test").build().unwrap();
    let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "client").unwrap();
    // The members are away, so all requests wait.
    let members = (0..1000).map(|n| Address::new("test", format!("n{n}"), 1).unwrap());
    let (group, request) = (Group::new(&node, members), "x".repeat(MIB));
    let partial = group.all(STORE, &request).wait_for_ready().within(SECOND).await.unwrap_err();
    let mib = ALLOCATED.peak_usage() / MIB;
    assert!(partial.missing.len() == 1000 && mib < 100, "{mib} MiB");
}
