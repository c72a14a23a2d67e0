//! Loads that do not fit keep a simulated node's heap within its total, and `used_memory` near that heap.
//!
//! Each case has a process of its own, because it counts all allocations.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Entity, EntityKind, Instance};
use cluster_quic::errors::Limit;
use cluster_quic::tonic::Channel;
use cluster_quic::{ClusterTransport, Config, Duplex, Feed, InProcessNetwork, Method, MethodError};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use interop::{Message, TestClient, TestServer};
use kit::process::child;
use kit::star::Star;
use kit::{Random, seeds};
use serde_bytes::ByteBuf;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Code;

use crate::ALLOCATED;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const TOTAL_BYTES: usize = 256 * MIB;
const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

/// Waits, and then returns so many bytes.
const READ: Method<usize, ByteBuf> = Method::new("read");
/// Each sends so many items of a length, and then stays open.
const WATCH: Feed<(usize, usize), ByteBuf> = Feed::new("watch");
const SESSION: Duplex<(usize, usize), ByteBuf, ByteBuf> = Duplex::new("session");

macro_rules! in_child {
    ($($test:ident: $case:ident,)*) => {$(
        #[test]
        fn $test() {
            assert!(child(concat!("bound::", stringify!($case))).status().unwrap().success());
        }
    )*};
}

in_child! {
    a_burst_of_large_responses_stays_within_the_total: burst_of_one_client,
    the_bursts_of_many_clients_stay_within_the_total: bursts_of_many_clients,
    a_burst_of_feeds_that_are_all_read_stays_within_the_total: burst_of_feeds,
    idle_grpc_streams_are_counted_and_refused_beyond_their_share: idle_grpc_streams,
    unread_items_are_counted_and_hold_further_subscriptions_back: unread_items,
    quiet_subscriptions_that_all_begin_to_send_stay_within_the_total: quiet_subscriptions,
    quiet_grpc_streams_are_refused_beyond_the_client_s_total: quiet_grpc_streams,
    four_thousand_unread_feeds_all_arrive: unread_feeds,
    twenty_thousand_idle_subscriptions_open: idle_subscriptions,
    entities_for_ever_new_keys_stay_within_the_total: many_keys,
    nodes_without_a_total_share_the_default_one: shared_total,
    generated_loads_that_do_not_fit_stay_within_the_total: generated,
}

fn star(seed: u64) -> Star {
    let star = Star::new(seed, 10_000.0, |config| config.total_memory(TOTAL_BYTES as u64));
    serve(&star.server);
    star
}

fn serve(node: &ClusterTransport) {
    let read = async |_, len| {
        sleep(MS(50)).await;
        Ok(vec![0; len].into())
    };
    READ.serve(node, read).unwrap();
    let watch = async |_, (count, len)| {
        let items = stream::repeat_with(move || vec![0; len].into());
        Ok(items.take(count).chain(stream::pending()))
    };
    WATCH.serve(node, watch).unwrap();
    SESSION
        .serve(node, async |_, (count, len), mut requests, mut responses| {
            for _ in 0..count {
                let sending = responses.send(&vec![0; len].into());
                sending.await?;
            }
            requests.recv().await;
            Ok(())
        })
        .unwrap();
    cluster_quic::tonic::serve(node, TestServer::new(interop::Server::on_demand())).unwrap();
}

/// Crashes the `others` and drops what they have `kept`, so that only the heap of `node` is left. Checks that heap.
async fn check_heap(
    star: &Star,
    node: &ClusterTransport,
    others: Vec<ClusterTransport>,
    kept: impl Sized,
) {
    others.iter().for_each(|other| star.simulation.crash(other.address()));
    drop((others, kept));
    sleep(MS(400)).await;
    let (heap, used) = (ALLOCATED.current_usage(), node.used_memory() as usize);
    println!("the node has {} MiB, and counts {}", heap / MIB, used / MIB);
    assert!(heap <= TOTAL_BYTES);
    assert!(heap < TOTAL_BYTES / 3 || used.abs_diff(heap) <= heap / 4);
}

async fn check_server(mut star: Star, kept: impl Sized) {
    let clients = std::mem::take(&mut star.clients);
    check_heap(&star, &star.server, clients, kept).await;
}

/// All `clients` make so many `reads` of 1 MiB at once. Returns the most that the server has counted.
async fn burst(clients: usize, reads: usize) -> usize {
    let mut star = star(1);
    for _ in 0..clients {
        star.client().await;
    }
    let mut calls = JoinSet::new();
    for client in star.clients.iter().cycle().take(clients * reads) {
        let call = READ.call(client, star.server.address(), &MIB);
        calls.spawn(async { call.await.map(|bytes| bytes.len()) });
    }
    let mut peak = 0;
    while let Some(read) = calls.join_next().await {
        assert_eq!(read.unwrap(), Ok(MIB));
        peak = peak.max(star.server.used_memory() as usize);
    }
    println!(
        "{} MiB counted, and {} MiB with the clients",
        peak / MIB,
        ALLOCATED.peak_usage() / MIB
    );
    peak
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn burst_of_one_client() {
    burst(1, 800).await;
    assert!(ALLOCATED.peak_usage() <= TOTAL_BYTES);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn bursts_of_many_clients() {
    assert!(burst(30, 16).await <= TOTAL_BYTES);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn burst_of_feeds() {
    let mut star = star(1);
    star.client().await;
    let read = async |_| {
        let items = WATCH.subscribe(&star.last(), star.server.address(), &(2, MIB)).await.unwrap();
        items
            .take(2)
            .fold(0, async |peak, item| {
                assert_eq!(item.unwrap().len(), MIB);
                star.server.used_memory().max(peak)
            })
            .await
    };
    let peak = join_all((0..600).map(read)).await.into_iter().max().unwrap() as usize;
    assert!(peak <= TOTAL_BYTES, "{} MiB", peak / MIB);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn idle_grpc_streams() {
    let mut star = star(1);
    let mut results = Vec::new();
    for _ in 0..8 {
        star.client().await;
        let client = TestClient::new(Channel::new(&star.last(), star.server.address()));
        let watch = Message { sleep_ms: 1_000_000, ..Message::default() };
        for _ in 0..8 {
            let open = async |_| client.clone().download(watch.clone()).await;
            results.extend(join_all((0..500).map(open)).await);
        }
    }
    let refused = results.iter().filter_map(|result| result.as_ref().err());
    assert!(refused.clone().all(|status| status.code() == Code::ResourceExhausted));
    let open = results.len() - refused.count();
    println!("{open} streams are open");
    assert!((8000..32_000).contains(&open));
    check_server(star, results).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn unread_items() {
    // Here the small node subscribes.
    let mut star = star(1);
    star.client().await;
    let (subscriber, publisher) = (star.server.clone(), star.clients.remove(0));
    serve(&publisher);
    let subscribe = |count| WATCH.subscribe(&subscriber, publisher.address(), &(count, 16_000));
    let mut open = Vec::new();
    let refusal = loop {
        // The second item fills the window that the subscription has reserved.
        match timeout(20 * SECOND, subscribe(2)).await.unwrap() {
            Ok(subscription) if open.len() < 20_000 => open.push(subscription),
            result => break result.unwrap_err(),
        }
    };
    assert!(matches!(refusal, MethodError::Call { limit: Some(Limit::TotalMemory), .. }));
    assert!(refusal.is_unhandled() && open.len() > 4000, "{} are open", open.len());
    check_heap(&star, &subscriber, vec![publisher], ()).await;
    for subscription in &mut open {
        assert_eq!(subscription.recv().await.unwrap().unwrap().len(), 16_000);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn quiet_subscriptions() {
    const LATER: Feed<(), ByteBuf> = Feed::new("later");
    const PUBLISHERS: usize = 4;
    let mut star = star(1);
    let begin = tokio::time::Instant::now() + 60 * SECOND;
    let mut openings = Vec::new();
    for _ in 0..PUBLISHERS {
        star.client().await;
        let later = move |_, ()| async move {
            let items = stream::repeat_with(|| vec![0; 16_000].into()).take(3);
            let quiet =
                stream::once(tokio::time::sleep_until(begin)).flat_map(|()| stream::empty());
            Ok(quiet.chain(items).chain(stream::pending()))
        };
        let publisher = star.last();
        LATER.serve(&publisher, later).unwrap();
        let subscribe = |_| LATER.subscribe(&star.server, publisher.address(), &());
        openings.extend((0..20_000 / PUBLISHERS).map(subscribe));
    }
    let (open, refused): (Vec<_>, Vec<_>) =
        join_all(openings).await.into_iter().partition(Result::is_ok);
    println!("{} are open", open.len());
    tokio::time::sleep_until(begin + 10 * SECOND).await;
    assert!(star.server.used_memory() <= TOTAL_BYTES as u64, "{}", star.server.used_memory());
    assert!(open.len() > 5000);
    for refusal in refused {
        assert!(matches!(refusal, Err(MethodError::Call { limit: Some(Limit::TotalMemory), .. })));
    }
    check_server(star, ()).await;
    drop(open);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn quiet_grpc_streams() {
    let mut star = star(1);
    star.client().await;
    serve(&star.last());
    let client = TestClient::new(Channel::new(&star.server, star.last().address()));
    let watch = Message { sleep_ms: 1_000_000, ..Message::default() };
    let mut open = Vec::new();
    for _ in 0..40 {
        let download = async |_| client.clone().download(watch.clone()).await.unwrap().into_inner();
        open.extend(join_all((0..500).map(download)).await);
    }
    let next = open.iter_mut().map(|stream| timeout(SECOND, stream.message()));
    let refusals = Vec::from_iter(join_all(next).await.into_iter().flatten());
    assert!(refusals.iter().all(|it| it.as_ref().unwrap_err().code() == Code::ResourceExhausted));
    // Each may receive 16 KiB.
    let quiet = open.len() - refusals.len();
    assert!((5000..TOTAL_BYTES / (16 * KIB)).contains(&quiet), "{quiet} are open");
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn unread_feeds() {
    let mut star = star(1);
    star.client().await;
    let publisher = star.last();
    serve(&publisher);
    let subscribe = |_| WATCH.subscribe(&star.server, publisher.address(), &(1, 20_000));
    let open = join_all((0..4000).map(subscribe)).await;
    sleep(10 * SECOND).await;
    for subscription in open {
        assert_eq!(subscription.unwrap().recv().await.unwrap().unwrap().len(), 20_000);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn idle_subscriptions() {
    let mut star = star(1);
    let mut open = Vec::new();
    for _ in 0..5 {
        star.client().await;
        let subscribe = |_| WATCH.subscribe(&star.last(), star.server.address(), &(0, 0));
        open.extend(join_all((0..4000).map(subscribe)).await.into_iter().flatten());
    }
    let count = open.len();
    println!("{count} are open, with {} MiB at both ends", ALLOCATED.current_usage() / MIB);
    check_server(star, open).await;
    assert_eq!(count, 20_000);
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in a process of its own"]
async fn many_keys() {
    static HANDLED: AtomicU32 = AtomicU32::new(0);
    struct Empty;
    impl Entity for Empty {
        type Msg = ();
        async fn handle(&mut self, _: &Instance<Self>, (): ()) {
            HANDLED.fetch_add(1, Relaxed);
        }
    }
    let mut star = star(1);
    star.client().await;
    let join = async |node: &ClusterTransport, role| {
        let system = ActorSystem::create("demo", Default::default()).await.unwrap();
        let builder = Cluster::builder(&system, node).roles([role]);
        let cluster = builder.join([star.server.address().to_string()]).unwrap();
        cluster.joined().await.unwrap();
        let entities =
            cluster.entities(EntityKind::new("empty").role("owner"), async |_| Ok(Empty));
        (cluster, entities.unwrap())
    };
    let _owner = join(&star.server, "owner").await;
    let (sender, entities) = join(&star.last(), "sender").await;
    entities.get("first").unwrap().tell(());
    sleep(2 * SECOND).await;
    for key in 0..300_000 {
        entities.get(key.to_string()).unwrap().tell_when_ready(()).await.unwrap();
    }
    star.last().flush(star.server.address()).await.unwrap();
    assert_eq!(HANDLED.load(Relaxed), 300_001);
    check_server(star, (sender, entities)).await;
}

#[tokio::test]
#[ignore = "runs in a process of its own"]
async fn shared_total() {
    let network = InProcessNetwork::new();
    let start = |host, total: Option<u64>| {
        let config =
            total.into_iter().fold(Config::builder("demo"), |c, total| c.total_memory(total));
        ClusterTransport::in_process(config.build().unwrap(), &network, host).unwrap()
    };
    let [sender, other, apart] =
        [("a", None), ("b", None), ("c", Some(1 << 30))].map(|(host, total)| start(host, total));
    let away = sender.peer_at("away:1").unwrap();
    away.tell(cluster_quic::RemoteTell::new("/target", "", vec![0; MIB])).unwrap();
    assert!(other.used_memory() >= MIB as u64);
    assert_eq!(apart.used_memory(), 0);
}

#[test]
#[ignore = "runs in a process of its own"]
fn generated() {
    for seed in seeds::chosen(4) {
        println!("CLUSTER_QUIC_SEED={seed}");
        seeds::simulate(async || load_that_does_not_fit(seed).await);
    }
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Reads,
    Subscriptions,
    Sessions,
    Downloads,
}

/// Up to ten clients ask for several times the total. They read no item of their streams, and die during their reads.
async fn load_that_does_not_fit(seed: u64) {
    let (mut star, mut random) = (star(seed), Random::new(seed));
    let all = [Kind::Reads, Kind::Subscriptions, Kind::Sessions, Kind::Downloads];
    let kinds = [all[seed as usize % all.len()], random.pick(&all)];
    let clients = random.pick(&[1, 3, 10]);
    let len = random.pick(&[20 * KIB, 200 * KIB, MIB]);
    let count = (3 * TOTAL_BYTES / len).min(10_000) / clients;
    println!("{clients} clients with {count} {kinds:?} of {len} B");
    let mut tasks = JoinSet::new();
    for n in 0..clients {
        star.client().await;
        let (client, to) = (star.last(), star.server.address().clone());
        let kind = kinds[n % kinds.len()];
        for _ in 0..count {
            let (client, to) = (client.clone(), to.clone());
            tasks.spawn(async move {
                let open: Box<dyn Send> = match kind {
                    Kind::Reads => Box::new(READ.call(&client, &to, &len).await),
                    Kind::Subscriptions => Box::new(WATCH.subscribe(&client, &to, &(8, len)).await),
                    Kind::Sessions => {
                        let mut session = SESSION.open(&client, &to, &(8, len)).await;
                        if let Ok((requests, _)) = &mut session {
                            // The server has reserved the stream's first window, and counts it even while it is empty.
                            let _ = requests.send(&vec![0; 15 * KIB].into()).await;
                        }
                        Box::new(session)
                    }
                    Kind::Downloads => {
                        let mut client = TestClient::new(Channel::new(&client, &to));
                        let request = Message { repeats: true, ..Message::new(0, &[len as u64]) };
                        Box::new(client.download(request).await)
                    }
                };
                std::future::pending::<()>().await;
                drop(open);
            });
        }
        if let Kind::Reads = kind {
            sleep(MS(40)).await;
            star.simulation.crash(client.address());
        }
        sleep(SECOND / 2).await;
    }
    check_server(star, tasks).await;
}
