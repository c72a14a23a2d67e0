//! Subscriptions share the application's runtime and its locks.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use cluster_quic::handles::Subscription;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Feed, InProcessNetwork, Runtime};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize, Serializer};
use serde_bytes::ByteBuf;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, advance, sleep, timeout};

use crate::{MS, SECOND};

/// A client and a server.
fn in_process(runtime: Runtime) -> [ClusterTransport; 2] {
    let network = InProcessNetwork::new();
    let config = Config::builder("test").runtime(runtime).build().unwrap();
    ["client", "server"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_stalled_subscriber_does_not_make_its_stream_hold_a_lock() {
    const ROWS: Feed<usize, ByteBuf> = Feed::new("rows");
    async fn row(database: Arc<Mutex<()>>, len: usize) -> ByteBuf {
        let _connection = database.lock().await;
        sleep(MS(1)).await;
        vec![0; len].into()
    }

    for len in [100, 1000, 10_000, 40_000] {
        let simulation = Simulation::new(1, Link::new().delay(MS(1)));
        let config = Config::builder("test").stream_window(256 << 10).build().unwrap();
        let [client, server] =
            ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
        let database = Arc::new(Mutex::new(()));
        ROWS.serve_with(&server, Arc::clone(&database), async |database, _, len| {
            Ok(stream::repeat(database).then(move |database| row(database, len)))
        })
        .unwrap();
        let _stalled = ROWS.subscribe(&client, server.address(), &len).await.unwrap();
        sleep(20 * SECOND).await;
        // A stream that flow control had not stopped would hold the lock too.
        assert!(database.try_lock().is_ok(), "with items of {len} bytes");
    }
}

#[tokio::test]
async fn a_shutdown_soon_ends_a_feed_that_computes_its_items() {
    const SLOW: Feed<(), ()> = Feed::new("slow");
    let [client, server] = in_process(Runtime::Current);
    let yielded = Arc::new(AtomicUsize::new(0));
    SLOW.serve_with(&server, Arc::clone(&yielded), move |yielded, _, ()| async move {
        Ok(stream::repeat_with(move || {
            std::thread::sleep(MS(5));
            yielded.fetch_add(1, Relaxed);
        }))
    })
    .unwrap();
    let items = SLOW.subscribe(&client, server.address(), &()).await.unwrap();
    server.shutdown(10 * SECOND).await;
    let received = items.filter_map(async |item| item.ok()).count().await;
    assert_eq!(received, yielded.load(Relaxed));
    assert!(received < 200, "{received} items");
}

#[tokio::test(start_paused = true)]
async fn each_stream_may_compute_for_250_ms_of_a_shutdown_beside_its_longest_poll() {
    /// The request has the number of pages, and the milliseconds that each takes. A page has ten items.
    const PAGES: Feed<(usize, u64), ()> = Feed::new("pages");
    let [client, server] = in_process(Runtime::Current);
    let (start, started) = watch::channel(());
    PAGES
        .serve_with(&server, started, async |mut started, _, (pages, millis)| {
            let page = move |_| {
                // Moves the clock without yielding, as work does.
                advance(MS(millis)).now_or_never();
                stream::repeat(()).take(10)
            };
            let items = stream::iter(0..pages).flat_map(page);
            Ok(async move { started.changed().map(|_| items).await }.flatten_stream())
        })
        .unwrap();
    let requests = [(100, 50), (100, 0), (4, 60), (100, 100)];
    let feeds =
        join_all(requests.iter().map(|it| PAGES.subscribe(&client, server.address(), it))).await;
    start.send(()).unwrap();
    let report = server.shutdown(30 * SECOND).await;
    let count = async |feed: Result<Subscription<_>, _>| {
        feed.unwrap().filter_map(async |item| item.ok()).count().await
    };
    assert_eq!(join_all(feeds.into_iter().map(count)).await, [51, 1000, 40, 31]);
    assert_eq!(report.interrupted_subscriptions, 2);
}

#[tokio::test(start_paused = true)]
async fn other_work_after_a_stream_has_yielded_takes_none_of_its_250_ms() {
    const ITEMS: Feed<(), u32> = Feed::new("items");
    let [client, server] = in_process(Runtime::Current);
    let (start, started) = watch::channel(());
    ITEMS
        .serve_with(&server, started, async |mut started, _, ()| {
            let items = stream::iter(0..100).then(async |n| {
                if n == 1 {
                    tokio::spawn(async { advance(MS(300)).now_or_never() });
                    yield_now().await;
                }
                n
            });
            Ok(async move { started.changed().map(|_| items).await }.flatten_stream())
        })
        .unwrap();
    let items = ITEMS.subscribe(&client, server.address(), &()).await.unwrap();
    start.send(()).unwrap();
    server.shutdown(30 * SECOND).await;
    assert_eq!(items.filter_map(async |item| item.ok()).count().await, 100);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_delivers_the_ready_items_of_merged_channels() {
    /// The request asks for every n-th item of four channels.
    const MERGED: Feed<usize, usize> = Feed::new("merged");
    for (step, rounds_before_shutdown) in [(1, 0), (3, 0), (200, 0), (3, 2), (3, 3), (3, 4)] {
        let [client, server] = in_process(Runtime::Current);
        let (start, started) = watch::channel(());
        MERGED
            .serve_with(&server, started, async |mut started, _, step| {
                let channels = stream::select_all((0..4).map(|_| {
                    let (sender, mut receiver) = mpsc::unbounded_channel();
                    (0..600).for_each(|item| sender.send(item).unwrap());
                    stream::poll_fn(move |cx| receiver.poll_recv(cx))
                }));
                let items = channels.filter(move |item| std::future::ready(item % step == 0));
                Ok(async move { started.changed().map(|_| items).await }.flatten_stream())
            })
            .unwrap();
        let items = MERGED.subscribe(&client, server.address(), &step).await.unwrap();
        start.send(()).unwrap();
        for _ in 0..rounds_before_shutdown {
            yield_now().await;
        }
        server.shutdown(30 * SECOND).await;
        let received = items.filter_map(async |item| item.ok()).count().await;
        assert_eq!(received, 2400 / step, "step {step}, {rounds_before_shutdown} rounds");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_soon_ends_a_slow_stream_of_pages_that_flow_control_holds_back() {
    const PAGES: Feed<(), ByteBuf> = Feed::new("pages").read_ahead(1024);
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let config = Config::builder("test").build().unwrap();
    let [client, server] =
        ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
    let page = |()| {
        advance(MS(50)).now_or_never();
        stream::repeat(ByteBuf::from([0; 1000])).take(10)
    };
    PAGES
        .serve(&server, move |_, ()| async move { Ok(stream::repeat(()).flat_map(page)) })
        .unwrap();
    let items = PAGES.subscribe(&client, server.address(), &()).await.unwrap();
    tokio::spawn(items.count());
    let begun = Instant::now();
    server.shutdown(30 * SECOND).await;
    assert!(begun.elapsed() < MS(600), "{:?}", begun.elapsed());
}

/// A server with 900 ready items shuts down, and is then `busy_for` some time. Returns how many items reach a subscriber that takes
/// `time_per_item`, and how long the shutdown takes.
async fn shutdown_with_a_backlog(busy_for: Duration, time_per_item: Duration) -> (usize, Duration) {
    const BACKLOG: Feed<(), ByteBuf> = Feed::new("backlog");
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let config = Config::builder("test").stream_window(64 << 10).build().unwrap();
    let [client, server] =
        ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
    let (start, started) = watch::channel(());
    BACKLOG
        .serve_with(&server, started, move |mut started, _, ()| async move {
            let items = async move {
                started.changed().await.unwrap();
                // Moves the clock without yielding, as other work on this thread would.
                advance(busy_for).now_or_never();
                stream::repeat(vec![0; 1000].into()).take(900)
            };
            Ok(items.flatten_stream())
        })
        .unwrap();
    let mut items = BACKLOG.subscribe(&client, server.address(), &()).await.unwrap();
    let reader = tokio::spawn(async move {
        let mut received = 0;
        while let Some(Ok(_)) = items.recv().await {
            received += 1;
            if !time_per_item.is_zero() {
                sleep(time_per_item).await;
            }
        }
        received
    });
    start.send(()).unwrap();
    let begun = Instant::now();
    server.shutdown(30 * SECOND).await;
    let took = begun.elapsed();
    (reader.await.unwrap(), took)
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_count_the_servers_own_delay_against_a_subscriber() {
    let (received, _) = shutdown_with_a_backlog(MS(300), Duration::ZERO).await;
    assert_eq!(received, 900);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_adds_up_its_short_waits_for_a_slow_subscriber() {
    let (received, took) = shutdown_with_a_backlog(Duration::ZERO, MS(2)).await;
    assert!(received < 900 && took < MS(500), "{received} items in {took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_light_feed_does_not_wait_for_all_busy_ones() {
    const BUSY: Feed<(), ByteBuf> = Feed::new("busy");
    /// Each item is the number of the busy feeds' items so far.
    const LIGHT: Feed<(), usize> = Feed::new("light");
    static BUSY_ITEMS: AtomicUsize = AtomicUsize::new(0);
    let [client, server] = in_process(Runtime::Current);
    BUSY.serve(&server, async |_, ()| {
        Ok(stream::repeat(vec![0; 40_000].into()).inspect(|_| _ = BUSY_ITEMS.fetch_add(1, Relaxed)))
    })
    .unwrap();
    let count = |()| yield_now().map(|()| BUSY_ITEMS.load(Relaxed));
    LIGHT.serve(&server, move |_, ()| async move { Ok(stream::repeat(()).then(count)) }).unwrap();

    let light = LIGHT.subscribe(&client, server.address(), &()).await.unwrap();
    let _busy = join_all((0..256).map(|_| BUSY.subscribe(&client, server.address(), &()))).await;
    let begin = BUSY_ITEMS.load(Relaxed);
    let counts = light.map(Result::unwrap).skip_while(|count| std::future::ready(*count < begin));
    let counts: Vec<_> =
        counts.take_while(|count| std::future::ready(*count < begin + 1000)).collect().await;
    let longest_wait = counts.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    assert!(longest_wait < 64, "it waited for {longest_wait} items");
}

#[tokio::test]
async fn an_isolated_node_encodes_a_broadcast_in_one_round_of_the_scheduler() {
    const NEWS: Feed<(), Item> = Feed::new("news");
    static ROUND: AtomicUsize = AtomicUsize::new(0);
    static ENCODED_IN: std::sync::Mutex<Vec<usize>> = std::sync::Mutex::new(Vec::new());

    #[derive(Serialize, Deserialize)]
    struct Item(#[serde(serialize_with = "note_round")] ByteBuf);

    fn note_round<S: Serializer>(bytes: &ByteBuf, to: S) -> Result<S::Ok, S::Error> {
        ENCODED_IN.lock().unwrap().push(ROUND.load(Relaxed));
        bytes.serialize(to)
    }

    let [client, server] = in_process(Runtime::Isolated);
    let news = watch::Sender::new(());
    NEWS.serve_with(&server, news.clone(), async |news, _, ()| {
        Ok(stream::unfold(news.subscribe(), async |mut news| {
            news.changed().await.ok()?;
            Some((Item(vec![0; 5000].into()), news))
        }))
    })
    .unwrap();
    let feeds = join_all((0..256).map(|_| NEWS.subscribe(&client, server.address(), &()))).await;
    let mut other_work = JoinSet::new();
    other_work.spawn(poll_fn(|cx| {
        ROUND.fetch_add(1, Relaxed);
        cx.waker().wake_by_ref();
        Poll::<()>::Pending
    }));
    news.send(()).unwrap();
    for feed in feeds {
        timeout(60 * SECOND, feed.unwrap().recv()).await.unwrap().unwrap().unwrap();
    }
    let rounds = ENCODED_IN.lock().unwrap();
    assert!(rounds[255] - rounds[0] < 4, "{rounds:?}");
}

/// The clock is real, because only that counts the time for which the subscriptions wait for their turns.
#[tokio::test]
async fn a_busy_server_delivers_the_ready_items_at_its_shutdown() {
    const BACKLOG: Feed<(), ByteBuf> = Feed::new("backlog");
    let network = InProcessNetwork::new();
    let config = Config::builder("test").build().unwrap();
    let [server, client] = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    let (start, started) = watch::channel(());
    BACKLOG
        .serve_with(&server, started, async |mut started, _, ()| {
            let items = stream::repeat(vec![0; 1000].into()).take(100);
            Ok(async move { started.changed().map(|_| items).await }.flatten_stream())
        })
        .unwrap();
    let subscribe = |_| BACKLOG.subscribe(&client, server.address(), &());
    let read = |feed: Result<Subscription<_>, _>| {
        tokio::spawn(feed.unwrap().take_while(|item| std::future::ready(item.is_ok())).count())
    };
    let readers = Vec::from_iter(join_all((0..2000).map(subscribe)).await.into_iter().map(read));
    start.send(()).unwrap();
    let _ = server.shutdown(30 * SECOND).await;
    let read: usize = join_all(readers).await.into_iter().map(Result::unwrap).sum();
    assert_eq!(read, 200_000);
}
