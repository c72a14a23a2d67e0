//! The heap stays flat over thousands of calls and byte streams on one connection, however they end.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{Address, ByteStream, CallError, ClusterTransport, Config, Feed, Peer};
use futures_util::stream::{self, StreamExt};
use kit::process::child;
use kit::{new_identity, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use crate::ALLOCATED;

const WINDOW: usize = 16 * 1024;

/// Makes its writer wait for credit.
static LARGE: [u8; WINDOW + 1000] = [0; WINDOW + 1000];

const OPERATIONS: usize = 1000;
const BATCH: usize = 50;

/// The smallest leak would be one allocation for each operation.
const BYTES_PER_OPERATION: usize = 16;

const MOMENT: Duration = Duration::from_millis(2);
const NUMBERS: Feed<u32, u32> = Feed::new("numbers");

#[test]
fn no_end_of_a_call_or_stream_leaks() {
    assert!(child("leaks::alone").status().unwrap().success());
}

#[tokio::test]
#[ignore = "needs the heap for itself"]
async fn alone() {
    let identity = new_identity();
    let config = Config::builder("leaks").stream_window(WINDOW as u64).max_streams(64);
    let [a, b] = [(); 2]
        .map(|()| ClusterTransport::bind(config.clone().build().unwrap(), &identity).unwrap());
    serve(&b);
    let mut meter = Meter {
        peers: [(&a, &b), (&b, &a)].map(|(from, to)| from.peer(to.address()).unwrap()),
        concurrent: BATCH,
        leaks: Vec::new(),
    };
    let peer = meter.peers[0].clone();
    calls(&mut meter, &peer).await;
    streams(&mut meter, &peer).await;
    let subscribe = async |items: u32| NUMBERS.subscribe(&a, b.address(), &items).await.unwrap();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let away = Address::new("leaks", "127.0.0.1", silent.local_addr().unwrap().port()).unwrap();
    let mut waiting = pin!(NUMBERS.subscribe(&a, &away, &0));
    poll_once(&mut waiting).await;
    let cancelled = async || poll_once(NUMBERS.subscribe(&a, &away, &0)).await;
    meter.run("subscription cancelled while the peer is away", cancelled).await;
    meter.run("subscription dropped", async || drop(subscribe(9).await)).await;
    meter.run("subscription ended", async || assert_eq!(subscribe(2).await.count().await, 2)).await;
    assert_eq!(meter.peers[0].stats().associations, 1);
    assert_eq!(meter.leaks, [], "bytes per operation");
}

fn serve(node: &ClusterTransport) {
    node.on_call_bytes("call", |_, request: Bytes| async move {
        match request.first() {
            Some(b'e') => Err("on purpose"),
            // Without the panic hook's output.
            Some(b'p') => std::panic::resume_unwind(Box::new(())),
            Some(b'n') => pending().await,
            Some(b'l') => Ok(&LARGE[..]),
            _ => Ok(&[][..]),
        }
    })
    .unwrap();
    node.on_stream("stream", |mut stream: ByteStream| async move {
        match stream.read_u8().await? {
            b'c' => stream.closed().await,
            b'r' => {
                stream.read_to_end(&mut Vec::new()).await?;
                stream.shutdown().await?;
            }
            b'w' => stream.write_all(&LARGE.repeat(2)).await?,
            b'x' => {
                poll_once(stream.closed()).await;
                poll_once(stream.write_all(&LARGE)).await;
                stream.reset(7);
            }
            _ => {}
        }
        Ok::<_, std::io::Error>(())
    })
    .unwrap();
    NUMBERS.serve(node, |_, items| async move { Ok(stream::iter(0..items)) }).unwrap();
}

async fn calls(meter: &mut Meter, peer: &Peer) {
    let call = |request: &[u8]| peer.call_bytes("call", request);
    let failed = async |request| assert!(matches!(call(request).await, Err(CallError::Failed(_))));
    // One at a time first. quinn's memory grows until each permitted stream was used once, which takes batches many rounds.
    meter.concurrent = 1;
    meter.run("small call", async || drop(call(b"").await.unwrap())).await;
    meter.concurrent = BATCH;
    meter.run("small call in a batch", async || drop(call(b"").await.unwrap())).await;
    // One at a time, so that a response may overtake the acknowledgement of its request.
    meter.concurrent = 1;
    meter.run("large request", async || drop(call(&LARGE).await.unwrap())).await;
    meter.concurrent = BATCH;
    meter.run("large response", async || drop(call(b"l").await.unwrap())).await;
    meter.run("handler error", async || failed(b"e").await).await;
    meter.run("handler panic", async || failed(b"p").await).await;
    meter.run("no handler", async || drop(peer.call_bytes("", LARGE).await.unwrap_err())).await;
    meter.run("deadline", async || drop(call(b"n").within(MOMENT).await.unwrap_err())).await;
    meter.run("cancelled at once", async || poll_once(call(b"n")).await).await;
    meter.run("cancelled in the request", async || poll_once(call(&LARGE)).await).await;
    meter.run("cancelled in the handler", async || drop(timeout(MOMENT, call(b"n")).await)).await;
    let unread = async || {
        let mut call = call(b"l");
        poll_once(&mut call).await;
        sleep(MOMENT).await;
    };
    meter.run("cancelled in the response", unread).await;
}

async fn streams(meter: &mut Meter, peer: &Peer) {
    let open = async |mode| {
        let mut stream = peer.open_stream("stream").await.unwrap();
        stream.write_u8(mode).await.unwrap();
        stream
    };
    let complete = async || {
        let mut stream = open(b'r').await;
        stream.write_all(&LARGE).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.closed().await;
    };
    meter.run("complete stream", complete).await;
    let refused = async || {
        peer.open_stream("").await.unwrap().shutdown().await.unwrap_err();
    };
    meter.run("refused stream", refused).await;
    let watched = async || drop(timeout(MOMENT, open(b'c').await.closed()).await);
    meter.run("dropped after closed()", watched).await;
    let blocked = async || poll_once(open(b'c').await.write_all(&LARGE)).await;
    meter.run("dropped in a write", blocked).await;
    meter.run("dropped in shutdown", async || poll_once(open(b'r').await.shutdown()).await).await;
    let unread = async || {
        let mut stream = open(b'w').await;
        stream.read_u8().await.unwrap();
        stream.reset(7);
    };
    meter.run("reset while the handler writes", unread).await;
    for (name, mode) in [("dropped by the handler", b'd'), ("reset by the handler", b'x')] {
        let ended = async || {
            open(mode).await.read_to_end(&mut Vec::new()).await.unwrap_err();
        };
        meter.run(name, ended).await;
    }
}

async fn poll_once(future: impl Future) {
    let mut future = pin!(tokio::task::coop::unconstrained(future));
    let _ = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await;
}

struct Meter {
    peers: [Peer; 2],
    concurrent: usize,
    leaks: Vec<(&'static str, usize)>,
}

impl Meter {
    /// A buffer grows once, and a leak in every round. So only further rounds show which it is.
    async fn run(&mut self, name: &'static str, operation: impl AsyncFn()) {
        let mut heap = self.heap_after(BATCH, &operation).await;
        let mut each = 0;
        for _ in 0..3 {
            let before =
                std::mem::replace(&mut heap, self.heap_after(OPERATIONS, &operation).await);
            each = heap.saturating_sub(before) / OPERATIONS;
            println!("{name}: {each} bytes each");
            if each < BYTES_PER_OPERATION {
                return;
            }
        }
        self.leaks.push((name, each));
    }

    async fn heap_after(&self, operations: usize, operation: &impl AsyncFn()) -> usize {
        for _ in 0..operations / BATCH {
            stream::iter(0..BATCH).for_each_concurrent(self.concurrent, |_| operation()).await;
            // A response shows that the peer has seen the earlier streams.
            self.peers[0].call_bytes("call", b"").await.unwrap();
        }
        let settled = || self.peers.iter().all(|peer| peer.stats().calls.in_flight == 0);
        until("calls and streams have ended", settled).await;
        sleep(Duration::from_millis(20)).await;
        ALLOCATED.current_usage()
    }
}
