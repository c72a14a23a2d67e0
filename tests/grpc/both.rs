//! Cases that must give the same results over both transports. Those of the first half follow gRPC's interop test descriptions
//! (`doc/interop-test-descriptions.md` in grpc/grpc), and have their names.

use std::sync::atomic::Ordering::Relaxed;

use cluster_quic::{ClusterSecret, ClusterTransport, Config};
use futures_util::stream::iter;
use http::uri::PathAndQuery;
use interop::{DETAILS, ECHO_INITIAL, ECHO_TRAILING, TestClient};
use kit::until;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::service::{InterceptorLayer, Routes};
use tonic::{Code, Status};
use tonic_health::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tower::util::BoxCloneService;
use tower::{Layer, ServiceBuilder, ServiceExt};

use super::*;

type Channel = BoxCloneService<http::Request<Body>, http::Response<Body>, Status>;

const REQUESTS: [u64; 4] = [27182, 8, 1828, 45904];
const RESPONSES: [u64; 4] = [31415, 9, 2653, 58979];

struct Case {
    is_tonic: bool,
    channel: Channel,
    client: TestClient<Channel>,
    server: Server,
    health: tonic_health::server::HealthReporter,
    _nodes: Vec<ClusterTransport>,
}

/// A tonic interceptor on the server.
fn guard(request: Request<()>) -> Result<Request<()>, Status> {
    match request.metadata().get("authorization") {
        Some(token) if token != "good" => Err(Status::unauthenticated("a bad token")),
        _ if request.remote_addr().is_some_and(|from| from.ip().is_loopback()) => Ok(request),
        _ => Err(Status::internal("no remote address")),
    }
}

impl Case {
    async fn new(is_tonic: bool) -> Self {
        let (server, (health, health_service)) =
            (Server::default(), tonic_health::server::health_reporter());
        let routes = Routes::new(service(&server)).add_service(health_service);
        let layers = ServiceBuilder::new()
            .concurrency_limit(64)
            .layer(InterceptorLayer::new(guard))
            .into_inner();
        let (channel, _nodes) = if is_tonic {
            let incoming =
                tonic::transport::server::TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
            let url = format!("http://{}", incoming.local_addr().unwrap());
            let router = tonic::transport::Server::builder().layer(layers).add_routes(routes);
            tokio::spawn(router.serve_with_incoming(incoming.with_nodelay(Some(true))));
            let channel = tonic::transport::Endpoint::new(url).unwrap().connect().await.unwrap();
            (channel.map_err(|error| Status::from_error(error.into())).boxed_clone(), Vec::new())
        } else {
            let secret: ClusterSecret = ClusterSecret::generate().unwrap().parse().unwrap();
            let config = Config::builder("grpc").build().unwrap();
            let identity = secret.identity(&config).unwrap();
            let [a, b] =
                [(); 2].map(|()| ClusterTransport::bind(config.clone(), &identity).unwrap());
            cluster_quic::tonic::serve_routes(&b, layers.layer(routes)).unwrap();
            (cluster_quic::tonic::Channel::new(&a, b.address()).boxed_clone(), vec![a, b])
        };
        let client = TestClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        Self { is_tonic, channel, client, server, health, _nodes }
    }

    async fn until_running(&self, count: usize) {
        until("so many handlers run", || self.server.running() == count).await;
    }

    /// tonic's transport reports a deadline as `Cancelled`, against gRPC's specification.
    fn deadline_exceeded(&self) -> Code {
        if self.is_tonic { Code::Cancelled } else { Code::DeadlineExceeded }
    }

    async fn call_path(&self, path: &'static str) -> Status {
        let (mut grpc, codec) = (
            tonic::client::Grpc::new(self.channel.clone()),
            tonic_prost::ProstCodec::<Message, Message>::default(),
        );
        grpc.ready().await.unwrap();
        grpc.unary(Request::new(Message::default()), PathAndQuery::from_static(path), codec)
            .await
            .unwrap_err()
    }
}

macro_rules! over_both {
    ($(async fn $name:ident($case:ident) $body:block)*) => {$(
        mod $name {
            use super::*;

            #[allow(unused_mut)]
            async fn run(mut $case: Case) $body

            #[tokio::test]
            async fn over_a_node() {
                timeout(60 * SECOND, run(Case::new(false).await)).await.unwrap();
            }

            #[tokio::test]
            async fn over_tonic() {
                timeout(60 * SECOND, run(Case::new(true).await)).await.unwrap();
            }
        }
    )*};
}

over_both! {
    async fn empty_unary(case) {
        assert_eq!(case.client.unary(Message::default()).await.unwrap().into_inner(), Message::default());
    }

    async fn large_unary(case) {
        let response = case.client.unary(Message::new(271_828, &[314_159])).await.unwrap();
        assert_eq!(response.into_inner(), Message::new(314_159, &[]));
    }

    async fn compressed_unary_and_streaming(case) {
        let gzip = CompressionEncoding::Gzip;
        let mut client = case.client.send_compressed(gzip).accept_compressed(gzip);
        let response = client.unary(Message::new(271_828, &[314_159])).await.unwrap();
        assert_eq!(response.metadata().get("grpc-encoding").unwrap(), "gzip");
        assert_eq!(response.into_inner().payload.len(), 314_159);
        let (sender, requests) = messages();
        let mut responses = client.duplex(requests).await.unwrap().into_inner();
        sender.send(Message::new(27182, &[31415, 92653])).unwrap();
        drop(sender);
        assert_eq!(sizes(&mut responses).await.unwrap(), [31415, 92653]);
    }

    async fn client_streaming(case) {
        // The second is short enough to travel as a call.
        for (sizes, sum) in [(&REQUESTS[..], 74922), (&REQUESTS[..3], 29018)] {
            let requests = Vec::from_iter(sizes.iter().map(|len| Message::new(*len, &[])));
            assert_eq!(case.client.upload(iter(requests)).await.unwrap().into_inner().sizes, [sum]);
        }
    }

    async fn server_streaming(case) {
        for request in [Message::new(0, &RESPONSES), sleeping(&RESPONSES[..3], 5), Message::new(0, &[9])] {
            let mut responses = case.client.download(request.clone()).await.unwrap().into_inner();
            assert_eq!(sizes(&mut responses).await.unwrap(), request.sizes);
        }
    }

    async fn ping_pong(case) {
        let (sender, requests) = messages();
        let mut responses = case.client.duplex(requests).await.unwrap().into_inner();
        for (len, size) in REQUESTS.into_iter().zip(RESPONSES) {
            sender.send(Message::new(len, &[size])).unwrap();
            assert_eq!(responses.message().await.unwrap(), Some(Message::new(size, &[])));
        }
        drop(sender);
        assert_eq!(responses.message().await.unwrap(), None);
    }

    async fn empty_stream(case) {
        let mut responses = case.client.duplex(iter([])).await.unwrap().into_inner();
        assert_eq!(responses.message().await.unwrap(), None);
    }

    async fn custom_metadata(case) {
        fn with_metadata<T>(message: T) -> Request<T> {
            let mut request = Request::new(message);
            request.metadata_mut().append(ECHO_INITIAL, "test_initial_metadata_value".parse().unwrap());
            request.metadata_mut().append(ECHO_INITIAL, "".parse().unwrap());
            request.metadata_mut().insert_bin(ECHO_TRAILING, MetadataValue::from_bytes(b"\xab\xab\xab"));
            request
        }
        let echoed = |headers: &tonic::metadata::MetadataMap| {
            assert!(headers.get_all(ECHO_INITIAL).iter().eq(["test_initial_metadata_value", ""]));
        };
        let message = Message::new(271_828, &[314_159]);
        echoed(case.client.unary(with_metadata(message.clone())).await.unwrap().metadata());
        let (sender, requests) = messages();
        let duplex = case.client.duplex(with_metadata(requests)).await.unwrap();
        sender.send(message.clone()).unwrap();
        drop(sender);
        let whole = case.client.download(with_metadata(message)).await.unwrap();
        let pushed = case.client.download(with_metadata(sleeping(&[314_159], 5))).await.unwrap();
        for response in [duplex, whole, pushed] {
            echoed(response.metadata());
            let mut responses = response.into_inner();
            assert_eq!(sizes(&mut responses).await.unwrap(), [314_159]);
            let trailers = responses.trailers().await.unwrap().unwrap();
            assert_eq!(trailers.get_bin(ECHO_TRAILING).unwrap().to_bytes().unwrap(), &b"\xab\xab\xab"[..]);
        }
    }

    async fn status_code_and_special_status_message(case) {
        for text in ["test status message", "\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n"] {
            let request = Message { code: 2, text: text.into(), ..sleeping(&[9], 1) };
            let (sender, requests) = messages();
            sender.send(request.clone()).unwrap();
            let mut duplex = case.client.duplex(requests).await.unwrap().into_inner();
            let mut download = case.client.download(request.clone()).await.unwrap().into_inner();
            let unary = case.client.unary(request).await.unwrap_err();
            for status in [unary, sizes(&mut duplex).await.unwrap_err(), sizes(&mut download).await.unwrap_err()] {
                assert_eq!((status.code(), status.message(), status.details()), (Code::Unknown, text, DETAILS));
            }
        }
    }

    async fn unimplemented_method_and_service(case) {
        for path in ["/interop.Test/Unimplemented", "/interop.Unimplemented/Unary", "/no-method"] {
            assert_eq!(case.call_path(path).await.code(), Code::Unimplemented);
        }
    }

    async fn cancel_after_begin(case) {
        let ((_sender, requests), mut client) = (messages(), case.client.clone());
        tokio::select! {
            response = client.upload(requests) => panic!("{response:?}"),
            () = case.until_running(1) => {}
        }
        case.until_running(0).await;
        assert!(case.is_tonic || case.server.counts().stored.load(Relaxed) == 0);
    }

    async fn cancel_after_first_response(case) {
        let (sender, requests) = messages();
        let mut responses = case.client.duplex(requests).await.unwrap().into_inner();
        sender.send(Message { sleep_ms: FOR_EVER, ..Message::new(27182, &[31415]) }).unwrap();
        assert_eq!(responses.message().await.unwrap().unwrap().payload.len(), 31415);
        drop((responses, sender));
        case.until_running(0).await;
    }

    async fn timeout_on_sleeping_server(case) {
        let unary = case.client.unary(within(MS(50), sleeping(&[], FOR_EVER))).await;
        let (_sender, requests) = messages();
        let upload = case.client.upload(within(MS(50), requests)).await;
        assert_eq!([unary, upload].map(|result| result.unwrap_err().code()), [case.deadline_exceeded(); 2]);
        case.until_running(0).await;
    }

    async fn dropped_unary_call_or_download_cancels_the_handler(case) {
        let mut client = case.client.clone();
        tokio::select! {
            response = client.unary(sleeping(&[], FOR_EVER)) => panic!("{response:?}"),
            () = case.until_running(1) => {}
        }
        case.until_running(0).await;
        for reads in [0, 1] {
            let mut responses = client.download(sleeping(&[9], FOR_EVER)).await.unwrap().into_inner();
            for _ in 0..reads {
                responses.message().await.unwrap();
            }
            assert_eq!(case.server.running(), 1);
            drop(responses);
            assert!(timeout(10 * SECOND, case.until_running(0)).await.is_ok());
        }
    }

    async fn client_may_drop_the_responses_and_go_on_sending(case) {
        let (sender, requests) = messages();
        drop(case.client.duplex(requests).await.unwrap());
        for count in 1..=3 {
            sender.send(Message::new(9, &[9])).unwrap();
            until("it has arrived", || case.server.counts().received.load(Relaxed) == count).await;
        }
        drop(sender);
        case.until_running(0).await;
    }

    async fn request_goes_on_after_an_early_response(case) {
        let (sender, requests) = messages();
        case.client.upload(detached(requests)).await.unwrap();
        for count in 1..=3 {
            sender.send(Message::new(9, &[])).unwrap();
            until("it has arrived", || case.server.counts().received.load(Relaxed) == count).await;
        }
        drop(sender);
        until("it is stored", || case.server.counts().stored.load(Relaxed) == 1).await;
    }

    async fn server_ends_an_endless_upload(case) {
        let (sender, requests) = messages();
        sender.send(Message { code: Code::Aborted as i32, ..Message::default() }).unwrap();
        assert_eq!(case.client.upload(requests).await.unwrap_err().code(), Code::Aborted);
        // tonic's transport drops the request's stream only when that has its next message.
        until("the request is dropped", || sender.send(Message::new(9, &[])).is_err()).await;
    }

    async fn messages_over_16_mib(case) {
        const MIB: u64 = 1 << 20;
        for (len, size) in [(17 * MIB, 9), (9, 17 * MIB), (15 * MIB, 15 * MIB)] {
            let response = case.client.unary(Message::new(len, &[size])).await.unwrap();
            assert_eq!(response.into_inner().payload.len() as u64, size);
        }
    }

    async fn interceptors_on_both_sides(case) {
        for (token, expected) in [("good", Ok(())), ("bad", Err(Code::Unauthenticated))] {
            let mut client = TestClient::with_interceptor(case.channel.clone(), move |mut request: Request<()>| {
                request.metadata_mut().insert("authorization", token.parse().unwrap());
                Ok(request)
            });
            let (_sender, requests) = messages();
            let results = [client.unary(Message::default()).await.map(drop), client.duplex(requests).await.map(drop)];
            assert_eq!(results.map(|result| result.map_err(|status| status.code())), [expected; 2]);
        }
    }

    async fn tonic_health_checks_and_watches(case) {
        let (mut client, request) = (HealthClient::new(case.channel.clone()), HealthCheckRequest { service: "db".into() });
        assert_eq!(client.check(request.clone()).await.unwrap_err().code(), Code::NotFound);
        case.health.set_service_status("db", ServingStatus::Serving).await;
        let mut changes = client.watch(request).await.unwrap().into_inner();
        assert_eq!(changes.message().await.unwrap().unwrap().status, 1);
        case.health.set_service_status("db", ServingStatus::NotServing).await;
        assert_eq!(changes.message().await.unwrap().unwrap().status, 2);
    }
}
