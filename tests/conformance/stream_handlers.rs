//! Byte streams whose handlers are busy, idle, or interrupted.

use std::future::pending;
use std::time::Duration;

use cluster_quic::{ByteStream, StreamError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::harness::Net;
use crate::streams::{accepted, pair, reason};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) async fn busy_handlers_mean_backpressure_and_lose_no_stream(net: impl Net) {
    let [a, b] = ["a", "b"].map(|name| net.node(name, |config| config.max_streams(128)));
    let peer = a.peer(b.address()).unwrap();
    let (done, mut stored) = mpsc::unbounded_channel();
    b.on_stream("upload", move |mut stream: ByteStream| {
        let done = done.clone();
        async move {
            sleep(SECOND / 2).await;
            done.send(stream.read_to_end(&mut Vec::new()).await.unwrap()).unwrap();
        }
    })
    .unwrap();
    for sent in 1..=300 {
        let mut stream = peer.open_stream("upload").await.unwrap();
        stream.write_all(&[7; 10_000]).await.unwrap();
        stream.shutdown().await.unwrap();
        assert!(sent - stored.len() <= 2 * 128, "{sent} sent, {} stored", stored.len());
    }
    for _ in 0..300 {
        assert_eq!(timeout(10 * SECOND, stored.recv()).await, Ok(Some(10_000)));
    }
}

pub(crate) async fn the_shutdown_of_a_refused_stream_fails(net: impl Net) {
    let (_a, _b, peer) = pair(&net);
    for len in [0, 10, 10_000] {
        let (reader, mut writer) = peer.open_stream("nowhere").await.unwrap().into_split();
        drop(reader);
        let _ = writer.write_all(&vec![7; len]).await;
        assert_eq!(reason(&writer.shutdown().await.unwrap_err()), &StreamError::NoHandler);
    }
}

pub(crate) async fn abandoned_streams_do_not_block_new_ones(net: impl Net) {
    let (_a, b, peer) = pair(&net);
    b.on_stream("watch", |mut stream: ByteStream| async move {
        stream.write_u8(1).await.unwrap();
        pending::<()>().await;
    })
    .unwrap();
    // More than the node lets run on, and then some whose request is complete.
    for n in 0..1140 {
        let mut stream = peer.open_stream("watch").await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
        if n >= 1100 {
            stream.shutdown().await.unwrap();
        }
    }
}

pub(crate) async fn a_handler_awaits_the_end_of_its_stream_and_of_its_node(net: impl Net) {
    let (_a, b, peer) = pair(&net);
    let mut streams = accepted(&b, "any");
    for finished in [false, true] {
        let mut ours = peer.open_stream("any").await.unwrap();
        let theirs = streams.recv().await.unwrap();
        if finished {
            ours.shutdown().await.unwrap();
        }
        timeout(SECOND / 10, theirs.closed()).await.expect_err("the opener still reads");
        drop(ours);
        timeout(10 * SECOND, theirs.closed()).await.unwrap();
    }
    let mut ours = peer.open_stream("any").await.unwrap();
    let mut theirs = streams.recv().await.unwrap();
    timeout(SECOND / 10, theirs.shutting_down()).await.expect_err("the node runs");
    let handler = async move {
        theirs.shutting_down().await;
        theirs.shutdown().await.unwrap();
    };
    let (report, ()) = tokio::join!(b.shutdown(50 * SECOND), handler);
    assert!(report.is_clean() && report.took < 20 * SECOND, "{report:?}");
    assert_eq!(ours.read(&mut [0]).await.unwrap(), 0);
}

pub(crate) async fn a_shutdown_that_interrupts_a_stream_is_not_clean(net: impl Net) {
    for (names, ends) in [(["a", "b"], 0), (["c", "d"], 1)] {
        let nodes = names.map(|name| net.node(name, |c| c));
        let mut streams = accepted(&nodes[1], "any");
        let peer = nodes[0].peer(nodes[1].address()).unwrap();
        let _open = (peer.open_stream("any").await.unwrap(), streams.recv().await.unwrap());
        let report = nodes[ends].shutdown(SECOND / 2).await;
        assert!(!report.is_clean());
        assert_eq!(report.interrupted_streams, 1);
    }
}
