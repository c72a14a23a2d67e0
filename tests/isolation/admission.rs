//! A node with many clients decides on a request from its header. A slow or dead client delays only itself.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::errors::Limit;
use cluster_quic::simulation::Link;
use cluster_quic::{CallError, Duplex, Method, MethodError, Peer, Upload};
use futures_util::future::join_all;
use kit::star::Star;
use serde_bytes::ByteBuf;
use tokio::sync::{Barrier, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const MIB: usize = 1 << 20;
const MS: fn(u64) -> Duration = Duration::from_millis;
const SECOND: Duration = Duration::from_secs(1);

async fn instant(_: Peer, _: Bytes) -> Result<Bytes, String> {
    Ok(Bytes::new())
}

/// Each client keeps four calls of `len` bytes in flight.
async fn saturate(clients: usize, len: usize, megabits_per_second: f64) {
    let mut star = Star::new(1, megabits_per_second, |config| config);
    star.server.on_call_bytes("put", instant).unwrap();
    let (request, (results, mut ended)) = (Bytes::from(vec![0; len]), mpsc::unbounded_channel());
    let mut peers = Vec::new();
    for _ in 0..clients {
        peers.extend(vec![star.client().await; 4]);
    }
    let (begin, mut callers) = (Instant::now(), JoinSet::new());
    for peer in peers {
        let (request, results) = (request.clone(), results.clone());
        callers.spawn(async move {
            loop {
                let result = peer.call_shared("put", request.clone()).await;
                results.send((begin.elapsed(), result)).unwrap();
            }
        });
    }
    sleep(35 * SECOND).await;
    let ended = Vec::from_iter(std::iter::from_fn(|| ended.try_recv().ok()));
    let per_5s = |n| ended.iter().filter(|(at, end)| at.as_secs() / 5 == n && end.is_ok()).count();
    let share = |calls: usize, secs: f64| (calls * len) as f64 / secs / megabits_per_second / 125e3;
    println!("{:.2?}", Vec::from_iter((0..7).map(|n| share(per_5s(n), 5.0))));
    let goodput = share((3..7).map(per_5s).sum(), 20.0);
    let errors =
        ended.iter().filter(|(at, _)| at.as_secs() >= 15).flat_map(|(_, end)| end.as_ref().err());
    let (shed, late): (Vec<&CallError>, Vec<_>) = errors.partition(|error| error.is_unhandled());
    println!("goodput {goodput:.2}, {} shed, {} late", shed.len(), late.len());
    assert!(goodput > 0.85 && late.len() * 50 <= shed.len());
}

#[tokio::test(start_paused = true)]
async fn large_requests_beyond_the_link_s_capacity_take_turns() {
    saturate(50, MIB, 100.0).await;
}

/// These arrive whole without any credit.
#[tokio::test(start_paused = true)]
async fn requests_within_one_window_take_turns_too() {
    saturate(40, 200_000, 15.0).await;
}

/// So many clients each send a request over a slow link of their own, beside a quick client. Returns how many succeed, and when the
/// last one ends.
async fn send_slowly(clients: usize, limit: Duration) -> (usize, Duration) {
    let mut star = Star::new(1, 100.0, |config| config);
    star.server.on_call_bytes("put", instant).unwrap();
    let (request, mut slow) = (Bytes::from(vec![0; MIB]), Vec::new());
    for _ in 0..clients {
        slow.push(star.bystander().await);
        let link = Link::new().delay(MS(1)).rate(150_000).queue(20_000);
        star.simulation.set_link(star.last().address(), star.server.address(), link);
    }
    let (quick, begin) = (star.client().await, Instant::now());
    let put = |peer: &Peer, limit| peer.call_shared("put", request.clone()).within(limit);
    let slow: JoinSet<_> = slow.iter().map(|peer| put(peer, limit)).collect();
    let beside = async {
        loop {
            sleep(2 * SECOND).await;
            quick.call_shared("put", vec![0; 6 * MIB].into()).within(SECOND).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        results = slow.join_all() => (results.into_iter().flatten().count(), begin.elapsed()),
        never = beside => never,
    }
}

#[tokio::test(start_paused = true)]
async fn slow_senders_are_not_held_back_and_hold_nobody_back() {
    let (_, alone) = send_slowly(1, 60 * SECOND).await;
    assert_eq!(send_slowly(20, alone * 4 / 3).await.0, 20);
    assert_eq!(send_slowly(20, alone * 3 / 4).await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_method_s_excess_is_not_read() {
    const PUT: Method<ByteBuf, ()> = Method::new("put").max_concurrency(1);
    let mut star = Star::new(1, 1000.0, |config| config);
    PUT.serve(&star.server, async |_, _| pending().await).unwrap();
    let (peer, client, request) =
        (star.client().await, star.last(), ByteBuf::from(vec![0; 8 * MIB]));
    let call = |within| PUT.call(&client, star.server.address(), &request).within(within);
    // One runs, one waits, and two are read ahead.
    for _ in 0..4 {
        tokio::spawn(call(3600 * SECOND));
        sleep(SECOND).await;
    }
    // The first sends one window of its 6000 packets, and the second only its header.
    for max_packets in [2000, 20] {
        let before = peer.stats().sent_packets;
        let error = call(SECOND).await.unwrap_err();
        assert!(
            matches!(error, MethodError::Call { limit: Some(Limit::MaxConcurrency), .. }),
            "{error}"
        );
        let packets = peer.stats().sent_packets - before;
        assert!(packets < max_packets, "{packets} packets");
    }
}

/// The requests exceed the node's default pool, and its reserve for each client.
#[tokio::test(start_paused = true)]
async fn handlers_that_wait_for_further_large_requests_get_them() {
    let network = cluster_quic::InProcessNetwork::with_seed(1);
    let start = |host: String| {
        let config = cluster_quic::Config::builder("test").build().unwrap();
        cluster_quic::ClusterTransport::in_process(config, &network, &host).unwrap()
    };
    let (server, barrier) = (start("server".into()), Arc::new(Barrier::new(20 * 12)));
    let meet = move |from, request| {
        let barrier = Arc::clone(&barrier);
        async move {
            barrier.wait().await;
            instant(from, request).await
        }
    };
    server.on_call_bytes("meet", meet).and(server.on_call_bytes("other", instant)).unwrap();
    let unrelated = start("unrelated".into());
    let peer = unrelated.peer(server.address()).unwrap();
    tokio::spawn(async move {
        while peer.call_bytes("other", vec![0; MIB]).await.is_ok() {
            sleep(MS(100)).await;
        }
    });
    let (clients, request) =
        (Vec::from_iter((0..20).map(|n| start(format!("c{n}")))), Bytes::from(vec![0; MIB]));
    let call = |n: usize| {
        clients[n % 20].peer(server.address()).unwrap().call_shared("meet", request.clone())
    };
    assert!(
        (0..20 * 12).map(call).collect::<JoinSet<_>>().join_all().await.iter().all(Result::is_ok)
    );
}

#[tokio::test(start_paused = true)]
async fn clients_that_crash_while_they_fetch_delay_nobody() {
    const FETCH: Method<usize, ByteBuf> = Method::new("fetch");
    for (crashing, calls, len, method) in [
        (3, 16, MIB, FETCH),
        (40, 16, MIB, FETCH),
        (3, 64, MIB, FETCH.max_concurrency(8)),
        (1, 64, 4 * MIB, FETCH.max_concurrency(64)),
    ] {
        let mut star = Star::new(1, 100.0, |config| config.total_memory(512 << 20));
        let fetch = async |_, len| {
            sleep(MS(if len > MIB { 10 } else { 0 })).await;
            Ok(ByteBuf::from(vec![0; len]))
        };
        method.serve(&star.server, fetch).unwrap();
        for _ in 0..crashing {
            star.client().await;
        }
        let to = star.server.address().clone();
        let fetches = star.clients.iter().flat_map(|client| vec![client; calls]);
        let _fetches: JoinSet<_> = fetches.map(|client| FETCH.call(client, &to, &len)).collect();
        sleep(MS(100)).await;
        star.clients.iter().for_each(|client| star.simulation.crash(client.address()));
        star.bystander().await;
        for _ in 0..3 {
            sleep(SECOND).await;
            let fetched = FETCH.call(&star.last(), &to, &100).within(MS(5)).await;
            assert!(fetched.is_ok(), "{crashing} clients with {calls} calls: {fetched:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn slow_uploads_leave_memory_for_quick_calls() {
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    let mut star = Star::new(1, 100.0, |config| config.total_memory(512 << 20));
    let running = Arc::new(AtomicUsize::new(0));
    let wait = async |running: Arc<AtomicUsize>, _, (), _items| {
        running.fetch_add(1, Relaxed);
        pending().await
    };
    UPLOAD.serve_with(&star.server, Arc::clone(&running), wait).unwrap();
    star.server.on_call_bytes("quick", instant).unwrap();
    let (mut peers, mut uploads) = (Vec::new(), Vec::new());
    for _ in 0..50 {
        peers.push(star.client().await);
        for _ in 0..16 {
            uploads.push(UPLOAD.open(&star.last(), star.server.address(), &()).await.unwrap());
        }
    }
    for peer in peers {
        peer.call_bytes("quick", []).await.unwrap();
    }
    assert_eq!(running.load(Relaxed), 50 * 16);
}

/// Another call of the first client has taken all of that client's memory for large requests.
#[tokio::test(start_paused = true)]
async fn a_client_that_waits_for_its_own_memory_does_not_block_a_method() {
    const PUT: Method<ByteBuf, ()> = Method::new("put").max_concurrency(2);
    let mut star = Star::new(1, 1000.0, |config| config);
    star.server.on_call_bytes("stall", |_, _| pending::<Result<Bytes, String>>()).unwrap();
    let put = async |_, _| {
        sleep(MS(100)).await;
        Ok(())
    };
    PUT.serve(&star.server, put).unwrap();
    let (to, request) = (star.server.address().clone(), ByteBuf::from(vec![0; MIB]));
    tokio::spawn(star.client().await.call_bytes("stall", vec![0; 31 * MIB / 2]));
    sleep(SECOND).await;
    let _blocked: JoinSet<_> = (0..4).map(|_| PUT.call(&star.last(), &to, &request)).collect();
    star.client().await;
    let calls = (0..12).map(|_| PUT.call(&star.last(), &to, &request).within(3 * SECOND));
    assert!(join_all(calls).await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_recv_keeps_no_memory_from_others() {
    const ITEMS: Duplex<(), (), ByteBuf> = Duplex::new("items");
    let mut star = Star::new(1, 1000.0, |config| config.total_memory(256 << 20));
    star.client().await;
    let (sender, item) = (star.last(), || ByteBuf::from(vec![0; 15 * MIB]));
    ITEMS
        .serve(&sender, move |_, (), _, mut out| async move { Ok(out.send(&item()).await?) })
        .unwrap();
    let streams = join_all((0..8).map(|_| ITEMS.open(&star.server, sender.address(), &()))).await;
    let mut streams = Vec::from_iter(streams.into_iter().map(Result::unwrap));
    sleep(SECOND).await;
    for (_, items) in &mut streams {
        assert!(timeout(MS(2), items.recv()).await.is_err());
    }
    for (_, items) in streams.iter_mut().rev() {
        assert_eq!(
            timeout(2 * SECOND, items.recv()).await.unwrap().unwrap().unwrap().len(),
            15 * MIB
        );
    }
}
