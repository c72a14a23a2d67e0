//! Each stream has the link's rate and latency, whatever the others do, and thousands can be open.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Poll, ready};
use std::time::Duration;

use cluster_quic::handles::Subscription;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterTransport, Config, Duplex, Feed, GossipTopic, Method, RemoteTell};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use interop::{Message, Server, TestClient, TestServer};
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, coop};
use tokio::time::{Instant, sleep, timeout};

use crate::{KIB, MIB, MS, SECOND};

/// Endless items of the requested length.
const BUSY: Feed<usize, ByteBuf> = Feed::new("busy");
/// The items that the test passes to it.
const MANUAL: Feed<(), ByteBuf> = Feed::new("manual");

struct Pair {
    client: ClusterTransport,
    server: ClusterTransport,
    grpc: TestClient<Channel>,
    subscribers: mpsc::UnboundedReceiver<mpsc::Sender<ByteBuf>>,
    _simulation: Simulation,
}

fn item(len: usize) -> ByteBuf {
    vec![0; len].into()
}

impl Pair {
    fn new(megabits_per_second: u64, rtt: Duration) -> Self {
        Self::with_config(megabits_per_second, rtt, Config::builder("test").build().unwrap())
    }

    fn with_config(megabits_per_second: u64, rtt: Duration, config: Config) -> Self {
        let simulation =
            Simulation::new(1, Link::new().delay(rtt / 2).rate(megabits_per_second * 125_000));
        let [client, server] =
            ["client", "server"].map(|host| simulation.start(config.clone(), host).unwrap());
        BUSY.serve(&server, async |_, len| Ok(stream::repeat(item(len)))).unwrap();
        let (subscribed, subscribers) = mpsc::unbounded_channel();
        MANUAL
            .serve_with(&server, subscribed, |subscribed, _, ()| async move {
                let (sender, mut items) = mpsc::channel(1);
                subscribed.send(sender).unwrap();
                Ok(stream::poll_fn(move |cx| items.poll_recv(cx)))
            })
            .unwrap();
        serve(&server, TestServer::new(Server::default())).unwrap();
        let grpc = TestClient::new(Channel::new(&client, server.address()));
        Self { client, server, grpc, subscribers, _simulation: simulation }
    }

    async fn busy(&self, len: usize) -> Subscription<ByteBuf> {
        BUSY.subscribe(&self.client, self.server.address(), &len).await.unwrap()
    }

    async fn manual(&mut self) -> (mpsc::Sender<ByteBuf>, Subscription<ByteBuf>) {
        let items = MANUAL.subscribe(&self.client, self.server.address(), &()).await.unwrap();
        (self.subscribers.recv().await.unwrap(), items)
    }

    async fn download(&self, request: Message) -> tonic::Streaming<Message> {
        self.grpc.clone().download(request).await.unwrap().into_inner()
    }
}

/// How many items come in the second after `warm_up`.
async fn rate<T, E: std::fmt::Debug>(
    items: impl stream::Stream<Item = Result<T, E>>,
    warm_up: Duration,
) -> usize {
    let mut items = Box::pin(items.map(Result::unwrap));
    items.by_ref().take_until(sleep(warm_up)).count().await;
    let count = items.take_until(sleep(SECOND)).count().await;
    println!("{count} items a second");
    count
}

fn endless() -> Message {
    Message { repeats: true, ..Message::new(0, &[62_500]) }
}

#[tokio::test(start_paused = true)]
async fn a_quiet_feed_passes_eight_busy_ones() {
    for len in [16 * KIB, MIB] {
        let mut pair = Pair::new(100, MS(20));
        let (sender, mut quiet) = pair.manual().await;
        let busy = join_all((0..8).map(|_| pair.busy(len))).await;
        let _readers: JoinSet<_> = busy.into_iter().map(StreamExt::count).collect();
        sleep(2 * SECOND).await;
        for _ in 0..10 {
            sleep(MS(100)).await;
            sender.send(item(100)).await.unwrap();
            timeout(MS(25), quiet.recv()).await.unwrap().unwrap().unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_stream_fills_a_long_link() {
    // An item has half a megabit.
    let pair = Pair::new(1000, MS(80));
    assert!(rate(pair.busy(62_500).await, 2 * SECOND).await / 2 >= 850);
    assert!(rate(pair.download(endless()).await, SECOND).await / 2 >= 850);
}

#[tokio::test(start_paused = true)]
async fn quiet_watches_keep_nothing_from_a_download() {
    let pair = Pair::new(400, MS(20));
    let watch = async |_| {
        let mut watch =
            pair.download(Message { sleep_ms: 1 << 30, ..Message::new(0, &[64 << 10; 32]) }).await;
        watch.by_ref().take(32).count().await;
        watch
    };
    let _watches = join_all((0..50).map(watch)).await;
    sleep(600 * SECOND).await;
    assert!(rate(pair.download(endless()).await, SECOND).await / 2 >= 340);
}

#[tokio::test(start_paused = true)]
async fn small_items_share_their_writes() {
    const ECHO: Duplex<(), (), ByteBuf> = Duplex::new("small");
    let pair = Pair::new(100, MS(20));
    ECHO.serve(&pair.server, |_, (), _items, mut out| async move {
        loop {
            out.send(&item(100)).await?;
        }
    })
    .unwrap();
    let (_sender, items) = ECHO.open(&pair.client, pair.server.address(), &()).await.unwrap();
    assert!(rate(items, SECOND).await >= 80_000);
}

#[tokio::test(start_paused = true)]
async fn a_grpc_stream_takes_one_round_trip() {
    let mut pair = Pair::new(1000, MS(20));
    rate(pair.download(endless()).await, MS(0)).await;
    sleep(SECOND).await;
    let download = async { pair.download(Message::new(0, &[64 << 10; 16])).await.count().await };
    assert_eq!(timeout(MS(35), download).await, Ok(16));
    let begun = Instant::now();
    let requests = stream::iter([Message::new(0, &[1])]).chain(stream::pending());
    pair.grpc.duplex(requests).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert!(begun.elapsed() < MS(25));
}

#[tokio::test(start_paused = true)]
async fn an_unread_stream_buffers_as_much_as_tonic_does() {
    let mut pair = Pair::new(1000, MS(2));
    let (sender, items) = pair.manual().await;
    for _ in 0..2 * KIB {
        timeout(SECOND, sender.send(item(KIB))).await.unwrap().unwrap();
    }
    drop(sender);
    assert_eq!(items.map(Result::unwrap).count().await, 2 * KIB);
}

#[tokio::test(start_paused = true)]
async fn a_drain_delivers_the_unread_rest_of_a_finished_stream() {
    let pair = Pair::new(1000, MS(2));
    let unread = pair.download(Message::new(0, &[50 << 10; 10])).await;
    let report = pair.server.shutdown(10 * SECOND).await;
    assert!(report.is_clean() && report.took < SECOND, "{report:?}");
    sleep(SECOND).await;
    assert_eq!(unread.map(Result::unwrap).count().await, 10);
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_grpc_streams_of_each_kind_are_open_at_once() {
    let pair = Pair::new(1000, MS(2));
    let watch = |_| pair.download(Message { sleep_ms: 5000, ..Message::new(0, &[1]) });
    let duplex = async |_| pair.grpc.clone().duplex(stream::pending()).await.unwrap();
    let opening =
        async { tokio::join!(join_all((0..10_000).map(watch)), join_all((0..10_000).map(duplex))) };
    let (watches, _duplexes) = timeout(2 * SECOND, opening).await.unwrap();
    assert_eq!(stream::iter(watches).flatten().map(Result::unwrap).count().await, 10_000);
}

/// One message that uses tokio's budget, as the body of every unary RPC does if tokio-stream has its feature `rt`.
fn budgeted_message() -> impl stream::Stream<Item = Message> {
    let mut message = Some(Message::new(100, &[]));
    stream::poll_fn(move |cx| {
        ready!(coop::poll_proceed(cx)).made_progress();
        Poll::Ready(message.take())
    })
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_task_budget_turns_no_rpc_into_a_stream() {
    let config = Config::builder("test").total_memory(512 << 20).build().unwrap();
    let pair = Pair::with_config(1000, MS(2), config);
    let rpc = async |_| pair.grpc.clone().upload(budgeted_message()).await;
    let successes = join_all((0..10_000).map(rpc)).await.into_iter().flatten().count();
    let stats = pair.client.peer_stats(pair.server.address()).unwrap().calls;
    assert_eq!((successes, stats.made, stats.streams_opened), (10_000, 10_000, 0));
}

#[tokio::test(start_paused = true)]
async fn a_ready_poll_passes_five_thousand_long_ones() {
    let pair = Pair::new(1000, MS(20));
    let poll = |sleep_ms| {
        let mut client = pair.grpc.clone();
        async move { client.unary(Message { sleep_ms, ..Message::default() }).await.unwrap() }
    };
    let long: JoinSet<_> = (0..5000).map(|_| poll(60_000)).collect();
    sleep(SECOND).await;
    timeout(MS(25), poll(0)).await.unwrap();
    timeout(60 * SECOND, long.join_all()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn long_polls_that_time_out_hold_back_no_later_ones() {
    const POLL: Method<u64, ()> = Method::new("poll");
    let pair = Pair::new(1000, MS(20));
    POLL.serve(&pair.server, async |_, millis| {
        sleep(MS(millis)).await;
        Ok(())
    })
    .unwrap();
    let poll = |millis| POLL.call(&pair.client, pair.server.address(), &millis);
    let mut long = JoinSet::new();
    for _ in 0..30 {
        long.extend((0..100).map(|_| poll(60_000)));
        sleep(SECOND).await;
        timeout(MS(25), poll(0)).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_beyond_the_servers_memory_waits_at_the_caller() {
    const PUT: Method<ByteBuf, ()> = Method::new("put");
    let network = cluster_quic::InProcessNetwork::new();
    let config = Config::builder("test").total_memory(256 << 20).build().unwrap();
    let [client, server] = ["client", "server"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    PUT.serve(&server, async |_, _| {
        sleep(MS(100)).await;
        Ok(())
    })
    .unwrap();
    let put = |_| PUT.call(&client, server.address(), &item(15 * KIB));
    let burst = (0..12_000).map(put).collect::<JoinSet<_>>();
    let other = Method::<(), ()>::new("other");
    other.serve(&server, async |_, ()| Ok(())).unwrap();
    for _ in 0..100 {
        sleep(MS(5)).await;
        other.call(&client, server.address(), &()).await.unwrap();
    }
    assert_eq!(burst.join_all().await.into_iter().find_map(Result::err), None);
}

#[tokio::test(start_paused = true)]
async fn calls_recover_from_an_overload_in_which_none_succeeds() {
    const QUERY: Method<(), ()> = Method::new("query");
    let (pair, begin) = (Pair::new(1000, MS(2)), Instant::now());
    let pool = std::sync::Arc::new(tokio::sync::Semaphore::new(2));
    QUERY
        .serve_with(&pair.server, pool, async |pool, _, ()| {
            for _ in 0..4 {
                let _connection = pool.acquire().await;
                sleep(MS(10)).await;
            }
            Ok(())
        })
        .unwrap();
    let caller = async |_| {
        let mut successes = 0;
        while begin.elapsed() < 60 * SECOND {
            match QUERY.call(&pair.client, pair.server.address(), &()).await {
                Ok(()) => successes += 1,
                Err(_) => sleep(SECOND).await,
            }
        }
        successes
    };
    // The pool serves 50 calls a second.
    let successes: u32 = join_all((0..1000).map(caller)).await.iter().sum();
    assert!(successes > 2000, "{successes}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_subscriptions_opens_on_a_new_connection() {
    const ROWS: Feed<(), ByteBuf> = Feed::new("rows");
    let simulation = Simulation::new(1, Link::new().delay(MS(1)));
    let start = |host| simulation.start(Config::builder("test").build().unwrap(), host).unwrap();
    let [client, server] = ["client", "server"].map(start);
    let rows = || stream::repeat(item(1000)).take(40).chain(stream::pending());
    ROWS.serve(&server, move |_, ()| async move { Ok(rows()) }).unwrap();
    let subscribe = |_| ROWS.subscribe(&client, server.address(), &());
    let opened = join_all((0..9000).map(subscribe)).await;
    assert_eq!(opened.iter().find_map(|result| result.as_ref().err()), None);
}

#[tokio::test(start_paused = true)]
async fn a_peer_with_a_few_more_lanes_can_use_them_all() {
    const BEAT: GossipTopic<()> = GossipTopic::new("beat");
    for (more, fewer) in [(9, 8), (5, 4), (16, 14), (16, 15)] {
        let simulation = Simulation::new(1, Link::new().delay(MS(1)));
        let config = |lanes| Config::builder("test").tell_lanes(lanes).build().unwrap();
        let sender = simulation.start(config(more), "sender").unwrap();
        let receiver = simulation.start(config(fewer), "receiver").unwrap();
        BEAT.serve(&receiver, |_, ()| {}).unwrap();
        BEAT.send(&sender, receiver.address(), &()).unwrap();
        sleep(SECOND).await;
        receiver.on_tell(|_| sleep(MS(1))).unwrap();
        let peer = sender.peer(receiver.address()).unwrap();
        for target in 0..64 {
            peer.tell(RemoteTell::new(format!("/{target}"), "", [0])).unwrap();
        }
        timeout(SECOND, peer.flush()).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn items_that_are_ready_one_at_a_time_share_their_writes() {
    const COUNT: Feed<(), u32> = Feed::new("count");
    let pair = Pair::new(100, MS(20));
    let after_yield = |n| tokio::task::yield_now().map(move |()| n);
    COUNT
        .serve(
            &pair.server,
            move |_, ()| async move { Ok(stream::iter(0..40_000).then(after_yield)) },
        )
        .unwrap();
    let items = COUNT.subscribe(&pair.client, pair.server.address(), &()).await.unwrap();
    let numbers: Vec<_> = timeout(SECOND / 2, items.map(Result::unwrap).collect()).await.unwrap();
    assert!(numbers.into_iter().eq(0..40_000));
}

/// Shuts the server down after `delay`, and checks that a stalled subscriber gets all `items` that were yielded. Returns their number.
async fn yielded_until_shutdown<S>(items: fn() -> S, delay: Duration) -> usize
where
    S: stream::Stream<Item = ByteBuf> + Send + 'static,
{
    const ITEMS: Feed<(), ByteBuf> = Feed::new("items");
    let config = Config::builder("test").stream_window(256 << 10).build().unwrap();
    let pair = Pair::with_config(100, MS(2), config);
    let yielded = Arc::new(AtomicUsize::new(0));
    let handler = move |yielded: Arc<AtomicUsize>, _, ()| async move {
        Ok(items().inspect(move |_| _ = yielded.fetch_add(1, Relaxed)).chain(stream::pending()))
    };
    ITEMS.serve_with(&pair.server, Arc::clone(&yielded), handler).unwrap();
    let subscription = ITEMS.subscribe(&pair.client, pair.server.address(), &()).await.unwrap();
    sleep(delay).await;
    pair.server.shutdown(10 * SECOND).await;
    let received = subscription.filter_map(async |item| item.ok()).count().await;
    assert_eq!(received, yielded.load(Relaxed));
    received
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_delivers_a_burst_behind_small_items_that_are_held_back() {
    let items = || {
        let small = stream::iter(0..541).then(|_| sleep(MS(1)).map(|()| item(490)));
        small.chain(stream::iter([1000; 57].into_iter().chain([191 * KIB]).map(item)))
    };
    assert!(yielded_until_shutdown(items, 3 * SECOND).await > 500);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_soon_ends_a_feed_that_yields_between_its_items() {
    let items = || stream::repeat(()).then(|()| tokio::time::advance(MS(1)).map(|()| item(1)));
    assert!(yielded_until_shutdown(items, MS(100)).await < 500);
}
