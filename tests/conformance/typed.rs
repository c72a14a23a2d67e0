//! The typed layer: methods, feeds and topics, between two nodes and within one.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use cluster_quic::errors::FlushError;
use cluster_quic::{
    CallError, ClusterTransport, Event, Feed, GossipTopic, Method, MethodError, Received,
    RecordingSink, RemoteTell, SendError, Topic,
};
use futures_util::{StreamExt, stream};
use kit::until;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::harness::Net;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Refused {
    Odd(u32),
}

const HALVE: Method<u32, u32, Refused> = Method::new("math/halve");
const HANG: Method<(), ()> = Method::new("hang");
const COUNT: Feed<u32, u32, Refused> = Feed::new("math/count");
const IDLE: Feed<(), ()> = Feed::new("idle");
const NOTE: Topic<u32> = Topic::new("notes/number");

/// A client and a server: two nodes, and then one node that is both.
pub(crate) fn pairs(net: &impl Net) -> [[ClusterTransport; 2]; 2] {
    let [a, b, both] = ["a", "b", "both"].map(|name| net.node(name, |c| c));
    [[a, b], [both.clone(), both]]
}

#[track_caller]
pub(crate) fn cause<T, E>(result: Result<T, MethodError<E>>) -> CallError {
    match result {
        Err(MethodError::Call { error, .. }) => error,
        _ => panic!("the call has not failed"),
    }
}

async fn halve(n: u32) -> Result<u32, Refused> {
    if n.is_multiple_of(2) { Ok(n / 2) } else { Err(Refused::Odd(n)) }
}

/// Serves [`IDLE`]. The result has one more reference for each stream that is alive, beyond two.
fn serve_idle(node: &ClusterTransport) -> Arc<()> {
    let alive = Arc::new(());
    let own = Arc::clone(&alive);
    IDLE.serve(node, move |_, ()| {
        let alive = Arc::clone(&own);
        ready(Ok(stream::pending().map(move |()| drop(Arc::clone(&alive)))))
    })
    .unwrap();
    alive
}

pub(crate) async fn a_method_has_typed_results_and_errors_that_name_it(net: impl Net) {
    for [a, b] in pairs(&net) {
        let (to, caller) = (b.address(), a.address().clone());
        let missing = HALVE.call(&a, to, &2).await.unwrap_err();
        assert!(
            missing.is_unhandled() && format!("{missing:?}").contains("math/halve"),
            "{missing:?}"
        );
        HALVE
            .serve(&b, move |from, n| {
                assert_eq!(from.address(), &caller);
                assert_ne!(n, 0, "the handler's own fault");
                halve(n)
            })
            .unwrap();
        assert_eq!(HALVE.call(&a, to, &42).await, Ok(21));
        assert_eq!(HALVE.call(&a, to, &7).await, Err(MethodError::Application(Refused::Odd(7))));
        assert!(matches!(cause(HALVE.call(&a, to, &0).await), CallError::Failed(_)));
        let error =
            Method::<i32, u32>::new(HALVE.name()).call(&a, to, &-2).await.unwrap_err().to_string();
        assert!(error.contains("`math/halve`") && error.contains("`-2`, expected u32"), "{error}");
        let other = Method::<u32, Option<String>>::new(HALVE.name()).call(&a, to, &2).await;
        assert!(matches!(cause(other), CallError::Decode(_)));
    }
}

pub(crate) async fn raw_and_typed_calls_of_one_name_refuse_each_other(net: impl Net) {
    let [[a, b], _] = pairs(&net);
    HALVE.serve(&b, |_, n| halve(n)).unwrap();
    b.on_call("old", |_, n: u32| ready(n)).unwrap();
    let old = a.peer(b.address()).unwrap().call::<u32>(HALVE.name(), &2_u32).await;
    assert!(
        matches!(old, Err(CallError::QuestionRefused(text)) if text.contains("no typed payload"))
    );
    let new = Method::<u32, u32>::new("old").call(&a, b.address(), &2).await;
    assert!(matches!(cause(new), CallError::QuestionRefused(_)));
}

pub(crate) async fn a_method_s_handler_ends_with_its_deadline_and_nesting_is_limited(
    net: impl Net,
) {
    const AGAIN: Method<u8, u8> = Method::new("again");
    for [a, b] in pairs(&net) {
        let (alive, mut handlers) = mpsc::unbounded_channel();
        HANG.serve(&b, move |_, ()| {
            let (held, dropped) = mpsc::channel::<()>(1);
            alive.send(dropped).unwrap();
            async move {
                let _held = held;
                pending().await
            }
        })
        .unwrap();
        let (own, to) = (b.downgrade(), b.address().clone());
        AGAIN
            .serve(&b, move |_, depth| {
                let call = AGAIN.call(&own, &to, &(depth + 1));
                async move { Ok(call.await.unwrap_or(depth)) }
            })
            .unwrap();
        assert_eq!(AGAIN.call(&a, b.address(), &0).await, Ok(16));
        assert_eq!(
            cause(HANG.call(&a, b.address(), &()).within(SECOND).await),
            CallError::DeadlinePassed
        );
        assert_eq!(handlers.recv().await.unwrap().recv().await, None);
    }
}

pub(crate) async fn a_node_that_drains_refuses_its_own_new_calls_and_returns_its_lost_tells(
    net: impl Net,
) {
    let node = net.node("a", |c| c);
    HALVE.serve(&node, |_, n| halve(n)).unwrap();
    NOTE.serve(&node, |_, _| pending::<()>()).unwrap();
    let (lost, mut letters) = mpsc::unbounded_channel();
    node.on_dead_letter(move |letter| drop(lost.send(letter.to.clone()))).unwrap();
    NOTE.tell(&node, node.address(), &1).unwrap();
    let (report, call) =
        tokio::join!(biased; node.shutdown(SECOND), HALVE.call(&node, node.address(), &2));
    assert_eq!(cause(call), CallError::ShuttingDown);
    assert_eq!(&report.lost[0].0, node.address());
    assert_eq!(letters.recv().await.as_ref(), Some(node.address()));
}

pub(crate) async fn a_feed_ends_with_its_stream(net: impl Net) {
    for [a, b] in pairs(&net) {
        let to = b.address();
        assert_eq!(cause(IDLE.subscribe(&a, to, &()).await), CallError::NoHandler);
        COUNT
            .serve(&b, move |_, n| {
                let check = |n: &u32| {
                    assert_ne!(*n, 9_999, "the stream's own fault");
                };
                async move { Ok(stream::iter(0..halve(n).await?).inspect(check)) }
            })
            .unwrap();
        assert_eq!(cause(IDLE.subscribe(&a, to, &()).await), CallError::NoHandler);
        assert_eq!(
            COUNT.subscribe(&a, to, &1).await.unwrap_err(),
            MethodError::Application(Refused::Odd(1))
        );

        let unread = COUNT.subscribe(&a, to, &10_000).await.unwrap();
        let short = COUNT.subscribe(&a, to, &6).await.unwrap();
        assert_eq!(short.collect::<Vec<_>>().await, [Ok(0), Ok(1), Ok(2)]);
        assert!(unread.map(Result::unwrap).collect::<Vec<_>>().await == Vec::from_iter(0..5_000));

        let mut panics: Vec<_> = COUNT.subscribe(&a, to, &40_000).await.unwrap().collect().await;
        assert!(
            matches!(cause(panics.pop().unwrap()), CallError::Failed(_)) && panics.len() == 9_999
        );
    }
}

pub(crate) async fn a_vector_of_14_mb_passes(net: impl Net) {
    const ECHO: Method<Vec<u8>, Vec<u8>> = Method::new("blob");
    const PUT: Topic<Vec<u8>> = Topic::new("blob");
    const GET: Feed<(), Vec<u8>> = Feed::new("blob");
    // Unoptimized serde blocks the thread of both nodes for seconds, and for much longer on a busy machine.
    let patience = 240 * SECOND;
    let [a, b] = ["a", "b"].map(|name| net.node(name, |config| config.idle_timeout(patience)));
    let random = std::hash::RandomState::new();
    let block = (0..100_000).map(|n| std::hash::BuildHasher::hash_one(&random, n) as u8);
    // zlib looks back only 32 KiB.
    let blob = Vec::from_iter(block).repeat(140);
    let (item, (sender, mut puts)) = (blob.clone(), mpsc::unbounded_channel());
    ECHO.serve(&b, |_, blob| ready(Ok(blob))).unwrap();
    PUT.serve(&b, move |_, blob| ready(sender.send(blob))).unwrap();
    GET.serve(&b, move |_, ()| ready(Ok(stream::iter([item.clone()])))).unwrap();
    PUT.tell(&a, b.address(), &blob).unwrap();
    assert!(puts.recv().await.unwrap() == blob);
    assert!(ECHO.call(&a, b.address(), &blob).within(patience).await.unwrap() == blob);
    let mut items = GET.subscribe(&a, b.address(), &()).within(patience).await.unwrap();
    assert!(items.recv().await.unwrap().unwrap() == blob);
}

pub(crate) async fn a_thousand_idle_subscriptions_block_nothing_and_end_when_dropped(
    net: impl Net,
) {
    let [[a, b], _] = pairs(&net);
    let alive = serve_idle(&b);
    HALVE.serve(&b, |_, n| halve(n)).unwrap();
    b.on_stream("shard", |mut stream| async move {
        stream.write_u8(7).await.and(stream.shutdown().await)
    })
    .unwrap();
    let mut subscriptions = Vec::new();
    for _ in 0..1000 {
        subscriptions.push(IDLE.subscribe(&a, b.address(), &()).await.unwrap());
    }
    assert_eq!(Arc::strong_count(&alive), 1002);
    assert_eq!(HALVE.call(&a, b.address(), &2).await, Ok(1));
    let mut stream = a.peer(b.address()).unwrap().open_stream("shard").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), 7);
    for left in [1, 0] {
        subscriptions.truncate(left);
        until("cancelled", || Arc::strong_count(&alive) == 2 + left).await;
    }
}

pub(crate) async fn a_subscription_ends_with_either_node_and_with_its_connection(net: impl Net) {
    let [[a, b], [both, _]] = pairs(&net);
    let other = net.node("other", |c| c);
    let alive = serve_idle(&b);
    serve_idle(&both);
    let mut cut = IDLE.subscribe(&a, b.address(), &()).await.unwrap();
    a.peer(b.address()).unwrap().disconnect();
    assert!(matches!(cause(cut.recv().await.unwrap()), CallError::ConnectionLost(_)));
    for (client, server, ending) in [(&a, &b, &a), (&other, &b, &b), (&both, &both, &both)] {
        let mut subscription = IDLE.subscribe(client, server.address(), &()).await.unwrap();
        let report = ending.shutdown(20 * SECOND).await;
        assert!(report.is_clean() && report.took < 10 * SECOND, "{report:?}");
        assert!(matches!(cause(subscription.recv().await.unwrap()), CallError::ConnectionLost(_)));
        assert!(subscription.recv().await.is_none());
        until("cancelled", || Arc::strong_count(&alive) <= 2).await;
    }
}

pub(crate) async fn a_topic_keeps_its_order_and_reports_what_was_not_handled(net: impl Net) {
    for [a, b] in pairs(&net) {
        let (to, mut events) = (b.address(), a.events());
        let (sender, mut notes) = mpsc::unbounded_channel();
        NOTE.serve(&b, move |_, n| ready(sender.send(n))).unwrap();
        Topic::<i32>::new(NOTE.name()).tell(&a, to, &-1).unwrap();
        while !matches!(events.recv().await.unwrap(), Event::TellsLost { peer, frames: 1, .. } if peer == *to)
        {
        }
        for n in 0..500 {
            NOTE.tell(&a, to, &(2 * n)).unwrap();
            NOTE.tell_when_ready(&a, to, &(2 * n + 1)).await.unwrap();
        }
        assert_eq!(a.flush(to).await, Err(FlushError::Lost { frames: 1 }));
        assert!(a.shutdown(20 * SECOND).await.is_clean());
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| notes.try_recv().ok())),
            Vec::from_iter(0..1000)
        );
        assert!(matches!(NOTE.tell(&a, to, &0), Err(SendError::ShuttingDown(()))));
    }
}

pub(crate) async fn tells_go_to_the_longest_prefix_and_the_rest_to_any_kind_of_handler(
    net: impl Net,
) {
    let a = net.node("a", |c| c.tell_lanes(1));
    for kind in ["async", "blocking", "sink"] {
        let (b, sink) = (net.node(kind, |c| c), RecordingSink::new());
        let (sender, mut seen) = mpsc::unbounded_channel();
        let note = |by: &'static str| {
            let sender = sender.clone();
            move |tell: Received| sender.send((by, tell.target_path().to_owned()))
        };
        for prefix in ["/user/", "/user/a"] {
            let note = note(prefix);
            b.on_tell_at(prefix, move |tell| ready(note(tell))).unwrap();
        }
        let rest = note("rest");
        match kind {
            "async" => b.on_tell(move |tell| ready(rest(tell))).unwrap(),
            "blocking" => b.on_tell_blocking(rest).unwrap(),
            _ => b.on_tell_sink(sink.clone()).unwrap(),
        }
        let mut expected =
            vec![("/user/a", "/user/a/1"), ("rest", "/users"), ("/user/", "/user/ab")];
        for (_, path) in &expected {
            a.tell(b.address(), RemoteTell::new(*path, "", "")).unwrap();
        }
        a.flush(b.address()).await.unwrap();
        if kind == "sink" {
            assert_eq!(sink.records()[0].1.target_path, expected.remove(1).1);
        }
        for (by, path) in expected {
            assert_eq!(seen.try_recv(), Ok((by, path.to_owned())), "{kind}");
        }
    }
}

pub(crate) async fn a_broadcast_names_the_members_that_have_not_handled_it(net: impl Net) {
    let [a, b, unaware] = ["a", "b", "unaware"].map(|name| net.node(name, |c| c));
    let handled = Arc::new(AtomicU64::new(0));
    for node in [&a, &b] {
        let handled = Arc::clone(&handled);
        NOTE.serve(node, move |_, n| {
            handled.fetch_add(n.into(), SeqCst);
            async {}
        })
        .unwrap();
    }
    Topic::<()>::new("notes").serve(&unaware, |_, ()| async {}).unwrap();
    let members =
        [net.nobody(), a.address().clone(), unaware.address().clone(), b.address().clone()];
    let failed = NOTE.broadcast(&a, &members, &1).await;
    assert_eq!(handled.load(SeqCst), 2);
    let expected = matches!(&failed[..], [(one, CallError::Unreachable { .. }), (two, CallError::NoHandler)]
        if [one, two] == [&members[0], &members[2]]);
    assert!(expected, "{failed:?}");
    let unknown = Topic::<()>::new("unknown").broadcast(&a, [b.address()], &()).await;
    assert!(matches!(unknown[..], [(_, CallError::NoHandler)]), "{unknown:?}");
}

pub(crate) async fn a_handler_that_broadcasts_to_its_own_lane_gets_a_cycle_at_once(net: impl Net) {
    let node = net.node("a", |c| c);
    let (own, (sender, mut results)) = (node.downgrade(), mpsc::unbounded_channel());
    NOTE.serve(&node, move |from, n| {
        let (own, sender) = (own.clone(), sender.clone());
        async move {
            let members = (n == 1).then(|| from.address());
            sender.send(NOTE.broadcast(&own, members, &0).await)
        }
    })
    .unwrap();
    let begin = tokio::time::Instant::now();
    NOTE.tell(&node, node.address(), &1).unwrap();
    let failed = results.recv().await.unwrap();
    assert!(matches!(failed[..], [(_, CallError::Cycle { .. })]), "{failed:?}");
    assert!(begin.elapsed() < SECOND);
    assert_eq!(results.recv().await, Some(vec![]), "the message arrives afterwards");
}

pub(crate) async fn a_node_s_own_messages_show_its_address_at_every_hop(net: impl Net) {
    const WHO: Method<(), String> = Method::new("who");
    let node = net.node("a", |c| c);
    let mut events = node.events();
    node.on_call("who/raw", |from, (): ()| ready(from.address().to_string())).unwrap();
    WHO.serve(&node, |from, ()| async move { Ok(from.call("who/raw", &()).await.unwrap()) })
        .unwrap();
    assert_eq!(WHO.call(&node, node.address(), &()).await, Ok(node.address().to_string()));
    NOTE.serve(&node, |_, _| ready(Err("full"))).unwrap();
    NOTE.tell(&node, node.address(), &1).unwrap();
    let event = events.recv().await.unwrap();
    let is_own = matches!(&event, Event::HandlerFailed { peer, .. } if peer == node.address());
    assert!(is_own, "{event:?}");
}

pub(crate) async fn a_handler_s_peer_flushes_and_ends_alike_for_the_node_itself(net: impl Net) {
    for [a, b] in pairs(&net) {
        let (own, handled) = (b.downgrade(), Arc::new(AtomicU64::new(0)));
        let count = Arc::clone(&handled);
        NOTE.serve(&a, move |_, _| {
            let count = Arc::clone(&count);
            async move {
                sleep(SECOND / 10).await;
                count.fetch_add(1, SeqCst);
            }
        })
        .unwrap();
        a.on_stream("watch", |mut stream| async move {
            stream.write_u8(1).await?;
            stream.shutting_down().await;
            stream.shutdown().await
        })
        .unwrap();
        HANG.serve(&b, move |from, ()| {
            NOTE.tell(&own, from.address(), &1).unwrap();
            async move {
                from.flush().await.unwrap();
                let mut stream = from.open_stream("watch").await.unwrap();
                stream.read_u8().await.unwrap();
                tokio::spawn(async move { stream.read_to_end(&mut Vec::new()).await });
                Ok(())
            }
        })
        .unwrap();
        HANG.call(&a, b.address(), &()).await.unwrap();
        assert_eq!(handled.load(SeqCst), 1);
        let report = a.shutdown(20 * SECOND).await;
        assert!(report.took < 10 * SECOND, "{report:?}");
    }
}

pub(crate) async fn a_node_s_own_stuck_lane_is_reported(net: impl Net) {
    let node = net.node("a", |c| c);
    let mut events = node.events();
    NOTE.serve(&node, |_, _| pending::<()>()).unwrap();
    NOTE.tell(&node, node.address(), &1).unwrap();
    let event = events.recv().await.unwrap();
    assert!(matches!(&event, Event::LaneStuck { peer, .. } if peer == node.address()), "{event:?}");
}

pub(crate) async fn a_node_s_own_messages_are_in_its_statistics(net: impl Net) {
    let node = net.node("a", |c| c);
    let own = node.address();
    NOTE.serve(&node, |_, n| ready(if n == 0 { Err("zero") } else { Ok(()) })).unwrap();
    HALVE.serve(&node, |_, n| halve(n)).unwrap();
    assert_eq!((node.peers(), node.peer_stats(own)), (vec![], None));
    (0..3).for_each(|n| NOTE.tell(&node, own, &n).unwrap());
    node.flush(own).await.unwrap_err();
    HALVE.call(&node, own, &2).await.unwrap();
    assert_eq!(node.peers().len(), 1);
    for stats in [node.peer_stats(own).unwrap(), node.peers().remove(0)] {
        let (sent, received) = (stats.tells(), stats.tells_received());
        assert!(stats.address == *own && stats.is_balanced(), "{stats:?}");
        assert_eq!((sent.acknowledged_frames, sent.lost_in_all().frames), (2, 1));
        assert_eq!((received.delivered_frames, received.handler_failures), (3, 1));
        assert_eq!((stats.calls.made, stats.calls.received), (1, 1));
    }
}

pub(crate) async fn subscriptions_do_not_count_against_max_streams(net: impl Net) {
    let [a, b] = ["a", "b"].map(|name| net.node(name, |c| c.max_streams(1)));
    serve_idle(&b);
    b.on_stream("held", |stream| async move { stream.closed().await }).unwrap();
    let _held = a.peer(b.address()).unwrap().open_stream("held").await.unwrap();
    let _first = IDLE.subscribe(&a, b.address(), &()).await.unwrap();
    assert!(IDLE.subscribe(&a, b.address(), &()).await.is_ok());
}

pub(crate) async fn a_node_with_total_memory_serves_itself(net: impl Net) {
    let node = net.node("a", |c| c.total_memory(400 << 20).stream_window(256 << 10));
    serve_idle(&node);
    assert!(IDLE.subscribe(&node, node.address(), &()).await.is_ok());
}

pub(crate) async fn a_gossip_topic_pushes_out_only_its_own_messages(net: impl Net) {
    const LOAD: GossipTopic<u32> = GossipTopic::new("load");
    const FLOOD: GossipTopic<String> = GossipTopic::new("flood");
    let [a, b] = ["a", "b"].map(|name| net.node(name, |c| c.gossip_budget(4096)));
    let ((inbox, mut plain), (sender, mut loads)) =
        (mpsc::channel::<u8>(1), mpsc::unbounded_channel());
    FLOOD.serve(&b, |_, _| panic!("the handler's own fault")).unwrap();
    for node in [&a, &b] {
        let sender = sender.clone();
        LOAD.serve(node, move |from, n| sender.send((from.address().clone(), n)).unwrap()).unwrap();
    }
    // Nothing is sent before this task yields.
    a.send_gossip(b.address(), &7_u8).unwrap();
    assert!(LOAD.broadcast(&a, [a.address(), b.address()], &1).is_empty());
    (0..100).for_each(|_| FLOOD.send(&a, b.address(), &"x".repeat(1000)).unwrap());
    assert_eq!(a.peer_stats(b.address()).unwrap().gossip.dropped, 97);
    for _ in 0..2 {
        assert_eq!(loads.recv().await, Some((a.address().clone(), 1)));
    }
    // A late inbox has held up no topic, and misses nothing.
    b.on_gossip(inbox).unwrap();
    assert_eq!(plain.recv().await, Some(7));
}

pub(crate) async fn beside_a_topic_a_full_inbox_gets_the_latest_gossip(net: impl Net) {
    const LOAD: GossipTopic<u32> = GossipTopic::new("load");
    let (a, b) = (net.node("a", |c| c), net.node("b", |c| c.gossip_budget(4096)));
    let ((inbox, mut plain), (sender, mut loads)) =
        (mpsc::channel::<u32>(1), mpsc::unbounded_channel());
    b.on_gossip(inbox).unwrap();
    (0..1000_u32).for_each(|n| a.send_gossip(b.address(), &n).unwrap());
    // The lane waits for the inbox already when the topic is served.
    until("the inbox is full", || !plain.is_empty()).await;
    LOAD.serve(&b, move |_, n| sender.send(n).unwrap()).unwrap();
    LOAD.send(&a, b.address(), &1).unwrap();
    assert_eq!(timeout(10 * SECOND, loads.recv()).await, Ok(Some(1)));
    let mut got = Vec::new();
    while got.last() != Some(&999) {
        got.push(timeout(10 * SECOND, plain.recv()).await.expect("the latest").unwrap());
    }
    assert!(got.is_sorted() && got.len() < 100, "{got:?}");
    let stats = b.peer_stats(a.address()).unwrap();
    assert_eq!(stats.gossip_refused, 0);
    assert_eq!(stats.gossip_displaced, 1000 - got.len() as u64);
}

#[cfg(feature = "tower")]
#[tokio::test(start_paused = true)]
async fn tower_s_layers_apply_to_clients_and_handlers() {
    use tower::{ServiceBuilder, ServiceExt};

    let [[a, b], _] = pairs(&crate::harness::InProcess::default());
    let slow = |n| async move {
        sleep(SECOND).await;
        halve(n).await
    };
    HALVE.serve_service(&b, ServiceBuilder::new().concurrency_limit(1).service_fn(slow)).unwrap();
    let client = ServiceBuilder::new()
        .map_request(|n: u32| n + 1)
        .service(HALVE.client(&a, b.address().clone()));
    let begin = tokio::time::Instant::now();
    let results = tokio::join!(client.clone().oneshot(3), client.oneshot(4));
    assert_eq!(results, (Ok(2), Err(MethodError::Application(Refused::Odd(5)))));
    assert!(begin.elapsed() >= 2 * SECOND);
}

#[cfg(feature = "tower")]
#[tokio::test(start_paused = true)]
async fn tower_service_sees_caller_and_context() {
    const WHO: Method<u8, String> = Method::new("who");
    let [[a, b], _] = pairs(&crate::harness::InProcess::default());
    let who = tower::service_fn(|(from, n): (cluster_quic::Peer, u8)| async move {
        Ok::<_, String>(format!("{} {:?} {n}", from.address(), from.context().get("user")))
    });
    WHO.serve_service_with_caller(&b, who).unwrap();
    let context = cluster_quic::CallContext::new().with("user", "Ada").unwrap();
    let seen = WHO.call(a.with_context(&context), b.address(), &7).await;
    assert_eq!(seen, Ok(format!("{} Some(\"Ada\") 7", a.address())));
}
