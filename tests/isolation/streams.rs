//! Byte streams and calls must not delay gossip, or each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ByteStream, CallError, Feed, Peer, Received};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize, Serializer};
use serde_bytes::ByteBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{NEVER, Nowhere, ProbedCluster, ProbedNode, keep_full, narrow, targets, tell};
use crate::delays::{Delays, SMALL};

/// Two nodes at the ends of a narrow link. The second one answers calls and reads streams.
async fn pair() -> (ProbedNode, ProbedNode, Peer) {
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let b = world.node(|c| c, Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    b.transport.on_call("len", |_: Peer, text: String| async move { text.len() }).unwrap();
    let read = |mut stream: ByteStream| async move {
        let mut buf = vec![0; 64 * 1024];
        while stream.read(&mut buf).await? > 0 {}
        Ok::<_, std::io::Error>(())
    };
    b.transport.on_stream("read", read).unwrap();
    let stalled = |stream: ByteStream| async move {
        std::future::pending::<()>().await;
        drop(stream);
    };
    b.transport.on_stream("stalled", stalled).unwrap();
    let peer = a.connect(&b).await;
    (a, b, peer)
}

/// Sends in four streams at full speed, and in one whose reader stands still.
async fn full_streams(peer: &Peer) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for name in ["read", "read", "read", "read", "stalled"] {
        let mut stream = peer.open_stream(name).await.unwrap();
        tasks.spawn(async move { while stream.write_all(&[0x5a; 64 * 1024]).await.is_ok() {} });
    }
    tasks
}

#[tokio::test(start_paused = true)]
async fn gossip_beside_everything_takes_as_long_as_beside_tells() {
    let mut delays = Vec::new();
    for everything in [false, true] {
        let (_a, mut b, peer) = pair().await;
        let _tells = keep_full(&peer, &targets(&peer), 16 * 1024);
        let mut calls = JoinSet::new();
        let mut _streams = JoinSet::new();
        if everything {
            _streams = full_streams(&peer).await;
            for _ in 0..256 {
                let peer = peer.clone();
                calls.spawn(async move {
                    let question = "x".repeat(2 * 1024);
                    while peer.call::<usize>("len", &question).within(10 * NEVER).await.is_ok() {}
                });
            }
        }
        // Wait until the connection has reached its speed.
        sleep(Duration::from_secs(2)).await;
        delays.push(Delays::of(SMALL, &peer, &mut b).await);
    }
    println!("beside tells {}; beside everything {}", delays[0], delays[1]);
    let most = delays[0].max() + Duration::from_millis(3);
    assert!(delays[1].max() <= most, "{} instead of {}", delays[1], delays[0]);
}

#[tokio::test(start_paused = true)]
async fn calls_go_before_streams_and_tells_get_their_turn() {
    let (_a, _b, peer) = pair().await;
    let _streams = full_streams(&peer).await;
    let _tells = keep_full(&peer, &targets(&peer)[..1], 1024);
    sleep(Duration::from_secs(2)).await;
    let handled = || peer.stats().tells().acknowledged_bytes;
    let (begin, before) = (Instant::now(), handled());
    let mut delays = Vec::new();
    for _ in 0..100 {
        let asked = Instant::now();
        assert_eq!(peer.call::<usize>("len", &"x".repeat(2_000)).await, Ok(2_000));
        delays.push(asked.elapsed());
        sleep(Duration::from_millis(20)).await;
    }
    delays.sort();
    assert!(
        delays[50] < Duration::from_millis(35),
        "calls took {:?}, {:?}",
        delays[50],
        delays[99]
    );
    // The link has 1.25 MB/s, and five senders take turns.
    let rate = (handled() - before) as f64 / begin.elapsed().as_secs_f64();
    println!("calls {:?}, at most {:?}; tells {rate:.0} bytes/s", delays[50], delays[99]);
    assert!(rate > 150_000.0, "{rate:.0} bytes of tells a second");
}

/// Gossip passes several tasks, and each of them waits behind all tasks that are ready.
#[tokio::test(start_paused = true)]
async fn a_task_waits_behind_few_of_many_calls_that_arrive_together() {
    static HANDLED: AtomicUsize = AtomicUsize::new(0);
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
    // Answers how many other handlers run before a task that has just become ready.
    let ahead = |_: Peer, (): ()| async {
        let before = HANDLED.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move { HANDLED.load(Ordering::Relaxed) - before }).await.unwrap()
    };
    b.transport.on_call("ahead", ahead).unwrap();
    let peer = a.connect(&b).await;
    let call = |peer: Peer| async move { peer.call::<usize>("ahead", &()).await.unwrap() };
    let calls: JoinSet<_> = (0..256).map(|_| call(peer.clone())).collect();
    let most = calls.join_all().await.into_iter().max().unwrap();
    assert!(most <= 32, "a task waited behind {most} calls");
}

/// All subscriptions become ready at once, for one item or for several full batches.
#[tokio::test(start_paused = true)]
async fn a_task_waits_behind_few_of_many_subscriptions() {
    static ENCODED: AtomicUsize = AtomicUsize::new(0);
    static MOST_AHEAD: AtomicUsize = AtomicUsize::new(0);

    #[derive(Clone, Serialize, Deserialize)]
    struct Item(#[serde(serialize_with = "count_items_ahead")] ByteBuf);

    /// Notes how many other items are encoded before a task runs that has just become ready.
    fn count_items_ahead<S: Serializer>(bytes: &ByteBuf, to: S) -> Result<S::Ok, S::Error> {
        let before = ENCODED.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            MOST_AHEAD.fetch_max(ENCODED.load(Ordering::Relaxed) - before, Ordering::Relaxed)
        });
        bytes.serialize(to)
    }

    /// So many items of that length, after a second.
    const ITEMS: Feed<(usize, usize), Item> = Feed::new("items");
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
    let items = async |_, (count, len)| {
        sleep(Duration::from_secs(1)).await;
        Ok(stream::repeat(Item(vec![0; len].into())).take(count).chain(stream::pending()))
    };
    ITEMS.serve(&b.transport, items).unwrap();
    a.connect(&b).await;
    for (count, len) in [(1, 2000), (4, 40_000)] {
        let subscribe = async |_| {
            let items = ITEMS.subscribe(&a.transport, b.transport.address(), &(count, len)).await;
            assert_eq!(items.unwrap().map(Result::unwrap).take(count).count().await, count);
        };
        join_all((0..256).map(&subscribe)).await;
        let most = MOST_AHEAD.swap(0, Ordering::Relaxed);
        assert!(most <= 32, "a task waited behind {most} items of {len} bytes");
    }
}

/// If questions were tells, their answers would wait behind the tells whose handlers wait for them.
#[tokio::test(start_paused = true)]
async fn the_handlers_of_a_thousand_tells_ask_the_sender_and_hear_within_a_second() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let b = world.silent(|c| c);
    world.join(&a, &b, &Pipe { delay: Duration::from_millis(1), ..Pipe::default() });
    a.transport.on_call("double", |_: Peer, n: u64| async move { 2 * n }).unwrap();
    let ask = |tell: Received| async move {
        let answer: u64 = tell.peer().call("double", &21_u64).await?;
        assert_eq!(answer, 42);
        Ok::<_, CallError>(())
    };
    b.transport.on_tell(ask).unwrap();
    let peer = a.connect(&b).await;
    let begin = Instant::now();
    for n in 0..1000 {
        peer.tell(tell(&format!("/user/target-{n}"), &[])).unwrap();
    }
    // Fails if a handler did.
    peer.flush().await.unwrap();
    println!("{:?}", begin.elapsed());
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}

/// A stream is as fast as its window allows: 256 KiB for each round trip of 20 ms.
#[tokio::test(start_paused = true)]
async fn a_stream_uses_its_whole_window() {
    const BYTES: usize = 20_000_000;
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let b = world.node(|c| c, Arc::new(Nowhere));
    world.join(&a, &b, &Pipe { delay: Duration::from_millis(10), ..Pipe::default() });
    let read = |mut stream: ByteStream| async move {
        let mut buf = vec![0; 64 * 1024];
        while stream.read(&mut buf).await? > 0 {}
        Ok::<_, std::io::Error>(())
    };
    b.transport.on_stream("read", read).unwrap();
    let mut stream = a.connect(&b).await.open_stream("read").await.unwrap();
    let begin = Instant::now();
    stream.write_all(&vec![0x5a; BYTES]).await.unwrap();
    stream.shutdown().await.unwrap();
    let rate = BYTES as f64 / begin.elapsed().as_secs_f64();
    println!("{rate:.0} bytes/s");
    assert!(rate > 0.9 * f64::from(256 * 1024) / 0.02, "{rate:.0} bytes/s");
}

/// The peer ends the connection, which was idle, while a question is on its way.
#[tokio::test(start_paused = true)]
async fn a_call_survives_the_end_of_an_idle_connection() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c.idle_release(None), Arc::new(Nowhere));
    let b = world.node(|c| c.idle_release(Some(Duration::from_secs(1))), Arc::new(Nowhere));
    world.join(&a, &b, &Pipe { delay: Duration::from_millis(40), ..narrow() });
    b.transport.on_call("len", |_: Peer, text: String| async move { text.len() }).unwrap();
    let peer = a.connect(&b).await;
    for millis in (700..1500).step_by(10) {
        sleep(Duration::from_millis(millis)).await;
        assert_eq!(peer.call::<usize>("len", "text").await, Ok(4), "after {millis} ms");
    }
    assert!(peer.stats().associations > 5, "the connection was released");
}

#[tokio::test(start_paused = true)]
async fn a_slowly_polled_open_stream_gets_its_turn() {
    let world = ProbedCluster::new();
    let a = world.node(|config| config.max_streams(1), Arc::new(Nowhere));
    let b = world.node(|config| config, Arc::new(Nowhere));
    b.transport.on_stream("idle", |stream: ByteStream| stream.closed()).unwrap();
    let peer = a.connect(&b).await;
    for peer in [peer.clone(), peer.clone()] {
        tokio::spawn(async move {
            while let Ok(_stream) = peer.open_stream("idle").await {
                sleep(Duration::from_millis(200)).await;
            }
        });
    }
    sleep(Duration::from_secs(1)).await;
    let mut opening = std::pin::pin!(peer.open_stream("idle"));
    let opened = loop {
        match timeout(Duration::from_millis(10), &mut opening).await {
            Ok(opened) => break opened,
            Err(_) => sleep(Duration::from_millis(150)).await,
        }
    };
    opened.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_quiet_feed_waits_for_little_of_many_busy_ones() {
    const BUSY: Feed<(), String> = Feed::new("busy");
    const QUIET: Feed<(), ()> = Feed::new("quiet");
    let (a, b, _) = pair().await;
    BUSY.serve(&b.transport, async |_, ()| Ok(stream::repeat("x".repeat(1000)))).unwrap();
    QUIET.serve(&b.transport, async |_, ()| Ok(stream::once(sleep(NEVER / 2)))).unwrap();
    let mut quiet = QUIET.subscribe(&a.transport, b.address(), &()).await.unwrap();
    let (due, mut readers) = (Instant::now() + NEVER / 2, JoinSet::new());
    for _ in 0..60 {
        let (node, to) = (a.transport.clone(), b.address().clone());
        readers.spawn(async move { BUSY.subscribe(&node, &to, &()).await.unwrap().count().await });
    }
    quiet.next().await.unwrap().unwrap();
    assert!(due.elapsed() < Duration::from_millis(700), "{:?}", due.elapsed());
}

/// A download's queue makes a LAN's round trip as long.
#[tokio::test(start_paused = true)]
async fn a_feed_fills_a_link_with_a_long_round_trip() {
    const FEED: Feed<usize, String> = Feed::new("feed");
    const RATE: f64 = 3e6;
    for (one_way, size) in [(20, 1000), (50, 1000), (50, 60_000)] {
        let world = ProbedCluster::new();
        let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
        let delay = Duration::from_millis(one_way);
        world.join(&a, &b, &Pipe { rate: Some(RATE), delay, ..Pipe::default() });
        FEED.serve(&b.transport, async |_, size| Ok(stream::repeat("x".repeat(size)))).unwrap();
        let mut feed = FEED.subscribe(&a.transport, b.address(), &size).await.unwrap();
        feed.by_ref().take_until(sleep(Duration::from_secs(3))).count().await;
        let items = feed.take_until(sleep(Duration::from_secs(1))).count().await;
        let share = (items * size) as f64 / RATE;
        assert!(share > 0.85, "{one_way} ms, {size} B: {share}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_saturating_feed_delays_another_by_about_a_round_trip() {
    const BULK: Feed<(), String> = Feed::new("bulk");
    const QUIET: Feed<(), ()> = Feed::new("quiet");
    const ONE_WAY: Duration = Duration::from_millis(50);
    const PERIOD: Duration = Duration::from_millis(130);
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
    world.join(&a, &b, &Pipe { rate: Some(1e6), delay: ONE_WAY, ..Pipe::default() });
    let (ticks, due) = watch::channel(());
    BULK.serve(&b.transport, async |_, ()| Ok(stream::repeat("x".repeat(1000)))).unwrap();
    let next_tick = async |mut due: watch::Receiver<()>| Some((due.changed().await.ok()?, due));
    QUIET
        .serve(&b.transport, move |_, ()| {
            std::future::ready(Ok(stream::unfold(due.clone(), next_tick)))
        })
        .unwrap();
    let mut quiet = QUIET.subscribe(&a.transport, b.address(), &()).await.unwrap();
    tokio::spawn(BULK.subscribe(&a.transport, b.address(), &()).await.unwrap().count());
    sleep(Duration::from_secs(3)).await;
    let mut delays = Vec::new();
    for _ in 0..21 {
        sleep(PERIOD).await;
        let sent = Instant::now();
        ticks.send(()).unwrap();
        quiet.next().await.unwrap().unwrap();
        delays.push(sent.elapsed());
    }
    let median = kit::percentile(delays, 50.0);
    assert!(median - ONE_WAY < (2 * ONE_WAY).mul_f64(1.2), "{median:?}");
}
