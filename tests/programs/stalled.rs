//! Programs whose streams fill the total still finish, and stop nobody else.

use std::sync::Arc;

use cluster_quic::handles::Subscription;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::tonic::Channel;
use cluster_quic::{ClusterTransport, Config, Feed};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use interop::{Message, Responses, Test, TestClient, TestServer};
use serde_bytes::ByteBuf;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};

use crate::{MIB, MS, SECOND, zeros};

/// So many items of 1 MiB, after a query of 100 ms. Unread ones stay at the server.
const ROWS: Feed<usize, ByteBuf> = Feed::new("rows").read_ahead(64 * 1024);
/// The same, but each item takes a second.
const SLOW_ROWS: Feed<usize, ByteBuf> = Feed::new("slow-rows").read_ahead(64 * 1024);
/// An item every 10 ms.
const TICKS: Feed<(), ()> = Feed::new("ticks");

/// Each node has 256 MiB.
struct Nodes {
    _simulation: Simulation,
    server: ClusterTransport,
    client: ClusterTransport,
    bystander: ClusterTransport,
}

impl Nodes {
    fn new() -> Self {
        let simulation = Simulation::new(1, Link::new().delay(MS(1)).rate(1_250_000_000));
        let config = Config::builder("test").total_memory(256 << 20).build().unwrap();
        let [server, client, bystander] = ["server", "client", "bystander"]
            .map(|host| simulation.start(config.clone(), host).unwrap());
        ROWS.serve(&server, async |_, count| {
            sleep(MS(100)).await;
            Ok(stream::repeat_with(|| vec![0; MIB].into()).take(count))
        })
        .unwrap();
        SLOW_ROWS
            .serve(&server, async |_, count| {
                Ok(stream::repeat(SECOND).then(sleep).map(|()| vec![0; MIB].into()).take(count))
            })
            .unwrap();
        TICKS.serve(&server, async |_, ()| Ok(stream::repeat(MS(10)).then(sleep))).unwrap();
        Self { _simulation: simulation, server, client, bystander }
    }

    async fn rows(&self, feeds: usize, items: usize) -> Vec<Subscription<ByteBuf>> {
        let subscribe = |_| ROWS.subscribe(&self.client, self.server.address(), &items);
        let feeds = join_all((0..feeds).map(subscribe)).await;
        sleep(SECOND).await;
        feeds.into_iter().map(Result::unwrap).collect()
    }

    fn usage(&self) -> String {
        format!("the server uses {} MiB", self.server.used_memory() >> 20)
    }
}

#[tokio::test(start_paused = true)]
async fn any_feed_can_be_read_while_all_others_are_stalled() {
    let nodes = Nodes::new();
    let mut feeds = nodes.rows(600, 3).await;
    for n in [599, 0, 300, 599, 0, 300, 17, 17, 17] {
        let read = timeout(60 * SECOND, feeds[n].recv()).await;
        assert!(matches!(read, Ok(Some(Ok(_)))), "feed {n} hangs, and {}", nodes.usage());
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_that_was_given_up_holds_no_other_feed_back() {
    let nodes = Nodes::new();
    let mut feeds = nodes.rows(600, 3).await;
    assert!(nodes.server.used_memory() <= nodes.server.total_memory(), "{}", nodes.usage());
    for feed in &mut feeds[590..599] {
        assert!(feed.recv().now_or_never().is_none());
    }
    sleep(SECOND).await;
    let read = timeout(60 * SECOND, feeds[599].recv()).await;
    assert!(matches!(read, Ok(Some(Ok(_)))), "it hangs, and {}", nodes.usage());
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_reads_nothing_is_refused_before_the_total_is_full() {
    let (nodes, mut stalled) = (Nodes::new(), Vec::new());
    while let Ok(feed) = ROWS.subscribe(&nodes.client, nodes.server.address(), &3).await {
        stalled.push(feed);
        assert!(nodes.server.used_memory() <= nodes.server.total_memory(), "{}", nodes.usage());
    }
    assert!(nodes.server.used_memory() > nodes.server.total_memory() / 5 * 4, "{}", nodes.usage());
    let ticks = TICKS.subscribe(&nodes.bystander, nodes.server.address(), &()).await;
    assert_eq!(ticks.err(), None, "{}", nodes.usage());
}

#[tokio::test(start_paused = true)]
async fn a_small_feed_passes_the_stalled_ones_of_its_subscriber() {
    let nodes = Nodes::new();
    let ticks = TICKS.subscribe(&nodes.client, nodes.server.address(), &()).await.unwrap();
    let _stalled = nodes.rows(230, 3).await;
    let read = timeout(60 * SECOND, ticks.take(500).count()).await;
    assert!(read.is_ok(), "it hangs, and {}", nodes.usage());
}

#[tokio::test(start_paused = true)]
async fn small_items_need_no_round_trip_each_beside_stalled_feeds() {
    const NUMBERS: Feed<(), u32> = Feed::new("numbers");
    let nodes = Nodes::new();
    NUMBERS.serve(&nodes.server, async |_, ()| Ok(stream::iter(0..5000))).unwrap();
    let _stalled = nodes.rows(230, 3).await;
    for subscriber in [&nodes.client, &nodes.bystander] {
        let numbers = NUMBERS.subscribe(subscriber, nodes.server.address(), &()).await.unwrap();
        assert_eq!(timeout(SECOND, numbers.count()).await, Ok(5000));
    }
}

#[tokio::test(start_paused = true)]
async fn the_feeds_of_a_peer_that_holds_nothing_go_on_unread() {
    const SCAN: Feed<(), u32> = Feed::new("scan");
    let nodes = Nodes::new();
    SCAN.serve_with(&nodes.server, Arc::new(Mutex::new(())), async |table, _, ()| {
        let guard = table.lock_owned().await;
        Ok(stream::iter(0..3).inspect(move |_| _ = &guard))
    })
    .unwrap();
    let subscribe = |_| SLOW_ROWS.subscribe(&nodes.client, nodes.server.address(), &3);
    let _stalled = join_all((0..215).map(subscribe)).await;
    sleep(3 * SECOND).await;
    let scan = || SCAN.subscribe(&nodes.bystander, nodes.server.address(), &());
    let _unread = scan().await.unwrap();
    assert_eq!(scan().await.err(), None);
}

#[tokio::test(start_paused = true)]
async fn paused_feeds_do_not_all_take_the_same_released_memory() {
    let nodes = Nodes::new();
    let mut first = nodes.rows(208, 3).await;
    let subscribe = |_| SLOW_ROWS.subscribe(&nodes.client, nodes.server.address(), &3);
    let _paused = join_all((0..300).map(subscribe)).await;
    first.truncate(170);
    sleep(5 * SECOND).await;
    assert!(nodes.server.used_memory() <= nodes.server.total_memory(), "{}", nodes.usage());
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_grpc_streams_that_fits_the_total_is_served() {
    let nodes = Nodes::new();
    cluster_quic::tonic::serve(&nodes.server, TestServer::new(interop::Server::default())).unwrap();
    let client = TestClient::new(Channel::new(&nodes.client, nodes.server.address()));
    let download = async |_| {
        let request = Message { sleep_ms: 50, ..Message::new(0, &[3 * MIB as u64]) };
        client.clone().download(request).await?.into_inner().message().await
    };
    let failed = join_all((0..70).map(download)).await.iter().filter(|read| read.is_err()).count();
    assert_eq!(failed, 0);
}

/// A download is a watch. It has as many messages of 3 MiB as the request's first size says, and then stays open.
struct Watches;

#[tonic::async_trait]
impl Test for Watches {
    type DownloadStream = Responses;
    type DuplexStream = Responses;

    async fn download(&self, request: Request<Message>) -> Result<Response<Responses>, Status> {
        let messages = stream::iter(0..request.get_ref().sizes[0]).then(|_| async {
            sleep(MS(100)).await;
            Ok(Message { payload: zeros(3 * MIB), ..Message::default() })
        });
        Ok(messages.chain(stream::pending()).boxed().into())
    }

    async fn unary(&self, _: Request<Message>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn upload(&self, _: Request<Streaming<Message>>) -> Result<Response<Message>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn duplex(&self, _: Request<Streaming<Message>>) -> Result<Response<Responses>, Status> {
        Err(Status::unimplemented(""))
    }
}

#[tokio::test(start_paused = true)]
async fn grpc_streams_that_are_all_read_pass_a_stalled_one() {
    let nodes = Nodes::new();
    cluster_quic::tonic::serve(&nodes.server, TestServer::new(Watches)).unwrap();
    let client = TestClient::new(Channel::new(&nodes.client, nodes.server.address()));
    let open = async |count| {
        let request = Message { sizes: vec![count], ..Message::default() };
        client.clone().download(request).await.unwrap().into_inner()
    };
    let _stalled = open(100).await;
    sleep(SECOND).await;
    let mut watches = join_all((0..100).map(|_| open(1))).await;
    let reads = watches.iter_mut().map(|watch| timeout(60 * SECOND, watch.message()));
    let hung = join_all(reads).await.iter().filter(|read| read.is_err()).count();
    assert_eq!(hung, 0, "{}", nodes.usage());
}
