//! Calls: answers, each error, cancellation, limits, and calls beside tells.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::errors::AssociationError;
use cluster_quic::raw::{MAX_FRAME, gossip_inbox};
use cluster_quic::{CallError, ClusterTransport, Peer, Received, TellSink};
use tokio::sync::{Barrier, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::{GateSink, Net, tell};

const SECOND: Duration = Duration::from_secs(1);

/// Two nodes, and the first one's handle for the second.
fn pair(net: &impl Net) -> (ClusterTransport, ClusterTransport, Peer) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c));
    let peer = a.peer(b.address()).unwrap();
    (a, b, peer)
}

/// Sends a message when it is dropped.
struct OnDrop(mpsc::UnboundedSender<()>);

impl Drop for OnDrop {
    fn drop(&mut self) {
        let _ = self.0.send(());
    }
}

/// Sets a handler that never returns. The channels say when it is called and when its future is dropped.
fn endless(
    node: &ClusterTransport,
    name: &str,
) -> (mpsc::UnboundedReceiver<()>, mpsc::UnboundedReceiver<()>) {
    let (entered, calls) = mpsc::unbounded_channel();
    let (dropped, drops) = mpsc::unbounded_channel();
    let handler = move |_: Peer, (): ()| {
        let guard = OnDrop(dropped.clone());
        let _ = entered.send(());
        async move {
            pending::<()>().await;
            drop(guard);
        }
    };
    node.on_call(name, handler).unwrap();
    (calls, drops)
}

pub(crate) async fn a_call_gets_its_answer(net: impl Net) {
    let (a, b, peer) = pair(&net);
    let own = a.address().clone();
    b.on_call("greet", move |from: Peer, name: String| {
        assert_eq!(*from.address(), own);
        async move { Some(format!("Hello, {name}!")) }
    })
    .unwrap();
    let answer: Option<String> = peer.call("greet", "Ada").await.unwrap();
    assert_eq!(answer.as_deref(), Some("Hello, Ada!"));
    // A handler can be set while the node runs, once for each name.
    let reverse = |_: Peer, question: Bytes| async move {
        let mut answer = question.to_vec();
        answer.reverse();
        Ok::<_, String>(answer)
    };
    b.on_call_bytes("reverse", reverse).unwrap();
    assert!(b.on_call_bytes("reverse", reverse).is_err(), "set twice");
    assert_eq!(peer.call_bytes("reverse", "abc").await.unwrap(), "cba");
    assert_eq!(peer.call_bytes("reverse", "").await.unwrap(), "", "without any bytes");
}

pub(crate) async fn each_failure_of_a_call_has_its_error(net: impl Net) {
    let (a, b, peer) = pair(&net);
    let ask = |name: &'static str| peer.call::<u8>(name, &1_u8);
    assert_eq!(ask("any").await, Err(CallError::NoHandler), "no handler at all");
    b.on_fallible_call("fails", |_: Peer, _: u8| async { Err::<u8, _>("no luck") }).unwrap();
    b.on_call("panics", |_: Peer, n: u8| async move { assert_eq!(n, 0, "on purpose") }).unwrap();
    b.on_call("text", |_: Peer, text: String| async move { text }).unwrap();
    let large = |_: Peer, _: Bytes| async { Ok::<_, String>(vec![0_u8; MAX_FRAME]) };
    b.on_call_bytes("large", large).unwrap();
    assert_eq!(ask("other").await, Err(CallError::NoHandler), "none of this name");
    assert_eq!(ask("fails").await, Err(CallError::Failed("no luck".into())));
    assert_eq!(ask("panics").await, Err(CallError::Failed("the handler panicked".into())));
    assert!(matches!(ask("large").await, Err(CallError::Failed(_))));
    assert!(matches!(ask("text").await, Err(CallError::QuestionRefused(_))));
    let answer = peer.call::<u8>("text", "longer than a byte").await;
    assert!(matches!(answer, Err(CallError::Decode(_))), "{answer:?}");
    let answer = peer.call_bytes("text", vec![0; MAX_FRAME]).await;
    assert!(matches!(answer, Err(CallError::TooLarge { .. })), "{answer:?}");
    let nobody = a.peer(&net.nobody()).unwrap();
    // Longer than a dial may take, so there is a reason.
    let answer = nobody.call::<u8>("text", "?").within(SECOND * 3).await;
    assert!(matches!(answer, Err(CallError::NotConnected(Some(_)))), "{answer:?}");
    assert!(answer.unwrap_err().is_unhandled());
    let (mut calls, _drops) = endless(&b, "endless");
    let lost = tokio::spawn(peer.call::<()>("endless", &()));
    calls.recv().await.unwrap();
    peer.disconnect();
    let error = lost.await.unwrap().unwrap_err();
    assert_eq!(error, CallError::ConnectionLost(AssociationError::Disconnected));
    assert!(!error.is_unhandled());
    // The next call waits for the next connection.
    assert_eq!(peer.call::<String>("text", "back").await.unwrap(), "back");
    a.shutdown(SECOND).await;
    assert_eq!(ask("text").await, Err(CallError::ShuttingDown));
}

/// The handler's future is dropped when the caller gives up, when the deadline passes, and when the connection
/// ends.
pub(crate) async fn a_handler_ends_with_its_call(net: impl Net) {
    let (_a, b, peer) = pair(&net);
    let (mut calls, mut drops) = endless(&b, "endless");
    let endless_call = || peer.call::<()>("endless", &()).within(1000 * SECOND);
    let given_up = tokio::spawn(endless_call());
    calls.recv().await.unwrap();
    assert!(drops.try_recv().is_err(), "it still runs");
    given_up.abort();
    // Long before the deadline.
    timeout(10 * SECOND, drops.recv()).await.unwrap().unwrap();
    // Long enough for the call to reach its handler on a busy machine. Otherwise no handler would be dropped.
    let late = peer.call::<()>("endless", &()).within(2 * SECOND).await;
    assert_eq!(late, Err(CallError::DeadlinePassed));
    drops.recv().await.unwrap();
    let cut = tokio::spawn(endless_call());
    for _ in 0..2 {
        calls.recv().await.unwrap();
    }
    peer.disconnect();
    timeout(10 * SECOND, drops.recv()).await.unwrap().unwrap();
    let error = cut.await.unwrap().unwrap_err();
    assert!(matches!(error, CallError::ConnectionLost(_)), "{error:?}");
}

pub(crate) async fn calls_run_at_the_same_time(net: impl Net) {
    const CALLS: usize = 256;
    let (_a, b, peer) = pair(&net);
    let all = Arc::new(Barrier::new(CALLS));
    b.on_call("meet", move |_: Peer, n: usize| {
        let all = Arc::clone(&all);
        async move {
            // Returns only when all handlers are here.
            all.wait().await;
            n
        }
    })
    .unwrap();
    let mut calls = JoinSet::new();
    for n in 0..CALLS {
        let call = peer.call::<usize>("meet", &n);
        calls.spawn(async move { (n, call.await) });
    }
    while let Some(answer) = calls.join_next().await {
        let (n, answer) = answer.unwrap();
        assert_eq!(answer, Ok(n));
    }
}

/// Either side can limit the calls that are under way. Further calls wait.
pub(crate) async fn more_calls_than_permitted_wait(net: impl Net) {
    let few = net.node("few", |c| c.max_calls(2));
    let many = net.node("many", |c| c);
    for (from, to) in [(&few, &many), (&many, &few)] {
        let gate = Arc::new(Semaphore::new(0));
        let (entered, mut calls) = mpsc::unbounded_channel();
        let opened = Arc::clone(&gate);
        to.on_call("wait", move |_: Peer, (): ()| {
            let (gate, _) = (Arc::clone(&opened), entered.send(()));
            async move { gate.acquire().await.unwrap().forget() }
        })
        .unwrap();
        let peer = from.peer(to.address()).unwrap();
        let ask = || tokio::spawn(peer.call::<()>("wait", &()));
        let first = [ask(), ask()];
        for _ in 0..2 {
            calls.recv().await.unwrap();
        }
        let late = peer.call::<()>("wait", &()).within(SECOND / 10).await;
        let late = late.unwrap_err();
        assert!(matches!(late, CallError::TooMany | CallError::DeadlinePassed), "{late:?}");
        let third = ask();
        tokio::task::yield_now().await;
        assert!(calls.try_recv().is_err(), "only two at a time");
        gate.add_permits(3);
        for call in first.into_iter().chain([third]) {
            call.await.unwrap().unwrap();
        }
    }
}

/// The peer's handlers use up its room for large questions, so further ones wait there.
pub(crate) async fn a_call_that_is_given_up_keeps_no_place(net: impl Net) {
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c.max_calls(2)));
    let peer = a.peer(b.address()).unwrap();
    let (entered, mut calls) = mpsc::unbounded_channel();
    b.on_call_bytes("wait", move |_, _| {
        let _ = entered.send(());
        pending::<Result<Bytes, String>>()
    })
    .unwrap();
    b.on_call("double", |_: Peer, n: u8| async move { 2 * n }).unwrap();
    let large = vec![7; 9 << 20];
    let first = peer.call_bytes("wait", &large);
    let first = tokio::spawn(async move { first.within(60 * SECOND).await });
    calls.recv().await.unwrap();
    let shed = peer.call_bytes("wait", &large).within(SECOND).await;
    assert!(matches!(shed, Err(CallError::TooMany | CallError::DeadlinePassed)), "{shed:?}");
    let given_up = peer.call_bytes("wait", &large).within(60 * SECOND).into_future();
    tokio::time::timeout(SECOND, given_up).await.unwrap_err();
    assert_eq!(peer.call::<u8>("double", &4_u8).await, Ok(8));
    first.abort();
}

pub(crate) async fn calls_of_the_largest_size_pass_beside_small_ones(net: impl Net) {
    let (_a, b, peer) = pair(&net);
    b.on_call_bytes("echo", |_: Peer, question: Bytes| async move { Ok::<_, String>(question) })
        .unwrap();
    let mut calls = JoinSet::new();
    for n in 0..2_u8 {
        let question = vec![n; MAX_FRAME - 64];
        let call = peer.call_bytes("echo", &question).within(60 * SECOND);
        calls.spawn(async move { call.await.unwrap() == question });
        for len in 0..16 {
            let question = vec![n; len];
            let call = peer.call_bytes("echo", &question);
            calls.spawn(async move { call.await.unwrap() == question });
        }
    }
    while let Some(same) = calls.join_next().await {
        assert!(same.unwrap());
    }
}

/// A node that shuts down refuses new calls, and lets those end that are under way. Their handlers can still ask others.
pub(crate) async fn a_shutdown_lets_calls_end(net: impl Net) {
    let (a, b, peer) = pair(&net);
    a.on_call("double", |_: Peer, n: u8| async move { 2 * n }).unwrap();
    let (entered, mut calls) = mpsc::unbounded_channel();
    b.on_call("slow", move |from: Peer, n: u8| {
        let (proceed, may_proceed) = oneshot::channel::<()>();
        let _ = entered.send(proceed);
        async move {
            may_proceed.await.unwrap();
            from.call::<u8>("double", &n).await.unwrap()
        }
    })
    .unwrap();
    let call = tokio::spawn(peer.call::<u8>("slow", &7_u8));
    let proceed = calls.recv().await.unwrap();
    let end = tokio::spawn({
        let b = b.clone();
        async move { b.shutdown(10 * SECOND).await }
    });
    while peer.call::<u8>("slow", &8_u8).within(SECOND / 5).await != Err(CallError::ShuttingDown) {}
    proceed.send(()).unwrap();
    assert_eq!(call.await.unwrap(), Ok(14));
    end.await.unwrap();
}

/// Calls pass while every tell lane is full and every handler for tells blocks its thread.
pub(crate) async fn calls_do_not_wait_for_tells(net: impl Net) {
    let a = net.node("a", |c| c.lane_budget(64 * 1024));
    let b = net.node("b", |c| c.tell_lanes(1).stream_window(64 * 1024));
    let (sink, mut blocked) = GateSink::new();
    let (inbox, _gossip) = gossip_inbox::<String>(1);
    b.start(inbox, TellSink::from(sink.clone()).blocking()).unwrap();
    b.on_call("double", |_: Peer, n: u64| async move { 2 * n }).unwrap();
    let peer = a.peer(b.address()).unwrap();
    let mut n = 0;
    let to_blocked =
        |n| cluster_quic::RemoteTell { target_path: "/user/blocked".into(), ..tell(n) };
    while peer.tell(to_blocked(n)).is_ok() {
        n += 1;
    }
    blocked.recv().await.unwrap();
    for n in 0..100 {
        assert_eq!(peer.call::<u64>("double", &n).within(20 * SECOND).await, Ok(2 * n));
    }
    sink.open();
}

/// With requests built on tells this deadlocks: the answers wait behind the tells whose handlers wait for them.
pub(crate) async fn handlers_of_tells_can_ask_the_sender(net: impl Net) {
    const TELLS: u64 = 1000;
    let (a, b, peer) = pair(&net);
    a.on_call("double", |_: Peer, n: u64| async move { 2 * n }).unwrap();
    let sum = Arc::new(AtomicU64::new(0));
    let doubled = Arc::clone(&sum);
    b.on_tell(move |tell: Received| {
        let sum = Arc::clone(&doubled);
        async move {
            let n = crate::harness::number(tell.payload());
            let answer: u64 = tell.peer().call("double", &n).await?;
            sum.fetch_add(answer, Ordering::Relaxed);
            Ok::<_, CallError>(())
        }
    })
    .unwrap();
    peer.connect().await.unwrap();
    let begin = std::time::Instant::now();
    for n in 0..TELLS {
        peer.tell(tell(n)).unwrap();
    }
    peer.flush().await.unwrap();
    assert_eq!(sum.load(Ordering::Relaxed), TELLS * (TELLS - 1));
    eprintln!("{TELLS} calls from handlers of tells took {:?}", begin.elapsed());
}

/// Callers that do not read leave the responses waiting for capacity.
pub(crate) async fn raw_responses_are_not_copied_before_they_have_capacity(net: impl Net) {
    const CALLS: usize = 64;
    let (_a, b, peer) = pair(&net);
    let blob = Bytes::from(vec![7; 12 << 20]);
    let all = Arc::new(Barrier::new(CALLS + 1));
    // A response that was copied has dropped its reference.
    let raw: Arc<[u8]> = blob[..].into();
    let (shared, barrier) = (Arc::downgrade(&raw), Arc::clone(&all));
    b.on_call_bytes("raw", move |_, _| {
        let (blob, barrier) = (shared.upgrade().map(Bytes::from_owner), Arc::clone(&barrier));
        async move { (barrier.wait().await, blob.ok_or("gone")).1 }
    })
    .unwrap();
    b.on_call("double", |_: Peer, n: u8| async move { 2 * n }).unwrap();
    let mut calls: Vec<_> =
        (0..CALLS).map(|_| peer.call_bytes("raw", "").within(60 * SECOND)).collect();
    let sending = std::future::poll_fn(|cx| {
        calls.retain_mut(|call| std::pin::Pin::new(call).poll(cx).is_pending());
        std::task::Poll::<()>::Pending
    });
    tokio::select! {
        biased;
        _ = all.wait() => {}
        () = tokio::task::unconstrained(sending) => {}
    }
    assert_eq!(peer.call::<u8>("double", &4_u8).await, Ok(8), "other names go on");
    // The first few may have been sent by now.
    assert!(Arc::strong_count(&raw) > CALLS / 2);
    let last = calls.pop().unwrap();
    drop(calls);
    assert!(last.await.unwrap() == blob);
}

pub(crate) async fn failing_calls_and_streams_yield(net: impl Net) {
    async fn assert_yields(what: &str, mut fails: impl AsyncFnMut() -> bool) {
        let other = tokio::spawn(async {});
        for _ in 0..1000 {
            assert!(fails().await, "{what}");
        }
        assert!(other.is_finished(), "{what} keeps the thread");
    }
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let (a, _b, peer) = pair(&net);
    let mut refused = peer.open_stream("any").await.unwrap();
    refused.read_u8().await.unwrap_err();
    refused.shutdown().await.unwrap_err();
    a.shutdown(SECOND).await;
    assert_yields("call", async || peer.call_bytes("any", "").await.is_err()).await;
    assert_yields("open_stream", async || peer.open_stream("any").await.is_err()).await;
    assert_yields("read", async || refused.read_u8().await.is_err()).await;
    assert_yields("write", async || refused.write_u8(0).await.is_err()).await;
    assert_yields("shutdown", async || refused.shutdown().await.is_err()).await;
}
