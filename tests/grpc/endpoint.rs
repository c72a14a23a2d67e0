//! What surrounds an RPC: URLs, timeouts, plain clients, errors and metrics.

use std::error::Error;

use cluster_quic::errors::{AssociationError, ConnectError};
use cluster_quic::metrics::{Options, Reporter};
use cluster_quic::observability::PeerState;
use cluster_quic::tonic::{Endpoint, Timeout, serve, serve_routes};
use cluster_quic::{CallError, ClusterSecret, ClusterTransport, Config, DevCa, HandlerId, Method};
use interop::TestClient;
use tokio::time::Instant;
use tonic::Code;
use tower::ServiceExt;

use super::pair::Pair;
use super::*;

/// A node on loopback, whose advertised name leads nowhere.
fn hidden_server() -> (ClusterTransport, ClusterSecret, u16) {
    let secret: ClusterSecret = ClusterSecret::generate().unwrap().parse().unwrap();
    let config =
        Config::builder("demo").cluster("blue").advertise_host("127.0.0.9").build().unwrap();
    let node = ClusterTransport::bind(config.clone(), &secret.identity(&config).unwrap()).unwrap();
    let port = node.address().port();
    (node, secret, port)
}

#[tokio::test]
async fn plain_client_takes_any_url_and_the_handler_sees_its_authority() {
    let ((node, secret, port), (authorities, mut seen)) =
        (hidden_server(), mpsc::unbounded_channel());
    let note = move |request: http::Request<tonic::body::Body>| {
        authorities.send(request.uri().authority().unwrap().to_string()).unwrap();
        request
    };
    // A boxed service is not `Sync`.
    serve_routes(&node, service(&Server::default()).map_request(note).boxed_clone()).unwrap();
    for (scheme, host, path) in
        [("http://", "localhost", ""), ("https://", "127.0.0.1", "/"), ("", "localhost", "")]
    {
        let url = format!("{scheme}{host}:{port}{path}");
        let uri: http::Uri = url.parse().unwrap();
        for endpoint in
            [Endpoint::new(&url), uri.try_into(), url.as_str().try_into(), url.clone().try_into()]
        {
            let channel = endpoint.unwrap().credentials(&secret).connect().await.unwrap();
            TestClient::new(channel).unary(Message::default()).await.unwrap();
            assert_eq!(seen.recv().await.unwrap(), format!("{host}:{port}"));
        }
    }
    assert_eq!(node.refused_connections_by_kind().len(), 0);
}

#[tokio::test]
async fn bad_input_gets_its_error() {
    for url in
        ["", "host", "unix:///run/a", "http://", "http://host:0", "http://host:99999", "a b:1"]
    {
        assert!(Endpoint::new(url).is_err(), "{url}");
    }
    let lazy = |url| format!("{:?}", Endpoint::from_static(url).connect_lazy());
    assert_eq!(
        ["https://a", "http://u:p@a", "http://u:p@[::1]:7"].map(lazy),
        ["Channel(a:443)", "Channel(a:80)", "Channel([::1]:7)"]
    );
    let ((_node, _, port), (_, other, _)) = (hidden_server(), hidden_server());
    let endpoint = Endpoint::new(format!("127.0.0.1:{port}")).unwrap();
    assert!(matches!(endpoint.connect().await, Err(ConnectError::NoCredentials)));
    let refused = endpoint.credentials(&other).connect().await;
    assert!(matches!(refused, Err(ConnectError::Dial(AssociationError::Certificate(_)))));
}

#[tokio::test]
async fn stream_outlives_its_channel_and_then_the_client_leaves() {
    let (node, secret, port) = hidden_server();
    serve(&node, service(&Server::default())).unwrap();
    let channel =
        Endpoint::new(format!("localhost:{port}")).unwrap().credentials(&secret).connect_lazy();
    let mut responses =
        TestClient::new(channel).download(sleeping(&[1, 2], 300)).await.unwrap().into_inner();
    assert_eq!(sizes(&mut responses).await.unwrap(), [1, 2]);
    drop(responses);
    kit::until("its goodbye", || {
        node.peers().iter().all(|peer| peer.state != PeerState::Connected)
    })
    .await;
}

#[test]
fn endpoint_outlives_a_runtime() {
    let runtime = || tokio::runtime::Runtime::new().unwrap();
    let of_server = runtime();
    let (node, secret, port) = of_server.block_on(async { hidden_server() });
    serve(&node, service(&Server::default())).unwrap();
    let endpoint = Endpoint::new(format!("127.0.0.1:{port}")).unwrap().credentials(&secret);
    for _ in 0..2 {
        runtime()
            .block_on(TestClient::new(endpoint.connect_lazy()).unary(Message::default()))
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn channel_leaves_a_draining_server_for_another_record() {
    let Pair { simulation, a, b, server, client } = &Pair::lan();
    let c = super::pair::start(simulation, "c");
    serve(&c, service(server)).unwrap();
    let mut records = Vec::new();
    for node in [b, &c] {
        let peer = a.peer(node.address()).unwrap();
        peer.connect().await.unwrap();
        records.push(peer.connection().unwrap().remote.unwrap().ip());
    }
    simulation.set_records("service", Some(records));
    assert_eq!(&a.connect("service:1").await.unwrap(), b.address());
    let (mut client, b) = (client.clone(), b.clone());
    tokio::spawn(async move { client.unary(sleeping(&[], FOR_EVER)).await });
    tokio::time::sleep(SECOND).await;
    tokio::spawn(async move { b.shutdown(60 * SECOND).await });
    tokio::time::sleep(SECOND).await;

    let mut client = TestClient::new(Endpoint::from_static("service:1").node(a).connect_lazy());
    assert_eq!(client.unary(Message::default()).await.unwrap_err().code(), Code::Unavailable);
    client.unary(Message::default()).await.unwrap();
}

#[tokio::test]
async fn client_of_a_method_needs_only_an_identity() {
    const DOUBLE: Method<u32, u32> = Method::new("double");
    let ca = DevCa::new("ca").unwrap();
    let server = ClusterTransport::bind(
        Config::builder("demo").build().unwrap(),
        &ca.identity(&["127.0.0.1"]).unwrap(),
    )
    .unwrap();
    DOUBLE.serve(&server, async |_, n| Ok(2 * n)).unwrap();
    let [a, b] = [(); 2]
        .map(|()| ClusterTransport::client(&ca.identity(&["*.clients.test"]).unwrap()).unwrap());
    let found = a.connect(&format!("localhost:{}", server.address().port())).await.unwrap();
    assert_eq!(DOUBLE.call(&a, &found, &1).await, Ok(2));
    assert_eq!(DOUBLE.call(&b, server.address(), &2).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn timeouts_give_cancelled_and_spare_a_stream_that_has_begun() {
    for is_at_server in [false, true] {
        let Pair { a, b, server, .. } = &Pair::lan();
        let mut endpoint = Endpoint::from_static("http://b:1").node(a);
        if is_at_server {
            b.remove_handler(HandlerId::Grpc("interop.Test"));
            serve(b, Timeout::new(service(server), SECOND)).unwrap();
        } else {
            endpoint = endpoint.timeout(SECOND);
        }
        let mut client = TestClient::new(endpoint.connect_lazy());
        let status = client.unary(sleeping(&[], FOR_EVER)).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (Code::Cancelled, "Timeout expired"));
        let mut responses = client.download(sleeping(&[1], 5000)).await.unwrap().into_inner();
        assert_eq!(sizes(&mut responses).await.unwrap(), [1]);
        kit::until("the end of the handlers", || server.running() == 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn failed_dial_is_unavailable_and_has_a_source() {
    let Pair { simulation, a, b, client, .. } = &mut Pair::lan();
    simulation.crash(b.address());
    let (endpoint, begin) =
        (Endpoint::from_static("b:1").node(&*a).connect_timeout(SECOND), Instant::now());
    endpoint.connect().await.unwrap_err();
    let status =
        TestClient::new(endpoint.connect_lazy()).unary(Message::default()).await.unwrap_err();
    assert_eq!((status.code(), begin.elapsed()), (Code::Unavailable, 2 * SECOND));
    assert!(status.source().unwrap().is::<ConnectError>());

    let status = client.unary(Message::default()).await.unwrap_err();
    assert!(!status.message().contains("connection lost"), "{status}");
    assert!(status.source().unwrap().downcast_ref::<CallError>().unwrap().is_unhandled());
}

#[tokio::test(start_paused = true)]
async fn newest_exporter_shows_each_code_once_on_both_sides() {
    let Pair { a, b, client, .. } = &mut Pair::lan();
    for code in [Code::Internal, Code::NotFound] {
        let request = Message { code: code as i32, ..sleeping(&[1], 5) };
        client.unary(request.clone()).await.unwrap_err();
        sizes(client.download(request.clone()).await.unwrap().get_mut()).await.unwrap_err();
        let (sender, messages) = messages();
        sender.send(request).unwrap();
        sizes(client.duplex(messages).await.unwrap().get_mut()).await.unwrap_err();
    }
    tokio::time::sleep(SECOND).await;
    for node in [a, b] {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        let report = || {
            metrics::with_local_recorder(&recorder, || Reporter::new(node, Options::new()).report())
        };
        // Another test has the global recorder of the older version.
        metrics::with_local_recorder(&metrics::NoopRecorder, report);
        let text = recorder.handle().render();
        for code in ["\"INTERNAL\"", "\"NOT_FOUND\""] {
            let series = text.lines().filter(|line| line.contains(code) && line.ends_with(" 1"));
            assert_eq!(series.count(), 3, "{code} in {text}");
        }
    }
}
