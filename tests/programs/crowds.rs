//! Many subscriptions and readers at a node's total, in numbers and sizes that are drawn from a seed.

use std::borrow::Cow;

use cluster_quic::handles::Subscription;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Duplex, Feed, Method};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use kit::star::Star;
use kit::{Random, seeds};
use serde::{Deserialize, Deserializer, Serialize};
use serde_bytes::ByteBuf;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{KIB, MIB, MS, SECOND};

const TOTAL_BYTES: usize = 256 * MIB;

fn over_seeds<F: Future<Output = ()>>(name: &str, program: impl Fn(Random) -> F + Sync) {
    let run = |seed| {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(program(Random::new(seed)));
    };
    seeds::over_seeds(name, 2, run, |_| String::new());
}

/// A server and so many clients, each with the least total.
fn nodes(clients: usize) -> (Simulation, ClusterTransport, Vec<ClusterTransport>) {
    let simulation = Simulation::new(1, Link::new().delay(MS(1)).rate(1_250_000_000));
    let config = Config::builder("test").total_memory(TOTAL_BYTES as u64).build().unwrap();
    let start = |host: &str| simulation.start(config.clone(), host).unwrap();
    let server = start("server");
    let clients = (0..clients).map(|n| start(&format!("client-{n}"))).collect();
    (simulation, server, clients)
}

static ZEROS: [u8; 4 * MIB] = [0; 4 * MIB];

/// It takes no memory until it is encoded.
#[derive(Serialize, Deserialize)]
struct Value(
    #[serde(serialize_with = "serde_bytes::serialize", deserialize_with = "owned")]
    Cow<'static, [u8]>,
);

fn owned<'de, D: Deserializer<'de>>(from: D) -> Result<Cow<'static, [u8]>, D::Error> {
    Ok(ByteBuf::deserialize(from)?.into_vec().into())
}

const NEWS: Feed<(), Value> = Feed::new("news");

/// Each of the `subscriptions` gets a note and then `len` bytes, at the same moment.
async fn broadcast(
    server: &ClusterTransport,
    clients: &[ClusterTransport],
    subscriptions: usize,
    len: usize,
) -> Vec<Subscription<Value>> {
    let (start, started) = watch::channel(());
    NEWS.serve_with(server, started, move |mut started, _, ()| async move {
        let items = stream::once(async move {
            started.changed().await.unwrap();
            stream::iter([10, len].map(|len| Value(Cow::Borrowed(&ZEROS[..len]))))
        });
        Ok(items.flatten())
    })
    .unwrap();
    let subscribe = |client| NEWS.subscribe(client, server.address(), &());
    let feeds = join_all(clients.iter().cycle().take(subscriptions).map(subscribe)).await;
    start.send(()).unwrap();
    feeds.into_iter().map(Result::unwrap).collect()
}

async fn shared_value_stays_within_the_total(clients: usize, subscriptions: usize, len: usize) {
    let (_simulation, server, clients) = nodes(clients);
    let feeds = broadcast(&server, &clients, subscriptions, len).await;
    let read = |feed: Subscription<_>| {
        feed.fold(0, async |sum, item: Result<Value, _>| sum + item.unwrap().0.len())
    };
    let readers: JoinSet<_> = feeds.into_iter().map(read).collect();
    let watch = async {
        loop {
            sleep(MS(1)).await;
            assert!(
                server.used_memory() <= TOTAL_BYTES as u64,
                "{} MiB",
                server.used_memory() >> 20
            );
        }
    };
    tokio::select! {
        read = timeout(30 * SECOND, readers.join_all()) => assert_eq!(read.unwrap(), vec![10 + len; subscriptions]),
        () = watch => {}
    }
}

#[tokio::test(start_paused = true)]
async fn six_hundred_subscriptions_share_a_value() {
    shared_value_stays_within_the_total(1, 600, MIB).await;
}

#[test]
fn generated_broadcasts_stay_within_the_total() {
    over_seeds("generated_broadcasts", async |mut random| {
        let len = random.pick(&[100 * KIB, MIB, 4 * MIB]);
        shared_value_stays_within_the_total(random.pick(&[3, 50]), 320 * MIB / len, len).await;
    });
}

#[tokio::test(start_paused = true)]
async fn items_that_wait_for_memory_can_be_read_in_any_order_and_do_not_hold_up_a_shutdown() {
    let (_simulation, server, clients) = nodes(1);
    let mut feeds = broadcast(&server, &clients, 400, MIB).await;
    for n in [399, 0, 350] {
        assert_eq!(timeout(SECOND, feeds[n].by_ref().map(Result::unwrap).count()).await, Ok(2));
    }
    let report = server.shutdown(60 * SECOND).await;
    assert!(report.took < 5 * SECOND && report.interrupted_subscriptions > 0, "{report:?}");
}

#[test]
fn generated_duplex_broadcasts_stay_within_the_total() {
    const CHAT: Duplex<(), (), Value> = Duplex::new("chat");
    over_seeds("generated_duplex_broadcasts", async |mut random| {
        let len = random.pick(&[MIB, 4 * MIB]);
        let (_simulation, server, clients) = nodes(random.pick(&[10, 50]));
        let (start, started) = watch::channel(());
        CHAT.serve_with(&server, started, move |mut started, _, (), _items, mut out| async move {
            started.changed().await.unwrap();
            Ok(out.send(&Value(Cow::Borrowed(&ZEROS[..len]))).await?)
        })
        .unwrap();
        let open = |client| CHAT.open(client, server.address(), &());
        let streams = join_all(clients.iter().cycle().take(600 * MIB / len).map(open)).await;
        start.send(()).unwrap();
        for stream in streams {
            sleep(MS(1)).await;
            assert!(
                server.used_memory() <= TOTAL_BYTES as u64,
                "{} MiB",
                server.used_memory() >> 20
            );
            let (_sender, mut items) = stream.unwrap();
            assert_eq!(items.recv().await.unwrap().unwrap().0.len(), len);
        }
    });
}

async fn feeds_are_opened_first_and_read_later(feeds: usize, rows: usize, len: usize) {
    const ROWS: Feed<(), ByteBuf> = Feed::new("rows").finite();
    let (_simulation, server, clients) = nodes(1);
    ROWS.serve(
        &server,
        move |_, ()| async move { Ok(stream::repeat(vec![0; len].into()).take(rows)) },
    )
    .unwrap();
    let mut opened = Vec::new();
    for n in 0..feeds {
        let feed = ROWS.subscribe(&clients[0], server.address(), &()).await;
        opened.push(feed.unwrap_or_else(|error| panic!("feed {n}: {error}")));
    }
    assert!(clients[0].used_memory() <= TOTAL_BYTES as u64);
    assert_eq!(stream::iter(opened).flatten().map(Result::unwrap).count().await, feeds * rows);
}

#[tokio::test(start_paused = true)]
async fn four_thousand_short_feeds_are_opened_first() {
    feeds_are_opened_first_and_read_later(4000, 20, 1000).await;
}

#[test]
fn generated_feeds_that_fit_can_be_opened_first() {
    over_seeds("generated_feeds_that_fit", async |mut random| {
        let (bytes, len) =
            (random.pick(&[17_000, 20_000, 40_000]), random.pick(&[200, 3000, 8000]));
        feeds_are_opened_first_and_read_later(80_000_000 / bytes, bytes / len, len).await;
    });
}

const FETCH: Method<usize, ByteBuf> = Method::new("fetch");

fn fetch_server() -> Star {
    let star = Star::new(1, 100.0, |config| config.total_memory(TOTAL_BYTES as u64));
    let fetch = async |_, len| {
        sleep(MS(5)).await;
        Ok(vec![0; len].into())
    };
    FETCH.serve(&star.server, fetch).unwrap();
    star
}

/// Adds `readers` that each ask for 128 MiB in responses of `len` bytes, and crash.
async fn stall(star: &mut Star, readers: usize, len: usize) -> impl Sized + use<> {
    let mut fetches = JoinSet::new();
    for _ in 0..readers {
        let to = star.client().await.address().clone();
        fetches.extend((0..128 * MIB / len).map(|_| FETCH.call(&star.last(), &to, &len)));
        sleep(MS(50)).await;
        star.simulation.crash(star.last().address());
    }
    assert!(star.server.used_memory() > TOTAL_BYTES as u64 / 100 * 83);
    fetches
}

#[test]
fn generated_stalled_readers_let_small_calls_pass() {
    over_seeds("generated_stalled_readers", async |mut random| {
        let mut star = fetch_server();
        let to = star.bystander().await.address().clone();
        let bystander = star.last();
        FETCH.call(&bystander, &to, &10).await.unwrap();
        let _fetches = stall(&mut star, 20, random.pick(&[2 * MIB, 4 * MIB, 8 * MIB])).await;
        for len in [10, 3000, 20_000, 10] {
            let calls = join_all((0..3).map(|_| FETCH.call(&bystander, &to, &len).within(MS(100))));
            calls.await.into_iter().for_each(|response| assert_eq!(response.unwrap().len(), len));
        }
    });
}
