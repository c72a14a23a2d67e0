//! `total_memory` costs nothing until it is near, and a shortage is visible.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::errors::{BudgetScope, Limit};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    ClusterTransport, Config, ConfigBuilder, Feed, Method, MethodError, Peer, RemoteTell,
    SendError, Upload,
};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kit::star::Star;
use serde_bytes::ByteBuf;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::{KIB, MIB, MS, SECOND, zeros};

const SMALLEST: Option<u64> = Some(256 << 20);
const UPLOAD: Upload<(), ByteBuf, ()> = Upload::new("upload");

/// Two connected nodes with the same total.
struct Pair {
    client: ClusterTransport,
    server: ClusterTransport,
    peer: Peer,
    uploaded: Arc<AtomicUsize>,
    simulation: Simulation,
}

impl Pair {
    async fn new(total: Option<u64>, megabits_per_second: u64, rtt: Duration) -> Self {
        let config = Config::builder("test");
        let config = total.into_iter().fold(config, ConfigBuilder::total_memory);
        Self::with_config(config, megabits_per_second, rtt).await
    }

    async fn with_config(config: ConfigBuilder, megabits_per_second: u64, rtt: Duration) -> Self {
        let rate = megabits_per_second * 125_000;
        let simulation = Simulation::new(1, Link::new().delay(rtt / 2).rate(rate));
        let config = config.build().unwrap();
        let [client, server] =
            ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
        let uploaded = Arc::new(AtomicUsize::new(0));
        UPLOAD
            .serve_with(&server, Arc::clone(&uploaded), |uploaded, _, (), mut items| async move {
                while let Some(item) = items.recv().await {
                    uploaded.fetch_add(item?.len(), Relaxed);
                }
                Ok(())
            })
            .unwrap();
        for name in ["put", "other"] {
            server.on_call_bytes(name, async |_, _| Ok::<_, String>("")).unwrap();
        }
        server.on_call_bytes("stall", |_, _| pending::<Result<Bytes, String>>()).unwrap();
        let peer = client.peer(server.address()).unwrap();
        peer.connect().await.unwrap();
        Self { client, server, peer, uploaded, simulation }
    }

    /// Uploads for `warm_up` and one more second. Returns the megabits of that second.
    async fn upload(&self, warm_up: Duration) -> usize {
        let mut upload = UPLOAD.open(&self.client, self.server.address(), &()).await.unwrap();
        let item = ByteBuf::from(vec![0; 64 * KIB]);
        let mut sender = JoinSet::new();
        sender.spawn(async move { while upload.send(&item).await.is_ok() {} });
        sleep(warm_up).await;
        self.uploaded.store(0, Relaxed);
        sleep(SECOND).await;
        self.uploaded.load(Relaxed) / 125_000
    }

    /// Opens idle uploads until the server has no memory for more. They end when the result is dropped.
    async fn exhaust_memory(&self) -> Vec<impl Sized + use<>> {
        let open = |_| timeout(SECOND, UPLOAD.open(&self.client, self.server.address(), &()));
        let opened = join_all((0..6000).map(open)).await;
        assert!(opened.iter().any(Result::is_err));
        opened.into_iter().flatten().map(Result::unwrap).collect()
    }

    async fn timed_put(&self, len: usize) -> Duration {
        let begun = Instant::now();
        self.peer.call_shared("put", zeros(len)).await.unwrap();
        begun.elapsed()
    }
}

#[tokio::test(start_paused = true)]
async fn one_upload_fills_a_long_link() {
    for total in [SMALLEST, Some(512 << 20)] {
        let pair = Pair::new(total, 1000, MS(80)).await;
        let megabits = pair.upload(3 * SECOND).await;
        println!("{megabits} Mbit/s, with {} MiB in use", pair.server.used_memory() >> 20);
        assert!(megabits >= 800);
    }
}

#[tokio::test(start_paused = true)]
async fn a_total_lets_as_many_calls_run() {
    let mut times = Vec::new();
    for total in [None, SMALLEST] {
        let pair = Pair::new(total, 1000, MS(20)).await;
        times.push(join_all((0..1000).map(|_| pair.timed_put(100))).await.into_iter().max());
    }
    assert_eq!(times[0], times[1]);
}

#[tokio::test(start_paused = true)]
async fn thousands_of_idle_streams_open_and_the_excess_blames_memory() {
    let config = || Config::builder("test").total_memory(256 << 20);
    for config in [config(), config().max_streams(8192)] {
        let pair = Pair::with_config(config, 1000, MS(2)).await;
        let open =
            || join_all((0..4096).map(|_| UPLOAD.open(&pair.client, pair.server.address(), &())));
        let first = open().await;
        assert!(first.iter().all(Result::is_ok));
        let second = open().await;
        let error = second.iter().find_map(|opened| opened.as_ref().err()).unwrap();
        assert!(
            matches!(error, MethodError::Call { limit: Some(Limit::TotalMemory), .. }),
            "{error}"
        );
        pair.timed_put(MIB).await;
    }
}

#[tokio::test(start_paused = true)]
async fn streams_that_open_one_by_one_blame_memory_too() {
    let pair = Pair::new(SMALLEST, 1000, MS(0)).await;
    let mut uploads = Vec::new();
    let error = loop {
        match UPLOAD.open(&pair.client, pair.server.address(), &()).await {
            Ok(upload) => uploads.push(upload),
            Err(error) => break error,
        }
    };
    assert!(uploads.len() >= 4096, "{}", uploads.len());
    assert!(matches!(error, MethodError::Call { limit: Some(Limit::TotalMemory), .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn byte_streams_that_wait_for_memory_start_when_others_end() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let (started, mut streams) = mpsc::unbounded_channel();
    let hand_over = move |stream| {
        started.send(stream).unwrap();
        ready(())
    };
    pair.server.on_stream("hold", hand_over).unwrap();
    let (mut opened, mut accepted) = (Vec::new(), Vec::new());
    loop {
        opened.push(pair.peer.open_stream("hold").await.unwrap());
        let Ok(stream) = timeout(SECOND, streams.recv()).await else { break };
        accepted.push(stream);
    }
    accepted.truncate(accepted.len() / 2);
    timeout(SECOND, streams.recv()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn streams_open_if_memory_becomes_free_late_in_their_ten_seconds() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let release_at = Instant::now() + 8 * SECOND;
    let open_and_hold = async |_| {
        let _upload = UPLOAD.open(&pair.client, pair.server.address(), &()).await.unwrap();
        let has_waited = Instant::now() >= release_at;
        sleep_until(release_at).await;
        has_waited
    };
    assert!(join_all((0..6000).map(open_and_hold)).await.contains(&true));
}

#[tokio::test(start_paused = true)]
async fn a_slow_refusal_does_not_end_the_wait_for_memory() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let held = pair.exhaust_memory().await;
    pair.simulation.pause(pair.server.address(), MS(2200));
    let release = async move {
        sleep(3 * SECOND).await;
        drop(held);
    };
    let open = || UPLOAD.open(&pair.client, pair.server.address(), &());
    let (opened, ()) = tokio::join!(join_all((0..100).map(|_| open())), release);
    assert!(opened.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_late_pause_does_not_hide_that_a_stream_was_refused() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let _held = pair.exhaust_memory().await;
    let pause = async {
        sleep(MS(9600)).await;
        pair.simulation.pause(pair.server.address(), SECOND);
    };
    let open = || UPLOAD.open(&pair.client, pair.server.address(), &());
    let (opened, ()) = tokio::join!(join_all((0..100).map(|_| open())), pause);
    let errors = Vec::from_iter(opened.into_iter().filter_map(Result::err));
    assert!(!errors.is_empty() && errors.iter().all(MethodError::is_unhandled), "{errors:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_waits_for_memory_fails_fast() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let _held = pair.exhaust_memory().await;
    let partition = async {
        sleep(3 * SECOND).await;
        pair.simulation.partition(pair.client.address(), pair.server.address());
        Instant::now()
    };
    let open = || UPLOAD.open(&pair.client, pair.server.address(), &()).fail_fast();
    let (opened, cut_at) = tokio::join!(join_all((0..100).map(|_| open())), partition);
    assert!(opened.iter().any(Result::is_err));
    assert!(cut_at.elapsed() < MS(1500), "{:?}", cut_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_wait_for_memory() {
    let pair = Pair::new(SMALLEST, 1000, MS(2)).await;
    let _held = pair.exhaust_memory().await;
    let open = || UPLOAD.open(&pair.client, pair.server.address(), &());
    let openings: JoinSet<_> = (0..100).map(|_| open()).collect();
    sleep(4 * SECOND).await;
    pair.client.shutdown(MS(100)).await;
    let opened = timeout(MS(10), openings.join_all()).await.unwrap();
    assert!(opened.iter().any(Result::is_err));
}

#[tokio::test(start_paused = true)]
async fn a_call_on_a_warm_connection_takes_one_round_trip() {
    for total in [None, Some(1 << 30), SMALLEST] {
        let pair = Pair::new(total, 1000, MS(20)).await;
        pair.upload(SECOND).await;
        for len in [16 * KIB, 100 * KIB, MIB, MIB, 8 * MIB] {
            sleep(3 * SECOND).await;
            let took = pair.timed_put(len).await;
            let transmission = Duration::from_secs_f64(len as f64 / 110e6);
            println!("{len} bytes: {took:?}");
            assert!(took < MS(25) + transmission, "with {total:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_medium_call_passes_large_ones() {
    for total in [None, SMALLEST] {
        let pair = Pair::new(total, 100, MS(20)).await;
        let mut callers = JoinSet::new();
        for peer in [pair.peer.clone(), pair.peer.clone()] {
            callers.spawn(async move {
                while peer.call_shared("other", zeros(8 * MIB)).await.is_ok() {}
            });
        }
        let mut times = Vec::new();
        for _ in 0..11 {
            sleep(MS(500)).await;
            times.push(pair.timed_put(100 * KIB).await);
        }
        times.sort();
        println!("{times:?}");
        assert!(times[9] <= MS(60));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_method_is_named_and_leaves_the_link_to_others() {
    const STALL: Method<ByteBuf, ()> = Method::new("stall");
    let (log, _guard) = kit::Log::begin(tracing::Level::INFO);
    let pair = Pair::new(SMALLEST, 1000, MS(10)).await;
    assert!(log.text().contains("total_memory=268435456"));
    let stall = |_| pair.peer.call_shared("stall", zeros(MIB)).within(60 * SECOND);
    let stalled: JoinSet<_> = (0..160).map(stall).collect();
    sleep(5 * SECOND).await;
    assert!(pair.upload(SECOND).await > 800);
    assert!(pair.timed_put(MIB).await < MS(100));
    assert!(!log.text().contains("waiting for memory"));
    let request = ByteBuf::from(vec![0; MIB]);
    let error = STALL.call(&pair.client, pair.server.address(), &request).await.unwrap_err();
    assert!(matches!(error, MethodError::Call { limit: Some(Limit::TotalMemory), .. }), "{error}");
    let holder = format!("requests from {} for `stall`", pair.client.address());
    assert!(log.text().contains(&holder), "{}", log.text());
    drop(stalled);
    sleep(3 * SECOND).await;
    assert!(pair.server.used_memory() < 10 * MIB as u64);
}

#[tokio::test(start_paused = true)]
async fn nested_handlers_that_make_calls_stay_within_the_total() {
    let pair = Pair::new(SMALLEST, 10_000, MS(2)).await;
    let forward = async |server: Peer, _| server.call_shared("store", zeros(8 * MIB)).await;
    let store = async |client: Peer, _request: Bytes| {
        client.call_bytes("authorize", []).await?;
        client.call_bytes("stall", []).await
    };
    pair.client.on_call_bytes("forward", forward).unwrap();
    pair.client.on_call_bytes("authorize", async |_, _| Ok::<_, String>("")).unwrap();
    pair.client.on_call_bytes("stall", |_, _| pending::<Result<Bytes, String>>()).unwrap();
    pair.server.on_call_bytes("store", store).unwrap();
    let client = pair.server.peer(pair.client.address()).unwrap();
    let _calls: JoinSet<_> = (0..40).map(|_| client.call_bytes("forward", [])).collect();
    sleep(8 * SECOND).await;
    assert!((85..160).contains(&(pair.server.used_memory() >> 20)));
}

#[tokio::test(start_paused = true)]
async fn an_earlier_large_response_does_not_make_a_peer_wait_for_dead_readers() {
    const FETCH: Method<usize, ByteBuf> = Method::new("fetch");
    let mut star = Star::new(1, 100.0, |config| config.total_memory(256 << 20));
    FETCH.serve(&star.server, async |_, len| Ok(vec![0; len].into())).unwrap();
    let to = star.bystander().await.address().clone();
    let bystander = star.last();
    FETCH.call(&bystander, &to, &(15 * MIB)).await.unwrap();
    let mut fetches = JoinSet::new();
    for _ in 0..12 {
        star.client().await;
        fetches.extend((0..16).map(|_| FETCH.call(&star.last(), &to, &(4 * MIB))));
        sleep(MS(100)).await;
        star.simulation.crash(star.last().address());
    }
    FETCH.call(&bystander, &to, &10).within(MS(5)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unread_feeds_that_fill_their_share_lose_no_item_in_a_shutdown() {
    const BUSY: Feed<(), ByteBuf> = Feed::new("busy");
    let pair = Pair::new(SMALLEST, 1000, MS(20)).await;
    let yielded = Arc::new(AtomicUsize::new(0));
    BUSY.serve_with(&pair.server, Arc::clone(&yielded), |yielded, _, ()| async move {
        Ok(stream::repeat(vec![0; 8000].into()).inspect(move |_| _ = yielded.fetch_add(1, Relaxed)))
    })
    .unwrap();
    let feeds =
        join_all((0..200).map(|_| BUSY.subscribe(&pair.client, pair.server.address(), &()))).await;
    sleep(5 * SECOND).await;
    assert!(pair.peer.is_connected() && pair.peer.stats().associations == 1);
    assert!(pair.server.shutdown(30 * SECOND).await.is_clean());
    assert!(pair.client.shutdown(30 * SECOND).await.took < SECOND, "unread items hold no socket");
    let items = stream::iter(feeds)
        .flat_map(Result::unwrap)
        .filter(|item| std::future::ready(item.is_ok()));
    assert_eq!(items.count().await, yielded.load(Relaxed));
}

#[tokio::test(start_paused = true)]
async fn queued_tells_name_the_total_and_make_idle_connections_return_their_credit() {
    let mut star = Star::new(1, 1000.0, |config| config.total_memory(256 << 20));
    star.server.on_call_bytes("put", async |_, _| Ok::<_, String>("")).unwrap();
    for _ in 0..20 {
        star.client().await.call_shared("put", zeros(MIB)).await.unwrap();
    }
    sleep(3 * SECOND).await;
    let away = star.server.peer_at("127.0.0.1:1").unwrap();
    let tell = |n: usize| away.tell(RemoteTell::new(format!("/{}", n % 8), "", zeros(MIB))).err();
    let refusal = (0..256).find_map(tell);
    assert!(matches!(refusal, Some(SendError::Full { scope: BudgetScope::Memory, .. })));
    let before = star.server.used_memory();
    sleep(3 * SECOND).await;
    assert!(before - star.server.used_memory() > 5 * MIB as u64);
}

/// Each blocked stream asks for 256 KiB of credit, so together they ask for more than 4 GiB.
#[tokio::test(start_paused = true)]
async fn the_credit_for_a_broadcast_to_many_subscriptions_is_returned() {
    const NEWS: Feed<(), ByteBuf> = Feed::new("news");
    let pair = Pair::new(Some(32 << 30), 1000, MS(2)).await;
    let news = watch::Sender::new(());
    NEWS.serve_with(&pair.server, news.clone(), async |news, _, ()| {
        Ok(stream::unfold(news.subscribe(), async |mut news| {
            news.changed().await.ok()?;
            Some((vec![0; 20 * KIB].into(), news))
        }))
    })
    .unwrap();
    let idle = pair.client.used_memory();
    let subscribe =
        async |_| NEWS.subscribe(&pair.client, pair.server.address(), &()).await.unwrap();
    let subscriptions = join_all((0..24_000).map(subscribe)).await;
    news.send(()).unwrap();
    sleep(SECOND).await;
    drop(subscriptions);
    sleep(120 * SECOND).await;
    // An idle connection keeps the credit for a few congestion windows.
    let used = pair.client.used_memory();
    assert!(used <= idle + 16 * MIB as u64, "{used} B, and {idle} B when idle");
}
