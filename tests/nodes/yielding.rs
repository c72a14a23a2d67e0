//! A loop over messages lets other tasks run, even if it never has to wait. Gossip may need its thread.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use cluster_quic::group::Group;
use cluster_quic::raw::RemoteTellRef;
use cluster_quic::{
    Address, CallContext, ClusterTransport, Config, ConfigBuilder, Feed, InProcessNetwork, Method,
    RemoteTell, Runtime, Topic, Upload,
};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, stream};
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::node::{in_process, tell};

async fn assert_yields<T>(name: &str, mut method: impl AsyncFnMut() -> T) {
    let other = tokio::spawn(async {});
    for _ in 0..1000 {
        method().await;
    }
    assert!(other.is_finished(), "{name} never yields");
}

#[tokio::test]
async fn methods_that_return_at_once_still_yield() {
    let [a, b] = in_process(|config| config);
    let mut events = a.events();
    let (peer, own) = (a.peer(b.address()).unwrap(), a.address());
    let tell = || RemoteTell::new("/x", "m", vec![]);
    peer.connect().await.unwrap();
    assert_yields("connect", async || peer.connect().await.unwrap()).await;
    assert_yields("flush", async || peer.flush().await.unwrap()).await;
    assert_yields("flush, own address", async || a.flush(own).await.unwrap_err()).await;
    assert_yields("tell, own address", async || a.tell_when_ready(own, tell()).await.unwrap_err())
        .await;
    peer.quarantine(b.incarnation());
    assert_yields("tell, quarantined", async || peer.tell_when_ready(tell()).await.unwrap_err())
        .await;
    a.shutdown(Duration::from_secs(5)).await;
    assert_yields("tell, shut down", async || peer.tell_when_ready(tell()).await.unwrap_err())
        .await;
    assert_yields("connect, shut down", async || peer.connect().await.unwrap_err()).await;
    assert_yields("Events::recv", async || events.recv().await).await;
    assert_yields("shutdown", async || a.shutdown(Duration::ZERO).await).await;
}

/// Lets the nodes become idle. Then returns how often `method` completes before another task runs.
async fn turn<T>(mut method: impl AsyncFnMut() -> T) -> usize {
    sleep(Duration::from_secs(1)).await;
    let (other, mut done) = (tokio::spawn(async {}), 0);
    loop {
        method().await;
        if other.is_finished() {
            return done;
        }
        done += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_has_fewer_messages_if_they_are_larger() {
    const TOPIC: Topic<String> = Topic::new("topic");
    const FEED: Feed<(), String> = Feed::new("feed");
    const UPLOAD: Upload<(), String, ()> = Upload::new("upload");
    let [a, b] = in_process(|config| config);
    let text = "x".repeat(2048);
    let items = stream::repeat(text.clone());
    b.on_tell(|_| async {}).unwrap();
    TOPIC.serve(&b, |_, _| async {}).unwrap();
    FEED.serve(&b, move |_, ()| ready(Ok(items.clone()))).unwrap();
    UPLOAD
        .serve(&b, |_, (), mut items| async move {
            while items.recv().await.is_some() {}
            Ok(())
        })
        .unwrap();
    let mut feed = FEED.subscribe(&a, b.address(), &()).await.unwrap();
    let mut upload = UPLOAD.open(&a, b.address(), &()).await.unwrap();
    let tell = |len| a.tell_when_ready(b.address(), RemoteTell::new("/x", "m", vec![0; len]));

    let small = turn(async || tell(64).await.unwrap()).await;
    let large = turn(async || tell(32 * 1024).await.unwrap()).await;
    assert!(small > 1000 && large <= 9, "{small} small tells, {large} large ones");
    let typed = [
        turn(async || TOPIC.tell_when_ready(&a, b.address(), &text).await.unwrap()).await,
        turn(async || feed.recv().await.unwrap().unwrap()).await,
        turn(async || upload.send(&text).await.unwrap()).await,
    ];
    assert!(typed.iter().all(|turn| (1..=9).contains(turn)), "{typed:?}");
}

#[tokio::test(start_paused = true)]
async fn bytes_that_are_copied_in_bulk_take_less_of_a_turn() {
    const FEED: Feed<(), Vec<u8>> = Feed::new("feed");
    let [a, b] = in_process(|config| config);
    FEED.serve(&b, |_, ()| ready(Ok(stream::repeat(vec![7; 2048])))).unwrap();
    let mut feed = FEED.subscribe(&a, b.address(), &()).await.unwrap();
    let items = turn(async || assert_eq!(feed.recv().await.unwrap().unwrap(), [7; 2048])).await;
    assert!((16..=64).contains(&items), "{items}");
}

#[tokio::test]
async fn a_feed_whose_stream_yields_ends_its_turn() {
    const FEED: Feed<(), usize> = Feed::new("feed");
    const ITEMS: usize = 50;
    static COMPUTED: AtomicUsize = AtomicUsize::new(0);
    let [a, b] = in_process(|config| config);
    let compute = |_| async {
        yield_now().await;
        std::thread::sleep(Duration::from_micros(300));
        COMPUTED.fetch_add(1, Ordering::Relaxed)
    };
    FEED.serve(&b, move |_, ()| ready(Ok(stream::iter(0..ITEMS).then(compute)))).unwrap();
    let other = tokio::spawn(async {
        let mut seen = 0;
        while seen < ITEMS {
            yield_now().await;
            let before = std::mem::replace(&mut seen, COMPUTED.load(Ordering::Relaxed));
            assert!(seen - before <= 3, "items {before} to {seen} in one turn");
        }
    });
    let _feed = FEED.subscribe(&a, b.address(), &()).await.unwrap();
    other.await.unwrap();
}

/// Each tell arrives while the last one is handled, so the lane never waits, and no single hand-over lasts for a turn.
#[tokio::test]
async fn the_time_of_a_handler_adds_up_over_hand_overs() {
    const TELLS: usize = 300;
    let network = InProcessNetwork::new();
    let node = |config: ConfigBuilder, host| {
        ClusterTransport::in_process(config.build().unwrap(), &network, host).unwrap()
    };
    let a = node(Config::builder("sys").runtime(Runtime::Dedicated { threads: 1 }), "a");
    let b = node(Config::builder("sys"), "b");
    let (peer, handled) = (a.peer(b.address()).unwrap(), Arc::new(AtomicUsize::new(0)));
    peer.tell(tell(0)).unwrap();
    let count = Arc::clone(&handled);
    let slow = move |_: &Address, _: RemoteTellRef<'_>| {
        let begun = Instant::now();
        if count.fetch_add(1, Ordering::Relaxed) + 1 < TELLS {
            peer.tell(tell(0)).unwrap();
        }
        while begun.elapsed() < Duration::from_micros(150) {}
    };
    b.on_tell_sink(Arc::new(slow)).unwrap();
    let mut seen = 0;
    while seen < TELLS {
        yield_now().await;
        let before = std::mem::replace(&mut seen, handled.load(Ordering::Relaxed));
        assert!(seen - before <= 4, "tells {before} to {seen} in one turn");
    }
}

#[tokio::test(start_paused = true)]
async fn merged_feeds_take_turns() {
    const FEED: Feed<usize, (usize, String)> = Feed::new("feed");
    let [a, b] = in_process(|config| config);
    FEED.serve(&b, |_, n| ready(Ok(stream::repeat((n, "x".repeat(16 * 1024)))))).unwrap();
    let mut feeds = Vec::new();
    for n in 0..3 {
        feeds.push(FEED.subscribe(&a, b.address(), &n).await.unwrap());
    }
    sleep(Duration::from_secs(1)).await;
    let (mut merged, mut counts) = (stream::select_all(feeds).take(12), [0; 3]);
    while let Some(item) = merged.next().await {
        counts[item.unwrap().0] += 1;
    }
    assert!(counts.iter().all(|&count| count >= 3), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn concurrent_sends_are_polled_few_times() {
    const TOPIC: Topic<String> = Topic::new("topic");
    const SENDS: usize = 400;
    let [a, b] = in_process(|config| config);
    TOPIC.serve(&b, |_, _| async {}).unwrap();
    let (text, polls) = ("x".repeat(16 * 1024), &AtomicUsize::new(0));
    let counted = |_| {
        let mut send = Box::pin(TOPIC.tell_when_ready(&a, b.address(), &text));
        poll_fn(move |cx| {
            polls.fetch_add(1, Ordering::Relaxed);
            send.as_mut().poll(cx)
        })
    };
    let sends: FuturesUnordered<_> = (0..SENDS).map(counted).collect();
    sends.for_each(async |sent| sent.unwrap()).await;
    assert!(polls.load(Ordering::Relaxed) < SENDS * SENDS / 10, "{polls:?} polls");
}

#[tokio::test(start_paused = true)]
async fn a_refused_message_takes_its_part_of_a_turn() {
    const TOPIC: Topic<(String, SystemTime)> = Topic::new("topic");
    let [a, b] = in_process(|config| config);
    let peer = a.peer(b.address()).unwrap();
    peer.quarantine(b.incarnation());
    // serde cannot encode the second.
    for time in [UNIX_EPOCH, UNIX_EPOCH - Duration::from_secs(1)] {
        let message = ("x".repeat(16 * 1024), time);
        let send = async || TOPIC.tell_when_ready(&a, &peer, &message).await.unwrap_err();
        assert_eq!(turn(send).await, 1, "{time:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_large_sends_take_turns() {
    const TOPIC: Topic<Vec<u8>> = Topic::new("topic");
    let [a, b] = in_process(|config| config);
    TOPIC.serve(&b, |_, _| async {}).unwrap();
    let (peer, bytes) = (a.peer(b.address()).unwrap(), vec![7; 128 * 1024]);
    let typed = async || TOPIC.tell_when_ready(&a, &peer, &bytes).await.unwrap();
    let raw =
        async || peer.tell_when_ready(RemoteTell::new("/x", "m", bytes.clone())).await.unwrap();
    let mut sends = pin!(async {
        join_all((0..8).map(|_| typed())).await;
        peer.flush().await.unwrap();
        join_all((0..8).map(|_| raw())).await;
    });
    let accepted = || peer.stats().tells().accepted_frames;
    let sent = poll_fn(|cx| {
        let (before, polled) = (accepted(), sends.poll_unpin(cx));
        assert!(accepted() - before <= 2, "messages {before} to {} in one turn", accepted());
        polled
    });
    sent.await;
}

/// Without optimization, each move of a future takes as much stack again.
#[tokio::test(start_paused = true)]
async fn a_handler_may_keep_a_large_buffer_while_it_yields() {
    const TOPIC: Topic<u8> = Topic::new("topic");
    let [a, b] = in_process(|config| config);
    let handler = |_, byte| async move {
        let buffer = [byte; 256 * 1024];
        yield_now().await;
        assert_eq!(buffer.last(), Some(&7));
    };
    TOPIC.serve(&b, handler).unwrap();
    for context in [CallContext::new(), CallContext::new().with("name", "value").unwrap()] {
        assert!(TOPIC.broadcast(a.with_context(&context), [b.address()], &7).await.is_empty());
    }
}

/// Joins many operations in one task. Each must be polled a few times, and only a few hundred between two turns of other tasks.
async fn assert_joins_in_linear_time<F: Future>(name: &str, operation: impl Fn() -> F) {
    const OPERATIONS: usize = 10_000;
    let polls = &AtomicUsize::new(0);
    let mut all = join_all((0..OPERATIONS).map(|_| {
        let mut operation = Box::pin(operation());
        poll_fn(move |cx| {
            polls.fetch_add(1, Ordering::Relaxed);
            operation.as_mut().poll(cx)
        })
    }));
    let mut longest_turn = 0;
    poll_fn(|cx| {
        let (before, polled) = (polls.load(Ordering::Relaxed), all.poll_unpin(cx));
        longest_turn = longest_turn.max(polls.load(Ordering::Relaxed) - before);
        polled
    })
    .await;
    let each = polls.load(Ordering::Relaxed) / OPERATIONS;
    println!("{name}: {each} polls each, and {longest_turn} in the longest turn");
    assert!(each < 20 && longest_turn < 500, "{name}");
}

#[tokio::test(start_paused = true)]
async fn thousands_of_requests_are_joined_in_linear_time() {
    const ECHO: Method<u8, u8> = Method::new("echo");
    const TOPIC: Topic<u8> = Topic::new("topic");
    let [a, b] = in_process(|config| config);
    ECHO.serve(&b, async |_, n| Ok(n)).and(TOPIC.serve(&b, async |_, _| {})).unwrap();
    let (to, group) = (b.address(), Group::new(&a, [b.address()]));
    assert_joins_in_linear_time("call", || ECHO.call(&a, to, &7).map(Result::unwrap)).await;
    assert_joins_in_linear_time("any", || group.any(ECHO, &7).map(Result::unwrap)).await;
    assert_joins_in_linear_time("all", || group.all(ECHO, &7).map(Result::unwrap)).await;
    assert_joins_in_linear_time("tell", || TOPIC.tell_when_ready(&a, to, &7).map(Result::unwrap))
        .await;
    a.shutdown(Duration::from_secs(5)).await;
    assert_joins_in_linear_time("refused", || ECHO.call(&a, to, &7).map(Result::unwrap_err)).await;
}
