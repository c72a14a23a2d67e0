//! Flow control towards raw peers, with and without a flow stream.

use std::time::Duration;

use cluster_quic::ByteStream;
use quinn::{Connection, Endpoint, RecvStream, SendStream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::identity::{Ca, Claims, HOST};
use crate::network::Pipe;
use crate::raw::{self, ALPN, Hello};
use crate::world::{World, socket_address};

const FLOW: &str = "cluster-quic/1+flow";
const WINDOW: usize = 64 * 1024;
const SECOND: Duration = Duration::from_secs(1);

/// A byte stream from a raw peer to a node.
struct Scene {
    _alive: (World, Endpoint, RecvStream),
    connection: Connection,
    raw: SendStream,
    accepted: ByteStream,
}

impl Scene {
    async fn new(alpn: &str) -> Self {
        let ca = Ca::new();
        let world = World::quic_with(1, 1, Pipe::default(), ca.identity(), |config| {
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
            raw::dial(world.network(), from, to, &ca, Some(&certificate), alpn).await;
        let connection = connected.unwrap();
        if alpn == FLOW {
            raw::write(&connection, &[]).await;
        }
        let hello = Hello {
            cluster: "sim".into(),
            address: format!("akka.quic://sim@{HOST}:{}", from.port()),
            to: world.nodes[0].address.to_string(),
            incarnation: 1,
            session: 0,
            attempt: 1,
            lanes: 1,
            stream_window: WINDOW as u64,
            resume: None,
            extensions: Vec::new(),
        };
        raw::greet(&connection, &hello).await;
        let (mut raw, back) = connection.open_bi().await.unwrap();
        // A byte stream, its name, and no extensions.
        raw.write_all(&raw::framed(&[1, 1, b's', 0])).await.unwrap();
        let accepted = timeout(SECOND, accepted.recv()).await.unwrap().unwrap();
        Self { _alive: (world, endpoint, back), connection, raw, accepted }
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_overruns_its_credit_loses_the_connection() {
    let mut scene = Scene::new(FLOW).await;
    scene.raw.write_all(&vec![7; WINDOW]).await.unwrap();
    timeout(SECOND, scene.connection.closed()).await.expect_err("a full window is permitted");
    scene.raw.write_all(&[7]).await.unwrap();
    let reason = timeout(SECOND, scene.connection.closed()).await.unwrap().to_string();
    assert!(reason.contains("exceeded a stream's window"), "{reason}");
    scene.accepted.read_to_end(&mut Vec::new()).await.expect_err("the stream is incomplete");
}

/// In a debug build, quinn panics if it still holds a waker for a stream that was read to its end.
#[tokio::test(start_paused = true)]
async fn a_stream_is_read_after_all_of_it_has_arrived() {
    for alpn in [ALPN, FLOW] {
        for len in [0, 1023, 1024, 1025, 50_000] {
            let mut scene = Scene::new(alpn).await;
            scene.raw.write_all(&vec![7; len]).await.unwrap();
            scene.raw.finish().unwrap();
            sleep(SECOND).await;
            assert_eq!(scene.accepted.read_to_end(&mut Vec::new()).await.unwrap(), len);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_behind_unread_bytes_is_noticed() {
    for alpn in [ALPN, FLOW] {
        let mut scene = Scene::new(alpn).await;
        scene.raw.write_all(&[7; 10_000]).await.unwrap();
        scene.accepted.shutdown().await.unwrap();
        let mut closed = Box::pin(scene.accepted.closed());
        timeout(SECOND, &mut closed).await.expect_err("the peer still writes");
        scene.raw.reset(0_u32.into()).unwrap();
        timeout(SECOND, closed).await.unwrap();
    }
}
