//! At the level DEBUG, a node says why it sheds or holds back a call.
//!
//! The tests share each line's rate limit, so no test may cause many of the lines that another one expects.

use std::future::pending;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use cluster_quic::bench_support::without_credit;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{
    ByteStream, ClusterTransport, Config, ConfigBuilder, Feed, Method, StreamError,
};
use futures_util::future::join_all;
use futures_util::stream;
use kit::Log;
use serde_bytes::ByteBuf;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::node::in_process;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn both_nodes_say_why_calls_are_shed_and_do_not_flood_the_log() {
    const PUT: Method<(), ()> = Method::new("kv/put").max_concurrency(1);
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let [caller, callee] = in_process(|config| config);
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    PUT.serve(&callee, async |_, ()| pending().await).unwrap();
    let call = |_| PUT.call(&caller, callee.address(), &()).within(Duration::from_secs(1));
    assert!(join_all((0..200).map(call)).await.iter().all(Result::is_err));

    let text = log.text();
    let (of_caller, of_callee) = (caller.address(), callee.address());
    for (decision, peer, numbers) in [
        ("holding back an incoming call", of_caller, "1 of 1 permits in use"),
        ("shedding an incoming call", of_caller, "this queue has 1 in flight and"),
        ("the peer has shed an outgoing call", of_callee, "limit=MaxConcurrency"),
    ] {
        let lines: Vec<_> = text.lines().filter(|line| line.contains(decision)).collect();
        assert!((1..100).contains(&lines.len()), "{decision}: {text}");
        let whom = format!("peer={peer} method=\"kv/put\" limit=MaxConcurrency");
        assert!(lines[0].contains(&whom) && lines[0].contains(numbers), "{}", lines[0]);
    }
    // The caller's own permits have not decided, so its line must not show them.
    let mut shed_by_peer = text.lines().filter(|line| line.contains("the peer has shed"));
    assert!(shed_by_peer.all(|line| !line.contains("state=")), "{text}");
}

/// Checks that the log has each decision, and that its first line names the `peer` and has the numbers.
fn assert_explains(log: &Log, peer: &ClusterTransport, decisions: &[(&str, &str)]) {
    let peer = peer.address().to_string();
    for (decision, numbers) in decisions {
        let line = log.line_with(decision);
        assert!(line.contains(&peer) && line.contains(numbers), "{line}");
    }
}

/// Asks for the statistics of both nodes at each decision, as a subscriber may. Another thread does so, to make a deadlock fail the test.
fn ask_for_stats_at_each_decision(log: &Log, a: &ClusterTransport, b: &ClusterTransport) {
    let peers = [a.peer(b.address()).unwrap(), b.peer(a.address()).unwrap()];
    let runtime = Handle::current();
    log.on_line(move |line| {
        // quinn writes its own lines under its lock.
        if !line.contains("suppressed=") {
            return;
        }
        let (peers, runtime) = (peers.clone(), runtime.clone());
        let (done, finished) = mpsc::channel();
        thread::spawn(move || {
            let _entered = runtime.enter();
            done.send(peers.map(|peer| peer.stats())).is_ok()
        });
        finished.recv_timeout(30 * SECOND).expect("a line is written under a lock");
    });
}

/// Two nodes that speak QUIC, with a round trip of 20 ms.
fn simulated([a, b]: [ConfigBuilder; 2]) -> (Simulation, [ClusterTransport; 2]) {
    let simulation = Simulation::new(1, Link::new().delay(Duration::from_millis(10)));
    let start = |config: ConfigBuilder, host| simulation.start(config.build().unwrap(), host);
    let nodes = [start(a, "a").unwrap(), start(b, "b").unwrap()];
    (simulation, nodes)
}

#[tokio::test(start_paused = true)]
async fn a_caller_says_why_its_calls_wait() {
    const GET: Method<(), ()> = Method::new("kv/get");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let [caller, callee] = in_process(|config| config.max_calls(1));
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    GET.serve(&callee, async |_, ()| {
        sleep(SECOND).await;
        Ok(())
    })
    .unwrap();
    join_all((0..3).map(|_| GET.call(&caller, callee.address(), &()))).await;
    let decisions = ["holding back an outgoing call", "has waited for a permit"];
    assert_explains(&log, &callee, &decisions.map(|decision| (decision, "1 of 1 permits in use")));

    // The second call's turn comes with 40 ms left, and the third has time enough.
    let call = |limit| GET.call(&caller, callee.address(), &()).within(limit);
    join_all([2 * SECOND, Duration::from_millis(1040), 3 * SECOND].map(call)).await;
    let numbers = "had 40.0ms left and needed 910.0ms, beside 0 in flight and 1 waiting";
    assert_explains(&log, &callee, &[("shedding an outgoing call", numbers)]);
}

#[tokio::test(start_paused = true)]
async fn a_caller_says_when_it_applies_and_lifts_the_brake() {
    const GET: Method<bool, ()> = Method::new("kv/get");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let (_simulation, [caller, callee]) = simulated(["sys"; 2].map(Config::builder));
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    GET.serve(&callee, async |_, hangs| if hangs { pending().await } else { Ok(()) }).unwrap();
    let call = |hangs| GET.call(&caller, callee.address(), &hangs).within(SECOND);
    call(false).await.unwrap();
    join_all((0..400).map(|_| call(true))).await;
    sleep(SECOND).await;
    assert_explains(
        &log,
        &callee,
        &[
            ("applying the brake", "method=\"kv/get\""),
            ("applying the brake", "were late in close succession; braked to 256 in flight"),
            ("lifting the brake", "this queue has 0 in flight"),
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn a_caller_says_why_a_large_request_waits() {
    const PUT: Method<ByteBuf, ()> = Method::new("blob/put");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let [caller, callee] = in_process(|config| config);
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    PUT.serve(&callee, async |_, _| Ok(())).unwrap();
    let blob = ByteBuf::from(vec![0; 9 << 20]);
    join_all((0..3).map(|_| PUT.call(&caller, callee.address(), &blob))).await;
    assert_explains(&log, &callee, &[("waits for capacity", "of 16777216 bytes")]);
}

#[tokio::test(start_paused = true)]
async fn a_node_says_why_its_stream_does_not_open() {
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let [opener, server] = in_process(|config| config.max_streams(1));
    ask_for_stats_at_each_decision(&log, &opener, &server);
    let keep_open = async |_stream| pending::<()>().await;
    server.on_stream("log", keep_open).unwrap();
    let peer = opener.peer(server.address()).unwrap();
    let _open = peer.open_stream("log").await.unwrap();
    assert!(matches!(peer.open_stream("log").await, Err(StreamError::TooMany)));
    let decisions = ["an outgoing stream waits for a permit", "was not opened in time"];
    assert_explains(&log, &server, &decisions.map(|decision| (decision, "1 of 1 permits in use")));
}

#[tokio::test(start_paused = true)]
async fn a_caller_says_that_calls_from_before_the_handshake_wait_for_the_peers_lower_limit() {
    const GET: Method<(), ()> = Method::new("kv/get");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let (_simulation, [caller, callee]) =
        simulated([Config::builder("sys"), Config::builder("sys").max_calls(1)]);
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    GET.serve(&callee, async |_, ()| Ok(())).unwrap();
    join_all((0..2).map(|_| GET.call(&caller, callee.address(), &()))).await;
    let decisions = [("waits for the peer's lower limit", "1 of 1 permits in use")];
    assert_explains(&log, &callee, &decisions);
}

#[tokio::test(start_paused = true)]
async fn a_node_says_what_it_does_for_lack_of_memory() {
    const ROWS: Feed<(), ByteBuf> = Feed::new("rows");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let (_simulation, [subscriber, server]) =
        simulated(["sys"; 2].map(|name| Config::builder(name).total_memory(256 << 20)));
    ask_for_stats_at_each_decision(&log, &subscriber, &server);
    ROWS.serve(&server, async |_, ()| Ok(stream::repeat_with(|| vec![0; 8 << 20].into()))).unwrap();
    let subscribe = |_| ROWS.subscribe(&subscriber, server.address(), &());
    let _stalled = join_all((0..40).map(subscribe)).await;
    sleep(SECOND).await;
    let _refused = join_all((0..1000).map(subscribe)).await;
    assert_explains(
        &log,
        &subscriber,
        &[
            ("holding a stream to its initial window", "of 268435456"),
            ("pausing a feed until it is read", "are paused while the node uses more than 21"),
            (
                "refusing a stream for lack of memory",
                "of 268435456; streams that hold less than 4194304",
            ),
        ],
    );
}

#[tokio::test(start_paused = true)]
async fn a_callee_says_that_a_batch_waits_for_earlier_ones() {
    const GET: Method<(), ()> = Method::new("kv/get");
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    let (_simulation, [caller, callee]) = simulated(["sys"; 2].map(Config::builder));
    ask_for_stats_at_each_decision(&log, &caller, &callee);
    GET.serve(&callee, async |_, ()| Ok(())).unwrap();
    let call = |_| GET.call(&caller, callee.address(), &());
    call(0).await.unwrap();
    // Calls are batched once the path has carried some packets without loss.
    for _ in 0..10 {
        join_all((0..1000).map(call)).await;
    }
    assert_explains(&log, &caller, &[("an incoming batch waits for earlier ones", "calls=")]);
}

#[tokio::test(start_paused = true)]
async fn a_node_says_why_a_slow_reader_gets_no_larger_window() {
    let (log, _guard) = Log::begin(tracing::Level::DEBUG);
    // Without credit for the whole connection, each stream asks for its own window.
    let config = |name| without_credit(Config::builder(name));
    let (_simulation, [writer, reader]) = simulated(["sys"; 2].map(config));
    ask_for_stats_at_each_decision(&log, &writer, &reader);
    let read_slowly = async |mut stream: ByteStream| {
        while stream.read_exact(&mut vec![0; 16 << 10]).await.is_ok() {
            sleep(SECOND / 10).await;
        }
    };
    let read_quickly = async |mut stream: ByteStream| drop(copy(&mut stream, &mut sink()).await);
    reader.on_stream("slow", read_slowly).unwrap();
    reader.on_stream("quick", read_quickly).unwrap();
    let peer = writer.peer(reader.address()).unwrap();
    // The quick stream opens the congestion window, and so the slow one asks for more.
    let write = async |(name, after)| {
        sleep(after).await;
        let mut stream = peer.open_stream(name).await.unwrap();
        stream.write_all(&vec![0; 16 << 20]).await.unwrap();
    };
    join_all([("slow", Duration::ZERO), ("quick", 5 * SECOND)].map(write)).await;
    assert_explains(&log, &writer, &[("refusing a stream a larger window", "bytes are unread")]);
}
