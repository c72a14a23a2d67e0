//! A server stream after the response to its call: it lives for as long as its client wants it, and no longer.

use std::sync::atomic::Ordering::Relaxed;

use cluster_quic::group::Group;
use cluster_quic::simulation::Link;
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterSecret, ClusterTransport, Config, Feed, Method};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use interop::TestClient;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::pair::{Pair, start};
use super::*;

type Download = BoxFuture<'static, Result<Streaming<Message>, Status>>;

/// Begins an RPC, and polls it no further.
async fn begin(
    client: &TestClient<Channel>,
    request: impl tonic::IntoRequest<Message>,
) -> Download {
    let (mut client, request) = (client.clone(), request.into_request());
    let mut download = async move { Ok(client.download(request).await?.into_inner()) }.boxed();
    assert!(tokio::task::unconstrained(&mut download).now_or_never().is_none());
    download
}

#[tokio::test(start_paused = true)]
async fn cancellation_at_any_moment_drops_the_stream() {
    let Pair { a, b, client, server, .. } = &Pair::new(Link::new().delay(MS(50)));
    client.clone().unary(Message::default()).await.unwrap();
    for client in [client, &TestClient::new(Channel::to_group(&Group::new(a, [b.address()])))] {
        for after in (5..300).step_by(10) {
            let read =
                async { sizes(&mut begin(client, sleeping(&[9], FOR_EVER)).await.await?).await };
            timeout(MS(after), read).await.unwrap_err();
            sleep(MS(200)).await;
            assert_eq!(server.running(), 0, "after {after} ms");
        }
    }
    assert_eq!(server.counts().begun.load(Relaxed), 61);
    assert!(a.shutdown(MS(900)).await.is_clean());
}

#[tokio::test(start_paused = true)]
async fn fifty_clients_that_cancel_on_a_lossy_link_leave_nothing_behind() {
    let Pair { simulation, b, server, .. } = &Pair::new(Link::new().delay(MS(10)).loss(0.1));
    let nodes = Vec::from_iter((0..50).map(|n| start(simulation, &format!("client{n}"))));
    join_all(nodes.iter().map(async |node| {
        let mut client = TestClient::new(Channel::new(node, b.address()));
        client.unary(Message::default()).await.unwrap();
        for n in 0..40 {
            let request = sleeping(&[[9, 3000, 1 << 20][n % 3]], FOR_EVER);
            let _ = timeout(MS(n as u64), client.download(request)).await;
        }
    }))
    .await;
    sleep(5 * SECOND).await;
    assert!(server.counts().begun.load(Relaxed) > 500);
    assert_eq!(server.running(), 0);
}

#[tokio::test(start_paused = true)]
async fn interceptor_that_times_out_drops_the_stream() {
    let Pair { a, client, server, .. } = &Pair::new(Link::new().delay(MS(50)));
    client.clone().unary(Message::default()).await.unwrap();
    a.intercept_outgoing(async |request| timeout(MS(75), request.proceed()).await.map(drop))
        .unwrap();
    client.clone().download(sleeping(&[9], FOR_EVER)).await.unwrap_err();
    sleep(MS(200)).await;
    assert_eq!((server.counts().begun.load(Relaxed), server.running()), (2, 0));
}

/// `StreamExt::buffered` does not poll the later RPCs while the application reads an earlier one.
#[tokio::test(start_paused = true)]
async fn stream_waits_for_a_client_that_does_not_poll() {
    let Pair { b, client, server, .. } = &Pair::lan();
    for client in [client, &TestClient::new(Channel::new(b, b.address()))] {
        let (read, dropped) =
            (begin(client, sleeping(&[9], 1)).await, begin(client, sleeping(&[9], 1)).await);
        let _expired = begin(client, within(5 * SECOND, sleeping(&[9], 1))).await;
        // Longer than `idle_release`.
        sleep(500 * SECOND).await;
        assert_eq!(sizes(&mut read.await.unwrap()).await.unwrap(), [9]);
        drop(dropped);
        sleep(MS(50)).await;
        assert_eq!(server.running(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_of_a_crashed_client_is_dropped() {
    for restarts in [false, true] {
        let Pair { simulation, a, b, client, server } = &Pair::new(Link::new().delay(MS(1)));
        let _download = begin(client, sleeping(&[9], FOR_EVER)).await;
        sleep(SECOND).await;
        assert_eq!(server.running(), 1);
        simulation.crash(a.address());
        let restarted = restarts.then(|| start(simulation, "a"));
        if let Some(node) = &restarted {
            TestClient::new(Channel::new(node, b.address()))
                .unary(Message::default())
                .await
                .unwrap();
        }
        sleep(if restarts { 11 } else { 45 } * SECOND).await;
        assert_eq!(server.running(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_server_waits_for_a_late_reader_but_not_for_a_cancelled_one() {
    let Pair { a, b, client, .. } = &Pair::new(Link::new().delay(MS(1)));
    let late = begin(client, sleeping(&[9], 1)).await;
    let cancelled = begin(client, sleeping(&[9], 1)).await;
    sleep(SECOND).await;
    let read = async {
        sleep(5 * SECOND).await;
        assert_eq!(sizes(&mut late.await.unwrap()).await.unwrap(), [9]);
        drop(cancelled);
        a.shutdown(SECOND).await
    };
    let (of_b, of_a) =
        tokio::join!(b.shutdown(60 * SECOND), timeout(60 * SECOND, read).map(Result::unwrap));
    assert!(of_a.is_clean() && of_b.is_clean() && of_b.took < 7 * SECOND, "{of_a:?} {of_b:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_client_at_any_moment_finishes_the_streams_that_have_begun() {
    for (workers, after) in (1..60).step_by(4).flat_map(|after| [(1, after), (5, after)]) {
        let Pair { a, client, server, .. } = &Pair::new(Link::new().delay(MS(10)));
        client.clone().unary(Message::default()).await.unwrap();
        let work = async |n: u64| {
            let mut finished = 0;
            while let Ok(mut stream) = client.clone().download(sleeping(&[9], 1 + 17 * n)).await {
                assert_eq!(sizes(stream.get_mut()).await.unwrap(), [9]);
                finished += 1;
            }
            finished
        };
        let shutdown = sleep(MS(after)).then(|()| a.shutdown(60 * SECOND));
        let (finished, report) = tokio::join!(join_all((0..workers).map(work)), shutdown);
        assert!(report.is_clean() && report.took < MS(500), "after {after} ms: {report:?}");
        assert_eq!(server.counts().begun.load(Relaxed), 1 + finished.iter().sum::<u64>());
    }
}

#[tokio::test(start_paused = true)]
async fn responses_that_are_never_polled_delay_a_shutdown_only_briefly() {
    let Pair { simulation, a, server, .. } = &Pair::lan();
    let mut unpolled = Vec::new();
    for node in ["c", "d", "e"].map(|host| start(simulation, host)) {
        serve(&node, service(server)).unwrap();
        let client = TestClient::new(Channel::new(a, node.address()));
        unpolled.push((begin(&client, Message::default()).await, node));
    }
    sleep(SECOND).await;
    let report = a.shutdown(60 * SECOND).await;
    assert!(report.is_clean() && report.took < SECOND, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn streams_of_handlers_do_not_block_server_streams() {
    const HOLD: Method<(), ()> = Method::new("hold");
    let Pair { a, b, client, server, .. } =
        &Pair::with_server(Link::new().delay(MS(1)), |config| config.max_streams(64));
    HOLD.serve_with(a, client.clone(), async |mut client, _, ()| {
        let _stream = client.duplex(futures_util::stream::pending()).await;
        std::future::pending().await
    })
    .unwrap();
    (0..200).for_each(|_| drop(tokio::spawn(HOLD.call(b, a.address(), &()))));
    sleep(SECOND).await;
    assert_eq!(server.running(), 144);
    let read = async { sizes(&mut begin(client, sleeping(&[9], 1)).await.await?).await };
    assert_eq!(timeout(SECOND, read).await.unwrap().unwrap(), [9]);
}

#[tokio::test(start_paused = true)]
async fn stream_fails_if_its_server_has_gone_before_it_is_polled() {
    for crashes in [false, true] {
        let Pair { simulation, b, client, server, .. } = &Pair::lan();
        let download = begin(client, sleeping(&[9], FOR_EVER)).await;
        sleep(SECOND).await;
        if crashes {
            simulation.crash(b.address());
        } else {
            assert!(!b.shutdown(5 * SECOND).await.is_clean());
            sleep(MS(1)).await;
            assert_eq!(server.running(), 0);
        }
        sleep(60 * SECOND).await;
        let read = timeout(11 * SECOND, async { sizes(&mut download.await?).await }).await;
        assert_eq!(read.unwrap().unwrap_err().code(), Code::Unavailable);
    }
}

/// Begins an RPC at 80 times around the moment when its server releases the idle connection. The stream lasts `millis`.
async fn cross_the_release(link: Link, millis: u64) {
    let mut crossings = 0;
    for start in (0..80).map(|n| MS(1900 + 5 * n)) {
        let Pair { a, client, .. } =
            &Pair::with_server(link.clone(), |config| config.idle_release(Some(2 * SECOND)));
        client.clone().unary(Message::default()).await.unwrap();
        sleep(start).await;
        let read = async { sizes(&mut begin(client, sleeping(&[9], millis)).await.await?).await };
        assert_eq!(read.await.unwrap_or_else(|error| panic!("at {start:?}: {error}")), [9]);
        // The connection was released, and yet the RPC has needed no other.
        crossings +=
            u32::from(a.peers()[0].associations == 1 && a.peers()[0].ended.contains_key("idle"));
    }
    assert!(crossings >= 3, "only {crossings} RPCs have crossed the goodbye");
}

#[tokio::test(start_paused = true)]
async fn stream_that_crosses_the_release_of_an_idle_connection_arrives() {
    cross_the_release(Link::new().delay(MS(20)), 1).await;
}

#[tokio::test(start_paused = true)]
async fn stream_that_crosses_the_release_may_last_long() {
    cross_the_release(Link::new().delay(MS(20)), 45_000).await;
}

#[tokio::test(start_paused = true)]
async fn stream_that_crosses_the_release_survives_lost_packets() {
    cross_the_release(Link::new().delay(MS(20)).loss(0.1), 1).await;
}

#[tokio::test(start_paused = true)]
async fn silent_stream_keeps_its_connection() {
    let Pair { a, client, .. } = &Pair::lan();
    // Longer than `idle_release`.
    let mut stream = begin(client, sleeping(&[9], 900_000)).await.await.unwrap();
    assert_eq!(sizes(&mut stream).await.unwrap(), [9]);
    assert!(a.peers()[0].ended.is_empty(), "{:?}", a.peers()[0].ended);
}

#[tokio::test]
async fn rotation_of_the_secret_ends_only_the_streams_from_before_it() {
    const TICKS: Feed<(), ()> = Feed::new("ticks");
    let [old, new] = [(); 2].map(|()| ClusterSecret::generate().unwrap());
    let config = Config::builder("grpc").dial_timeout(2 * SECOND).build().unwrap();
    let identity = |text: &str| text.parse::<ClusterSecret>().unwrap().identity(&config).unwrap();
    let [a, b] = [format!("{new} {old}"), format!("{old} {new}")]
        .map(|secrets| ClusterTransport::bind(config.clone(), &identity(&secrets)).unwrap());
    serve(&b, service(&Server::default())).unwrap();
    TICKS.serve(&b, async |_, ()| Ok(futures_util::stream::repeat(()))).unwrap();
    let client = TestClient::new(Channel::new(&a, b.address()));
    let open = async |request: Message| {
        let stream = client.clone().download(request).await.unwrap().into_inner();
        (stream, TICKS.subscribe(&a, b.address(), &()).await.unwrap())
    };
    let (mut earlier, _ticks) = open(sleeping(&[], FOR_EVER)).await;
    b.renew(&identity(&format!("{new} {old}"))).unwrap();
    kit::until("the connection is replaced", || a.peers()[0].associations > 1).await;
    let (mut later, mut ticks) =
        open(Message { repeats: true, ..Message::new(0, &[50_000]) }).await;
    a.renew(&identity(&new)).unwrap();
    assert_eq!(
        timeout(60 * SECOND, earlier.message()).await.unwrap().unwrap_err().code(),
        Code::Unavailable
    );
    // More than a window of each.
    for _ in 0..100 {
        later.message().await.unwrap().unwrap();
        for _ in 0..100 {
            ticks.recv().await.unwrap().unwrap();
        }
    }
}
