//! Flow control towards raw peers.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::ByteStream;
use cluster_quic::simulation::unstable::Pipe;
use kit::HOST;
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, Flow, Hello, Link};
use quinn::{Endpoint, RecvStream, SendStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::cluster::{CheckedCluster, socket_address};

const WINDOW: usize = 64 * 1024;
const SECOND: Duration = Duration::from_secs(1);

/// A byte stream from a raw peer to a node.
struct RawStream {
    world: CheckedCluster,
    _endpoint: Endpoint,
    back: RecvStream,
    connection: Link,
    raw: SendStream,
    accepted: ByteStream,
}

impl RawStream {
    async fn new() -> Self {
        let ca = Ca::new();
        let world = CheckedCluster::quic_with(1, 1, Pipe::default(), ca.identity(), |config| {
            config.stream_window(WINDOW as u64)
        });
        let (streams, mut accepted) = mpsc::unbounded_channel();
        let handler = move |stream: ByteStream| {
            streams.send(stream).unwrap();
            async {}
        };
        world.nodes[0].life().transport().on_stream("s", handler).unwrap();
        let (from, to) = (socket_address(1), socket_address(0));
        let certificate = ca.issue(&Claims::default());
        let (endpoint, connected) =
            raw::dial(world.network(), from, to, &ca, Some(&certificate), ALPN).await;
        let connection = connected.unwrap();
        let address = format!("akka.quic://sim@{HOST}:{}", from.port());
        let hello = Hello::new("sim", address, &world.nodes[0].address);
        let hello = Hello { incarnation: 1, lanes: 1, stream_window: WINDOW as u64, ..hello };
        raw::greet(&connection, &hello).await;
        let (mut raw, back) = connection.open_bi().await.unwrap();
        // A byte stream, its name, and no extensions.
        raw.write_all(&raw::framed(&[1, 1, b's', 0])).await.unwrap();
        let accepted = timeout(SECOND, accepted.recv()).await.unwrap().unwrap();
        Self { world, _endpoint: endpoint, back, connection, raw, accepted }
    }
}

async fn stop(connection: &Link, stream: &mut RecvStream) {
    stream.stop(0_u32.into()).unwrap();
    connection.send_flow(Flow::Stopped, stream.id(), 0).await;
}

#[tokio::test(start_paused = true)]
async fn credit_overrun_closes_connection() {
    let mut stream = RawStream::new().await;
    // The node does not know which bytes have cost credit, and any stream may overdraw that by 256 KiB.
    stream.raw.write_all(&vec![7; WINDOW + 256 * 1024]).await.unwrap();
    timeout(SECOND, stream.connection.closed()).await.expect_err("a full window is permitted");
    stream.raw.write_all(&[7]).await.unwrap();
    let reason = timeout(SECOND, stream.connection.closed()).await.unwrap().to_string();
    assert!(reason.contains("exceeded a stream's flow control window"), "{reason}");
    stream.accepted.read_to_end(&mut Vec::new()).await.expect_err("the stream is incomplete");
}

/// In a debug build, quinn panics if it still holds a waker for a stream that was read to its end.
#[tokio::test(start_paused = true)]
async fn read_after_fin() {
    for len in [0, 1023, 1024, 1025, 50_000] {
        let mut stream = RawStream::new().await;
        stream.raw.write_all(&vec![7; len]).await.unwrap();
        stream.raw.finish().unwrap();
        sleep(SECOND).await;
        assert_eq!(stream.accepted.read_to_end(&mut Vec::new()).await.unwrap(), len);
    }
}

#[tokio::test(start_paused = true)]
async fn reset_behind_unread_bytes() {
    let mut stream = RawStream::new().await;
    stream.raw.write_all(&[7; 10_000]).await.unwrap();
    stream.accepted.shutdown().await.unwrap();
    let mut closed = Box::pin(stream.accepted.closed());
    timeout(SECOND, &mut closed).await.expect_err("the peer still writes");
    stream.raw.reset(0_u32.into()).unwrap();
    timeout(SECOND, closed).await.unwrap();
}

/// The peer's own direction stays open or has ended long before, so only the STOP_SENDING and its announcement tell.
#[tokio::test(start_paused = true)]
async fn stop_sending_ends_blocked_write() {
    let mut stream = RawStream::new().await;
    let large = vec![7; 4 << 20];
    let mut writing = Box::pin(stream.accepted.write_all(&large));
    timeout(SECOND, &mut writing).await.expect_err("the peer does not read");
    stop(&stream.connection, &mut stream.back).await;
    timeout(SECOND / 5, writing).await.unwrap().unwrap_err();

    let mut stream = RawStream::new().await;
    stream.raw.finish().unwrap();
    let mut closed = Box::pin(stream.accepted.closed());
    timeout(SECOND, &mut closed).await.expect_err("the peer still reads");
    stop(&stream.connection, &mut stream.back).await;
    timeout(SECOND / 5, closed).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unread_response_expires() {
    let stream = RawStream::new().await;
    let response: Arc<[u8]> = vec![7; 4 << 20].into();
    let (node, shared) = (stream.world.nodes[0].life().transport().clone(), response.clone());
    node.on_call_bytes("c", move |_, _| std::future::ready(Ok::<_, String>(shared.clone())))
        .unwrap();
    let (mut request, _unread) = stream.connection.open_bi().await.unwrap();
    // A call, its time in milliseconds, its name, and no extensions.
    let call = [&[0][..], &2000_u64.to_be_bytes(), &[1, b'c', 0]].concat();
    request.write_all(&raw::framed(&call)).await.unwrap();
    request.finish().unwrap();
    sleep(SECOND).await;
    assert_eq!(Arc::strong_count(&response), 3);
    sleep(2 * SECOND).await;
    assert_eq!(Arc::strong_count(&response), 2, "the test and the handler have it");
}
