//! A call or an `open_stream` that its owner has begun and does not poll holds up nobody.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{
    ByteStream, CallError, ClusterTransport, ConfigBuilder, Method, Peer, StreamError,
};
use futures_util::stream::{self, StreamExt};
use kit::until;
use serde_bytes::ByteBuf;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::harness::{Net, Quic};

/// Longer than a test may take, so that no deadline ends a deadlock.
const NEVER: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_secs(30);
const LARGE: usize = 6 << 20;

type Adapt = fn(ConfigBuilder) -> ConfigBuilder;

/// The second node responds to `zeros` with as many bytes as the request begins with.
fn pair(net: &impl Net, n: usize, adapt: [Adapt; 2]) -> ([ClusterTransport; 2], Peer) {
    let (a, b) = (net.node(&format!("a{n}"), adapt[0]), net.node(&format!("b{n}"), adapt[1]));
    b.on_call_bytes("zeros", |_, request: Bytes| async move {
        Ok::<_, String>(vec![0; usize::from_le_bytes(*request.first_chunk().unwrap())])
    })
    .unwrap();
    let peer = a.peer(b.address()).unwrap();
    ([a, b], peer)
}

async fn zeros(peer: &Peer, request: usize, response: usize) {
    let mut bytes = vec![0; request];
    bytes[..size_of::<usize>()].copy_from_slice(&response.to_le_bytes());
    assert_eq!(peer.call_bytes("zeros", bytes).within(NEVER).await.unwrap().len(), response);
}

/// Polls a future once.
async fn begin<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    tokio::task::yield_now().await;
    assert!(poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_pending())).await);
    future
}

/// Begins so many calls, awaits one more, and only then the others.
async fn overtake<F: Future<Output = ()>>(calls: usize, call: impl Fn() -> F) {
    let mut begun = Vec::new();
    for _ in 0..calls {
        begun.push(begin(call()).await);
    }
    timeout(SOON, call()).await.expect("a call behind unpolled ones");
    for call in begun {
        call.await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_in_the_loop_over_buffered_calls_is_answered() {
    let (_nodes, peer) = pair(&Quic::new(), 0, [|c| c, |c| c]);
    zeros(&peer, 8, 8).await;
    let mut calls = stream::iter(0..12).map(|_| zeros(&peer, 8, 4_000_000)).buffer_unordered(6);
    while calls.next().await.is_some() {
        timeout(SOON, zeros(&peer, 8, 4_000_000)).await.expect("the call in the loop");
    }
}

pub(crate) async fn unpolled_large_calls_hold_no_capacity(net: impl Net) {
    let configs: [Adapt; 2] = [|c| c, |c| c.total_memory(512 << 20)];
    for (n, adapt) in configs.into_iter().enumerate() {
        let (_nodes, peer) = pair(&net, n, [adapt; 2]);
        zeros(&peer, 8, 8).await;
        overtake(3, || zeros(&peer, LARGE, 8)).await;
        overtake(3, || zeros(&peer, 8, LARGE)).await;
    }
}

pub(crate) async fn unpolled_small_calls_hold_no_permits(net: impl Net) {
    let configs: [[Adapt; 2]; 3] =
        [[|c| c, |c| c], [|c| c.max_calls(2), |c| c], [|c| c, |c| c.max_calls(2)]];
    for (n, adapt) in configs.into_iter().enumerate() {
        let (_nodes, peer) = pair(&net, n, adapt);
        // First without a connection, and with credit for one QUIC stream.
        for _ in 0..2 {
            overtake(400, || zeros(&peer, 8, 8)).await;
        }
    }
}

pub(crate) async fn unpolled_typed_own_and_nested_calls_hold_up_nobody(net: impl Net) {
    const ZEROS: Method<usize, ByteBuf> = Method::new("typed/zeros");
    const NESTING: Method<(), ()> = Method::new("typed/nesting");
    let ([a, b], peer) = pair(&net, 0, [|c| c, |c| c]);
    ZEROS.serve(&a, |_, len| async move { Ok(ByteBuf::from(vec![0; len])) }).unwrap();
    for from in [&a, &b] {
        let call = || ZEROS.call(from, a.address(), &LARGE).within(NEVER);
        overtake(3, || async { assert_eq!(call().await.unwrap().len(), LARGE) }).await;
    }
    let nesting = move |_, ()| {
        let peer = peer.clone();
        async move {
            overtake(3, || zeros(&peer, 8, LARGE)).await;
            Ok(())
        }
    };
    NESTING.serve(&a, nesting).unwrap();
    NESTING.call(&b, a.address(), &()).within(NEVER).await.unwrap();
}

pub(crate) async fn an_unpolled_call_ends_with_its_deadline_or_when_dropped(net: impl Net) {
    let ([_a, b], peer) = pair(&net, 0, [|c| c.max_calls(1), |c| c]);
    let (started, mut handlers) = mpsc::unbounded_channel();
    b.on_call("never", move |_, (): ()| {
        let (alive, ended) = mpsc::channel::<()>(1);
        started.send(ended).unwrap();
        async move {
            let _alive = alive;
            pending::<()>().await;
        }
    })
    .unwrap();
    zeros(&peer, 8, 8).await;
    let never = |limit| begin(peer.call::<()>("never", &()).within(limit));

    let late = never(Duration::from_millis(200)).await;
    let queued = never(NEVER).await;
    let dropped = never(NEVER).await;
    handlers.recv().await.unwrap();
    let mut handler = timeout(SOON, handlers.recv()).await.expect("the queued call").unwrap();
    assert_eq!(late.await, Err(CallError::DeadlinePassed));
    drop((dropped, queued));
    handler.recv().await;
    until("the permit is free", || peer.stats().calls.in_flight == 0).await;
    zeros(&peer, 8, 8).await;
    assert!(handlers.is_empty(), "a dropped call is not sent");
}

pub(crate) async fn an_unpolled_open_stream_holds_no_permit(net: impl Net) {
    let ([_a, b], peer) = pair(&net, 0, [|c| c.max_streams(1), |c| c]);
    b.on_stream("idle", |stream: ByteStream| async move { stream.closed().await }).unwrap();
    // One waits for the connection, and the others for its permit.
    let mut unpolled = Vec::new();
    for _ in 0..100 {
        unpolled.push(begin(peer.open_stream("idle")).await);
    }
    let first = peer.open_stream("idle").await.unwrap();

    // Those that are polled wait for as long as it takes.
    let earlier = async {
        drop(peer.open_stream("idle").await?);
        Ok::<_, StreamError>(())
    };
    let later = async {
        sleep(Duration::from_millis(10)).await;
        peer.open_stream("idle").await
    };
    let release = async {
        sleep(Duration::from_millis(500)).await;
        drop(first);
        Ok(())
    };
    drop(tokio::try_join!(earlier, later, release).unwrap());
    for opening in unpolled {
        opening.await.unwrap();
    }
}
