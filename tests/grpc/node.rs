//! gRPC and the node's own steps, in simulated time.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use cluster_quic::group::Group;
use cluster_quic::handles::RequestKind;
use cluster_quic::simulation::Link;
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{CallContext, ClusterTransport, Config, HandlerId, Peer};
use futures_util::future::try_join_all;
use futures_util::stream::{iter, repeat};
use interop::TestClient;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tonic::service::LayerExt;

use super::pair::{Pair, start};
use super::*;

/// The codes with which `request` ends as a call, as a call whose response goes on, and as a stream.
async fn codes(
    client: &TestClient<Channel>,
    request: Message,
    limit: Option<Duration>,
) -> [Code; 3] {
    fn limited<T>(message: T, limit: Option<Duration>) -> Request<T> {
        match limit {
            Some(limit) => within(limit, message),
            None => Request::new(message),
        }
    }
    let unary = async { client.clone().unary(limited(request.clone(), limit)).await.map(drop) };
    let download = async {
        let mut responses =
            client.clone().download(limited(request.clone(), limit)).await?.into_inner();
        sizes(&mut responses).await.map(drop)
    };
    let duplex = async {
        let (sender, requests) = messages();
        let mut responses = client.clone().duplex(limited(requests, limit)).await?.into_inner();
        let _ = sender.send(request.clone());
        drop(sender);
        sizes(&mut responses).await.map(drop)
    };
    let results: [Result<(), Status>; 3] = tokio::join!(unary, download, duplex).into();
    results.map(|result| {
        result
            .inspect_err(|status| println!("{status}"))
            .err()
            .map_or(Code::Ok, |status| status.code())
    })
}

#[tokio::test(start_paused = true)]
async fn rpc_has_no_deadline_unless_it_sets_one_which_lasts_to_its_end() {
    let Pair { a, b, server, client, .. } = &Pair::lan();
    assert_eq!(codes(client, sleeping(&[9], 100_000), None).await, [Code::Ok; 3]);
    let context = CallContext::new().within(3 * SECOND);
    let of_context = TestClient::new(Channel::new(a.with_context(&context), b.address()));
    for (client, limit) in [(&of_context, None), (client, Some(3 * SECOND))] {
        let begin = Instant::now();
        assert_eq!(
            codes(client, sleeping(&[9], FOR_EVER), limit).await,
            [Code::DeadlineExceeded; 3]
        );
        assert!((MS(2990)..MS(3010)).contains(&begin.elapsed()));
    }
    // The server keeps the deadline too, for a client that does not read.
    let _unread = client.clone().download(within(SECOND, sleeping(&[9], FOR_EVER))).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(server.running(), 0);
}

#[tokio::test(start_paused = true)]
async fn failures_of_the_transport_have_the_codes_of_grpc() {
    let Pair { simulation, b, client, server, .. } = &Pair::lan();
    let quick = sleeping(&[9], 1);
    assert_eq!(
        codes(client, Message { code: -1, ..quick.clone() }, None).await,
        [Code::Unknown; 3]
    );
    b.intercept_incoming(async |_| Err("no")).unwrap();
    assert_eq!(codes(client, quick.clone(), None).await, [Code::PermissionDenied; 3]);
    assert!(
        b.remove_handler(HandlerId::IncomingInterceptor)
            && b.remove_handler(HandlerId::Grpc("interop.Test"))
    );
    assert_eq!(codes(client, quick.clone(), None).await, [Code::Unimplemented; 3]);
    serve(b, service(server)).unwrap();
    assert!(serve(b, service(server)).unwrap_err().to_string().contains("`interop.Test`"));

    let mut huge = Request::new(Message::default());
    huge.metadata_mut().insert("x", "x".repeat(70_000).parse().unwrap());
    assert_eq!(client.clone().unary(huge).await.unwrap_err().code(), Code::ResourceExhausted);

    // A pause fails nothing, but a crash does, and so do later RPCs until the peer is back.
    simulation.pause(b.address(), 3 * SECOND);
    sleep(2 * SECOND).await;
    assert_eq!(codes(client, quick.clone(), None).await, [Code::Ok; 3]);
    let crash = async {
        sleep(SECOND).await;
        simulation.crash(b.address());
    };
    assert_eq!(
        tokio::join!(codes(client, sleeping(&[9], FOR_EVER), None), crash).0,
        [Code::Unavailable; 3]
    );
    assert_eq!(
        timeout(2 * SECOND, codes(client, quick.clone(), None)).await,
        Ok([Code::Unavailable; 3])
    );
    let restarted = start(simulation, "b");
    serve(&restarted, service(server)).unwrap();
    sleep(3 * SECOND).await;
    assert_eq!(codes(client, quick, None).await, [Code::Ok; 3]);
}

#[tokio::test(start_paused = true)]
async fn excess_calls_are_shed() {
    let Pair { client, .. } =
        &Pair::with_server(Link::new().delay(MS(1)), |config| config.max_calls(256));
    let call = async |_| {
        client.clone().unary(within(SECOND, sleeping(&[], 400))).await.err().map(|s| s.code())
    };
    let codes = futures_util::future::join_all((0..1000).map(call)).await;
    let count = |code| codes.iter().filter(|other| **other == code).count();
    assert_eq!((count(None), count(Some(Code::ResourceExhausted))), (512, 488));
}

#[tokio::test(start_paused = true)]
async fn node_serves_itself_and_each_rpc_passes_the_interceptors_once() {
    let Pair { a, b, server, .. } = &Pair::lan();
    b.remove_handler(HandlerId::Grpc("interop.Test"));
    let callers = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&callers);
    let note_caller = tonic::service::InterceptorLayer::new(move |request: Request<()>| {
        let from = request.extensions().get::<Peer>().unwrap();
        seen.lock().unwrap().push((from.address().clone(), from.context().remaining()));
        Ok(request)
    });
    serve(b, note_caller.named_layer(service(server))).unwrap();
    for caller in [a, b] {
        let (sender, mut paths) = mpsc::unbounded_channel();
        let hook = move |request: cluster_quic::handles::Intercepted| {
            assert_eq!(request.kind(), RequestKind::Grpc);
            assert!(request.handler().is_none_or(|id| id == HandlerId::Grpc("interop.Test")));
            sender.send(request.name().to_owned()).unwrap();
            async { _ = request.proceed().await }
        };
        b.replace_incoming_interceptor(hook.clone());
        caller.replace_outgoing_interceptor(hook);
        let client = TestClient::new(Channel::new(caller, b.address()));
        assert_eq!(codes(&client, sleeping(&[9], 5), None).await, [Code::Ok; 3]);
        let mut paths = Vec::from_iter(std::iter::from_fn(|| paths.try_recv().ok()));
        paths.sort();
        let expected = ["Download", "Download", "Duplex", "Duplex", "Unary", "Unary"];
        assert_eq!(paths, expected.map(|method| format!("/interop.Test/{method}")));
        assert_eq!(
            std::mem::take(&mut *callers.lock().unwrap()),
            vec![(caller.address().clone(), None); 3]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_of_either_node_lets_rpcs_finish() {
    for ends_server in [true, false] {
        let Pair { a, b, client, .. } = &Pair::lan();
        let shutdown = async {
            sleep(MS(100)).await;
            let report = if ends_server { b } else { a }.shutdown(10 * SECOND).await;
            assert!(report.is_clean() && report.took < 3 * SECOND, "{report:?}");
        };
        // This response needs a subscription, which begins during the shutdown.
        let mut large = client.clone().max_decoding_message_size(usize::MAX);
        let large = large.unary(sleeping(&[17 << 20], 500));
        let (codes, large, ()) =
            tokio::join!(codes(client, sleeping(&[9], 1000), None), large, shutdown);
        assert_eq!((codes, large.unwrap().into_inner().payload.len()), ([Code::Ok; 3], 17 << 20));
        assert_eq!(self::codes(client, Message::default(), None).await, [Code::Unavailable; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn group_moves_on_only_if_no_handler_has_run() {
    let Pair { simulation, a, b, server, .. } = &Pair::lan();
    let others = ["dead", "left", "empty", "second"].map(|host| start(simulation, host));
    simulation.crash(others[0].address());
    others[1].shutdown(SECOND).await;
    serve(&others[3], service(server)).unwrap();
    let group = Group::new(a, others.iter().chain([b]).map(ClusterTransport::address));
    let client = TestClient::new(Channel::to_group(&group));
    for code in [Code::Ok, Code::Unavailable] {
        for _ in 0..20 {
            let request = Message { code: code as i32, ..sleeping(&[9], 1) };
            assert_eq!(codes(&client, request, None).await, [code; 3]);
        }
        assert_eq!(server.counts().begun.swap(0, Relaxed), 60);
    }
    assert!([b, &others[3]].iter().all(|node| node.peers()[0].calls.received > 5));
    let crash = async {
        sleep(MS(100)).await;
        [b, &others[2], &others[3]].iter().for_each(|node| simulation.crash(node.address()));
    };
    assert_eq!(
        tokio::join!(codes(&client, sleeping(&[9], FOR_EVER), None), crash).0,
        [Code::Unavailable; 3]
    );
    assert_eq!(server.counts().begun.load(Relaxed), 3);
    assert_eq!(
        timeout(6 * SECOND, codes(&client, Message::default(), None)).await,
        Ok([Code::Unavailable; 3])
    );
}

#[tokio::test(start_paused = true)]
async fn thousand_server_streams_work_beside_all_client_streams_and_unary_calls() {
    let Pair { client, server, .. } = &Pair::lan();
    let mut duplexes = Vec::new();
    for _ in 0..128 {
        let (sender, requests) = messages();
        duplexes.push((sender, client.clone().duplex(requests).await.unwrap()));
    }
    let open = async |_| {
        client.clone().download(Message { repeats: true, ..Message::new(0, &[20_000]) }).await
    };
    let mut streams = try_join_all((0..1000).map(open)).await.unwrap();
    // The fifth message is beyond what the call has brought.
    for _ in 0..5 {
        try_join_all(streams.iter_mut().map(|stream| stream.get_mut().message())).await.unwrap();
    }
    timeout(SECOND, client.clone().unary(Message::default())).await.unwrap().unwrap();
    assert_eq!(server.running(), 1128);
    drop((streams, duplexes));
    sleep(SECOND).await;
    assert_eq!(server.running(), 0);
}

#[tokio::test(start_paused = true)]
async fn small_call_beside_four_uploads_has_the_latency_of_an_idle_link() {
    let Pair { client, server, .. } = &Pair::new(Link::new().delay(MS(10)).rate(2_500_000));
    let latency = async || {
        let mut times = Vec::new();
        for _ in 0..41 {
            let begin = Instant::now();
            client.clone().unary(Message::new(64, &[64])).await.unwrap();
            times.push(begin.elapsed());
        }
        times.sort();
        times[20]
    };
    let idle = latency().await;
    for _ in 0..4 {
        let mut client = client.clone();
        tokio::spawn(async move { client.upload(repeat(Message::new(65536, &[]))).await });
    }
    sleep(3 * SECOND).await;
    let loaded = latency().await;
    println!("idle {idle:?}, loaded {loaded:?}");
    assert!(loaded <= idle + MS(10) && server.counts().received.load(Relaxed) > 100);
}

#[tokio::test(start_paused = true)]
async fn request_that_cannot_be_encoded_is_not_taken_for_complete() {
    let Pair { client, server, .. } = &Pair::lan();
    let mut client = client.clone().max_encoding_message_size(100);
    let ((sender, requests), too_large) = (messages(), Message::new(200, &[]));
    let send = async {
        sleep(SECOND).await;
        sender.send(too_large.clone()).unwrap();
    };
    let streamed = tokio::join!(client.upload(requests), send).0;
    let at_once = client.upload(iter([Message::default(), too_large])).await;
    assert_eq!([streamed, at_once].map(|result| result.unwrap_err().code()), [Code::OutOfRange; 2]);
    sleep(SECOND).await;
    assert_eq!((server.counts().stored.load(Relaxed), server.running()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn task_of_a_handler_takes_no_broken_request_for_complete() {
    let Pair { client, server, .. } = &Pair::lan();
    let (sender, requests) = messages();
    client.clone().max_encoding_message_size(100).upload(detached(requests)).await.unwrap();
    sender.send(Message::new(200, &[])).unwrap();
    let (_sender, requests) = messages();
    let mut request = detached(requests);
    request.set_timeout(SECOND);
    client.clone().upload(request).await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!((server.counts().stored.load(Relaxed), server.running()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn streams_that_the_server_has_ended_hold_no_permit() {
    let Pair { client, .. } = &Pair::lan();
    let mut senders = Vec::new();
    for _ in 0..200 {
        let (sender, requests) = messages();
        sender.send(Message { code: Code::NotFound as i32, ..Message::default() }).unwrap();
        assert_eq!(client.clone().upload(requests).await.unwrap_err().code(), Code::NotFound);
        senders.push(sender);
    }
    sleep(SECOND).await;
    assert!(senders.iter().all(|sender| sender.is_closed()));
}

#[tokio::test(start_paused = true)]
async fn long_polls_keep_to_a_set_limit_and_block_no_other_method() {
    let Pair { client, server, .. } =
        &Pair::with_server(Link::new().delay(MS(1)), |config| config.max_calls(256));
    for mut client in vec![client.clone(); 300] {
        tokio::spawn(async move { client.unary(sleeping(&[], FOR_EVER)).await });
    }
    sleep(SECOND).await;
    assert_eq!(server.running(), 256);
    timeout(MS(50), client.clone().download(Message::default())).await.unwrap().unwrap();
}

#[tokio::test]
async fn metrics_name_each_method_but_none_that_a_peer_makes_up() {
    use cluster_quic::metrics::{Options, Reporter};
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let handle = recorder.handle();
    metrics::set_global_recorder(recorder).unwrap();
    let (network, config) =
        (cluster_quic::InProcessNetwork::new(), Config::builder("grpc").build().unwrap());
    let [a, b] = ["a", "b"]
        .map(|host| ClusterTransport::in_process(config.clone(), &network, host).unwrap());
    serve(&b, service(&Server::default())).unwrap();
    tokio::spawn(Reporter::new(&b, Options::new()).publish_every(MS(10)));
    let channel = Channel::new(&a, b.address());
    let request = Message { code: Code::Aborted as i32, ..sleeping(&[9], 5) };
    assert_eq!(codes(&TestClient::new(channel.clone()), request, None).await, [Code::Aborted; 3]);
    let made_up =
        http::Request::post("/interop.Test/MadeUp").body(tonic::body::Body::empty()).unwrap();
    tower::ServiceExt::oneshot(channel, made_up).await.unwrap();
    let is_counted = |method: &str| {
        let of_method = |line: &&str| line.contains(method) && line.ends_with(" 1");
        let text = handle.render();
        let lines = Vec::from_iter(text.lines().filter(of_method));
        lines.iter().any(|line| line.contains("\"application\""))
            && lines.iter().any(|line| !line.contains("error"))
    };
    let methods = [
        "\"/interop.Test/Unary\"",
        "\"/interop.Test/Download\"",
        "\"/interop.Test/Duplex\"",
        "\"other\"",
    ];
    kit::until("each has one request and one error", || methods.into_iter().all(is_counted)).await;
    assert!(!handle.render().contains("MadeUp"));
}
