//! Byte streams: their content and ends, each error, backpressure, limits.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::{ByteStream, ClusterTransport, Peer, StreamError};
use kit::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::harness::Net;

const SECOND: Duration = Duration::from_secs(1);

/// Two nodes, and the first one's handle for the second.
pub(crate) fn pair(net: &impl Net) -> (ClusterTransport, ClusterTransport, Peer) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c));
    let peer = a.peer(b.address()).unwrap();
    (a, b, peer)
}

/// The streams of `name` that a node accepts.
pub(crate) fn accepted(node: &ClusterTransport, name: &str) -> mpsc::UnboundedReceiver<ByteStream> {
    let (streams, accepted) = mpsc::unbounded_channel();
    let handler = move |stream| {
        let _ = streams.send(stream);
        async {}
    };
    node.on_stream(name, handler).unwrap();
    accepted
}

/// The transport's reason for an error of reading or writing.
pub(crate) fn reason(error: &io::Error) -> &StreamError {
    error.get_ref().and_then(|e| e.downcast_ref()).unwrap_or_else(|| panic!("{error:?}"))
}

/// Returns `len` bytes that differ from place to place.
fn content(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n % 251) as u8).collect()
}

pub(crate) async fn a_stream_carries_bytes_both_ways(net: impl Net) {
    let (a, b, peer) = pair(&net);
    let own = a.address().clone();
    let echo = move |stream: ByteStream| {
        assert_eq!((stream.name(), stream.peer().address()), ("echo/17", &own));
        let (mut reader, mut writer) = stream.into_split();
        async move {
            tokio::io::copy(&mut reader, &mut writer).await?;
            writer.shutdown().await
        }
    };
    b.on_stream("echo", echo).unwrap();
    let stream = peer.open_stream("echo/17").await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    let sent = content(5_000_000);
    let writing = tokio::spawn(async move {
        for piece in sent.chunks(70_000) {
            writer.write_all(piece).await?;
        }
        writer.shutdown().await?;
        Ok::<_, io::Error>(sent)
    });
    let mut received = Vec::new();
    reader.read_to_end(&mut received).await.unwrap();
    assert!(writing.await.unwrap().unwrap() == received);
}

/// Whoever reads up to the end has everything. All other ends are errors, each with its reason.
pub(crate) async fn each_end_of_a_stream_is_told_apart(net: impl Net) {
    let (a, b, peer) = pair(&net);
    let mut nowhere = peer.open_stream("any").await.unwrap();
    let error = nowhere.read(&mut [0]).await.unwrap_err();
    assert_eq!((reason(&error), error.kind()), (&StreamError::NoHandler, io::ErrorKind::NotFound));
    drop(nowhere);
    let mut streams = accepted(&b, "any");
    let mut open = async || {
        let mut ours = peer.open_stream("any").await.unwrap();
        ours.write_all(b"some").await.unwrap();
        let mut theirs = streams.recv().await.unwrap();
        theirs.read_exact(&mut [0; 4]).await.unwrap();
        (ours, theirs)
    };

    let (mut ours, mut theirs) = open().await;
    ours.shutdown().await.unwrap();
    assert_eq!(theirs.read(&mut [0]).await.unwrap(), 0, "the end");
    assert_eq!(theirs.read(&mut [0]).await.unwrap(), 0, "still the end");
    assert!(ours.write(&[0]).await.is_err(), "after the end");
    theirs.write_all(b"answer").await.unwrap();
    drop(theirs);
    let mut answer = Vec::new();
    let error = ours.read_to_end(&mut answer).await.unwrap_err();
    assert_eq!(reason(&error), &StreamError::Dropped, "after {answer:?}");

    let (ours, mut theirs) = open().await;
    ours.reset(7);
    for _ in 0..2 {
        let error = theirs.read(&mut [0]).await.unwrap_err();
        assert_eq!(reason(&error), &StreamError::Reset(7));
    }
    let error = theirs.shutdown().await.unwrap_err();
    assert_eq!(reason(&error), &StreamError::Reset(7));

    let (mut ours, theirs) = open().await;
    drop(theirs);
    let error = loop {
        if let Err(error) = ours.write(&[0; 1000]).await {
            break error;
        }
        tokio::task::yield_now().await;
    };
    assert_eq!(reason(&error), &StreamError::Dropped);
    let error = ours.shutdown().await.unwrap_err();
    assert_eq!(reason(&error), &StreamError::Dropped);

    // What has arrived before the connection ends can still be read.
    let (mut ours, mut theirs) = open().await;
    ours.write_all(b"last").await.unwrap();
    theirs.read_exact(&mut [0; 2]).await.unwrap();
    peer.disconnect();
    assert!(matches!(
        reason(&ours.read(&mut [0]).await.unwrap_err()),
        StreamError::ConnectionLost(_)
    ));
    theirs.read_exact(&mut [0; 2]).await.unwrap();
    let error = theirs.read(&mut [0]).await.unwrap_err();
    assert!(matches!(reason(&error), StreamError::ConnectionLost(_)), "{error}");

    // The next stream waits for the next connection.
    open().await;
    let long = "n".repeat(5000);
    assert_eq!(peer.open_stream(&long).await.unwrap_err(), StreamError::NameTooLong(5000));
    a.shutdown(SECOND).await;
    assert_eq!(peer.open_stream("any").await.unwrap_err(), StreamError::ShuttingDown);
}

/// A writer can be only so far ahead of its reader. Another stream does not wait for that.
pub(crate) async fn a_reader_that_stands_still_stops_its_writer_alone(net: impl Net) {
    const WINDOW: u64 = 64 * 1024;
    let a = net.node("a", |c| c.stream_window(WINDOW));
    let b = net.node("b", |c| c.stream_window(WINDOW));
    let peer = a.peer(b.address()).unwrap();
    let mut streams = accepted(&b, "any");
    let mut stalled = peer.open_stream("any").await.unwrap();
    let mut written = 0;
    while let Ok(len) = timeout(SECOND / 5, stalled.write(&[1; 10_000])).await {
        written += len.unwrap();
    }
    // The stream's name takes some of the window. The in-process backend has 16 times the window.
    let window = WINDOW as usize;
    assert!((window - 100..=17 * window + 200_000).contains(&written), "{written}");
    let mut unread = streams.recv().await.unwrap();

    let mut stream = peer.open_stream("any").await.unwrap();
    let mut other = streams.recv().await.unwrap();
    let sent = content(3_000_000);
    let reading = tokio::spawn(async move {
        let mut received = Vec::new();
        other.read_to_end(&mut received).await.map(|_| received)
    });
    stream.write_all(&sent).await.unwrap();
    stream.shutdown().await.unwrap();
    assert!(reading.await.unwrap().unwrap() == sent);

    let ending = tokio::spawn(async move { stalled.shutdown().await });
    let mut received = Vec::new();
    unread.read_to_end(&mut received).await.unwrap();
    assert_eq!(received.len(), written);
    ending.await.unwrap().unwrap();
}

pub(crate) async fn more_streams_than_permitted_wait(net: impl Net) {
    let (a, b) = (net.node("a", |c| c.max_streams(2)), net.node("b", |c| c));
    let peer = a.peer(b.address()).unwrap();
    let mut streams = accepted(&b, "any");
    let first = [peer.open_stream("any").await.unwrap(), peer.open_stream("any").await.unwrap()];
    let third = timeout(SECOND / 10, peer.open_stream("any")).await;
    assert!(third.is_err(), "a third stream");
    // Calls have places of their own.
    b.on_call("double", |_: Peer, n: u8| async move { 2 * n }).unwrap();
    assert_eq!(peer.call::<u8>("double", &4_u8).await, Ok(8));
    drop(first);
    for _ in 0..2 {
        drop(streams.recv().await.unwrap());
    }
    let mut third = peer.open_stream("any").await.unwrap();
    third.shutdown().await.unwrap();
    assert_eq!(streams.recv().await.unwrap().read(&mut [0]).await.unwrap(), 0);
}

/// A node that shuts down refuses new streams, and waits for those that are open.
pub(crate) async fn a_shutdown_lets_streams_end(net: impl Net) {
    let (a, b, peer) = pair(&net);
    let mut streams = accepted(&b, "any");
    let mut ours = peer.open_stream("any").await.unwrap();
    let mut theirs = streams.recv().await.unwrap();
    let end = tokio::spawn(async move { a.shutdown(10 * SECOND).await });
    until("the node accepts nothing new", || peer.send_gossip(&0_u8).is_err()).await;
    assert_eq!(peer.open_stream("any").await.unwrap_err(), StreamError::ShuttingDown);
    let sent = content(1_000_000);
    let reading = tokio::spawn(async move {
        let mut received = Vec::new();
        theirs.read_to_end(&mut received).await.map(|_| received)
    });
    ours.write_all(&sent).await.unwrap();
    ours.shutdown().await.unwrap();
    assert!(reading.await.unwrap().unwrap() == sent);
    ours.read(&mut [0]).await.expect_err("its reader has dropped it");
    // The stream is over, although `ours` still exists. The node would wait two seconds for its socket.
    timeout(SECOND * 2, end).await.expect("nothing to wait for").unwrap();
    drop(ours);
}

/// Its handler may pass a stream on and return. A connection is not idle while such a stream is open.
pub(crate) async fn a_stream_goes_on_after_its_handler(net: impl Net) {
    let idle = SECOND / 5;
    let [a, b] = ["a", "b"].map(|name| net.node(name, |c| c.idle_release(Some(idle))));
    let mut streams = accepted(&b, "any");
    let mut ours = a.peer(b.address()).unwrap().open_stream("any").await.unwrap();
    let mut theirs = streams.recv().await.unwrap();
    sleep(10 * idle).await;
    ours.write_all(b"late").await.unwrap();
    theirs.read_exact(&mut [0; 4]).await.unwrap();

    let end = tokio::spawn(async move { b.shutdown(10 * SECOND).await });
    sleep(SECOND / 2).await;
    assert!(!end.is_finished(), "the shutdown waits for the stream");
    ours.shutdown().await.unwrap();
    drop((ours, theirs));
    end.await.unwrap();
}

/// Twice as many handlers as there may be streams run at a time. A further stream is refused after 10 s, and calls go on. When
/// the connection has ended, its handlers take no places from the next one's.
/// Of earlier connections' handlers, no more than that go on.
pub(crate) async fn handlers_that_never_end_stop_neither_calls_nor_the_next_connection(
    net: impl Net,
) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c.max_streams(1)));
    let peer = a.peer(b.address()).unwrap();
    let (entered, mut handlers) = mpsc::unbounded_channel();
    let running = Arc::new(());
    let counted = Arc::clone(&running);
    let endless = move |stream: ByteStream| {
        let _ = entered.send(());
        let counted = Arc::clone(&counted);
        async move {
            std::future::pending::<()>().await;
            drop((stream, counted));
        }
    };
    b.on_stream("endless", endless).unwrap();
    b.on_call("double", |_: Peer, n: u8| async move { 2 * n }).unwrap();
    for _ in 0..3 {
        let mut open = Vec::new();
        for _ in 0..2 {
            open.push(peer.open_stream("endless").await.unwrap());
            handlers.recv().await.unwrap();
        }
        let mut third = peer.open_stream("endless").await.unwrap();
        let error = third.read(&mut [0]).await.unwrap_err();
        assert_eq!(reason(&error), &StreamError::TooMany);
        assert_eq!(peer.call::<u8>("double", &4_u8).await, Ok(8));
        peer.disconnect();
        let error = open[0].read(&mut [0]).await.unwrap_err();
        assert!(matches!(reason(&error), StreamError::ConnectionLost(_)), "{error}");
        until("the other node knows", || {
            b.peer(a.address()).is_ok_and(|a| a.stats().calls.in_flight == 0)
        })
        .await;
        // This test and the handler itself hold one each.
        until("no more than two go on", || Arc::strong_count(&running) <= 2 + 2).await;
    }
}
