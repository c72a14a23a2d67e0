//! A server stream after the response to its call, whether it is pushed or parked: it lives for as long as its client wants it, and no longer.

use std::sync::atomic::Ordering::Relaxed;

use cluster_quic::group::Group;
use cluster_quic::simulation::Link;
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterSecret, ClusterTransport, Config, Feed, Method};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use interop::TestClient;
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::pair::{Pair, RELEASES, start};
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
    for release in RELEASES {
        let Pair { a, b, client, server, .. } =
            &Pair::with_server(Link::new().delay(MS(50)), release);
        client.clone().unary(Message::default()).await.unwrap();
        for client in [client, &TestClient::new(Channel::to_group(&Group::new(a, [b.address()])))] {
            for after in (5..300).step_by(10) {
                let read = async {
                    sizes(&mut begin(client, sleeping(&[9], FOR_EVER)).await.await?).await
                };
                timeout(MS(after), read).await.unwrap_err();
                sleep(MS(200)).await;
                assert_eq!(server.running(), 0, "after {after} ms");
            }
        }
        assert_eq!(server.counts().begun.load(Relaxed), 61);
        assert!(a.shutdown(MS(900)).await.is_clean());
    }
}

/// A client that follows docs/wire.md, and whose calls are not cancelled in time.
#[tokio::test(start_paused = true)]
async fn release_may_overtake_its_call() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Part {
        data: serde_bytes::ByteBuf,
        rest: Option<u64>,
    }
    const DOWNLOAD: Method<Part, Part> = Method::new("/interop.Test/Download");
    let Pair { a, b, server, .. } = &Pair::parking();
    let mut stream = a.peer(b.address()).unwrap().open_stream("cluster-quic/grpc").await.unwrap();
    let release = [&[2][..], &[0; 8], &8_u32.to_be_bytes(), &7_u64.to_be_bytes()].concat();
    stream.write_all(&release).await.unwrap();
    sleep(SECOND).await;
    let message = prost::Message::encode_to_vec(&sleeping(&[9], FOR_EVER));
    for (rest, running) in [(Some(7), 0), (Some(8), 1), (None, 2)] {
        let data = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat().into();
        let token =
            DOWNLOAD.call(a, b.address(), &Part { data, rest }).await.unwrap().rest.unwrap();
        assert_eq!((token, server.running()), (rest.unwrap_or(token), running));
    }
}

#[tokio::test(start_paused = true)]
async fn fifty_clients_that_cancel_on_a_lossy_link_leave_nothing_behind() {
    for release in RELEASES {
        let Pair { simulation, b, server, .. } =
            &Pair::with_server(Link::new().delay(MS(10)).loss(0.1), release);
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
}

#[tokio::test(start_paused = true)]
async fn interceptor_that_times_out_drops_the_stream() {
    for release in RELEASES {
        let Pair { a, client, server, .. } = &Pair::with_server(Link::new().delay(MS(50)), release);
        client.clone().unary(Message::default()).await.unwrap();
        a.intercept_outgoing(async |request| timeout(MS(75), request.proceed()).await.map(drop))
            .unwrap();
        client.clone().download(sleeping(&[9], FOR_EVER)).await.unwrap_err();
        sleep(MS(200)).await;
        assert_eq!((server.counts().begun.load(Relaxed), server.running()), (2, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_share_one_byte_stream() {
    let Pair { a, client, .. } = &Pair::parking();
    for _ in 0..50 {
        timeout(MS(10), client.clone().unary(sleeping(&[], FOR_EVER))).await.unwrap_err();
    }
    sleep(2 * SECOND).await;
    let calls = &a.peers()[0].calls;
    assert_eq!((calls.streams_opened, calls.under_way), (1, 0));
}

/// `StreamExt::buffered` does not poll the later RPCs while the application reads an earlier one.
#[tokio::test(start_paused = true)]
async fn stream_waits_for_a_client_that_does_not_poll() {
    let Pair { b, client, server, .. } = &Pair::parking();
    for client in [client, &TestClient::new(Channel::new(b, b.address()))] {
        let (read, dropped) =
            (begin(client, sleeping(&[9], 1)).await, begin(client, sleeping(&[9], 1)).await);
        let _expired = begin(client, within(5 * SECOND, sleeping(&[9], 1))).await;
        // Longer than `idle_release`.
        sleep(500 * SECOND).await;
        assert_eq!(server.running(), 2);
        assert_eq!(sizes(&mut read.await.unwrap()).await.unwrap(), [9]);
        drop(dropped);
        sleep(MS(50)).await;
        assert_eq!(server.running(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_of_a_crashed_client_is_dropped() {
    for release in RELEASES {
        for restarts in [false, true] {
            let Pair { simulation, a, b, client, server } =
                &Pair::with_server(Link::new().delay(MS(1)), release);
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
}

#[tokio::test(start_paused = true)]
async fn streams_beyond_the_limit_fail_and_are_dropped() {
    let Pair { client, server, .. } = &Pair::parking();
    let (oldest, mut downloads) = (begin(client, sleeping(&[], FOR_EVER)).await, Vec::new());
    sleep(SECOND).await;
    for _ in 0..4096 {
        downloads.push(begin(client, sleeping(&[], FOR_EVER)).await);
    }
    sleep(20 * SECOND).await;
    assert_eq!(server.running(), 4096);
    assert_eq!(sizes(&mut oldest.await.unwrap()).await.unwrap_err().code(), Code::Unavailable);

    let open = join_all(downloads).await;
    assert!(open.iter().all(Result::is_ok));
    sleep(SECOND).await;
    let excess = client.clone().download(sleeping(&[], FOR_EVER)).await;
    assert_eq!(excess.unwrap_err().code(), Code::ResourceExhausted);
    sleep(SECOND).await;
    assert_eq!(server.running(), 4096);
}

#[tokio::test(start_paused = true)]
async fn stream_fails_if_its_server_has_gone_before_the_subscription() {
    for crashes in [false, true] {
        let Pair { simulation, b, client, server, .. } = &Pair::parking();
        let download = begin(client, sleeping(&[9], 1)).await;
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

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_server_waits_for_a_late_subscription_but_not_for_a_cancelled_one() {
    for release in RELEASES {
        let Pair { a, b, client, .. } = &Pair::with_server(Link::new().delay(MS(1)), release);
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
}

#[tokio::test(start_paused = true)]
async fn shutdown_of_the_client_at_any_moment_finishes_the_streams_that_have_begun() {
    for release in RELEASES {
        for (workers, after) in (1..60).step_by(4).flat_map(|after| [(1, after), (5, after)]) {
            let Pair { a, client, server, .. } =
                &Pair::with_server(Link::new().delay(MS(10)), release);
            client.clone().unary(Message::default()).await.unwrap();
            let work = async |n: u64| {
                let mut finished = 0;
                while let Ok(mut stream) = client.clone().download(sleeping(&[9], 1 + 17 * n)).await
                {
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
    let Pair { a, b, client, server, .. } = &Pair::parking();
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
