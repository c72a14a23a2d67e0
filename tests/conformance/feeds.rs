//! Feeds: their shutdown, batches and windows.

use std::future::ready;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::handles::Subscription;
use cluster_quic::{CallError, ClusterTransport, Feed, Method, MethodError};
use futures_util::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::harness::Net;
use crate::typed::{cause, pairs};

const MS: fn(u64) -> Duration = Duration::from_millis;
const DEADLINE: Duration = Duration::from_secs(15);

const EXPORT: Feed<u32, u32> = Feed::new("export").finite();
const WATCH: Feed<(), u32> = Feed::new("watch");

/// Each item takes 100 ms.
fn serve_export(node: &ClusterTransport) {
    let row = |n| async move {
        sleep(MS(100)).await;
        n
    };
    EXPORT.serve(node, move |_, rows| ready(Ok(stream::iter(0..rows).then(row)))).unwrap();
}

/// The items before the error with which a shutdown has ended the subscription.
async fn until_interrupted<T: serde::de::DeserializeOwned>(items: Subscription<T>) -> Vec<T> {
    let mut items: Vec<_> = items.collect().await;
    let error = cause(items.pop().expect("an error"));
    assert!(matches!(error, CallError::ConnectionLost(_)), "{error:?}");
    items.into_iter().map(Result::unwrap).collect()
}

pub(crate) async fn a_shutdown_delivers_the_items_that_are_ready(net: impl Net) {
    const LINES: Feed<(), String> = Feed::new("lines");
    for [a, b] in pairs(&net) {
        let (senders, mut subscribers) = mpsc::unbounded_channel();
        LINES
            .serve(&b, move |_, ()| {
                let (sender, mut lines) = mpsc::unbounded_channel();
                senders.send(sender).unwrap();
                ready(Ok(stream::poll_fn(move |cx| lines.poll_recv(cx))))
            })
            .unwrap();
        let lines = LINES.subscribe(&a, b.address(), &()).await.unwrap();
        let sender = subscribers.recv().await.unwrap();
        // More than a task may take from a channel before it must yield.
        let sent = Vec::from_iter((0..500).map(|n| n.to_string()));
        sent.iter().for_each(|line| sender.send(line.clone()).unwrap());
        let report = b.shutdown(DEADLINE).await;
        assert!(until_interrupted(lines).await == sent);
        assert_eq!(report.interrupted_subscriptions, 1);
    }
}

pub(crate) async fn an_endless_feed_does_not_delay_a_shutdown(net: impl Net) {
    for [a, b] in pairs(&net) {
        WATCH.serve(&b, |_, ()| ready(Ok(stream::iter(0..)))).unwrap();
        let subscribe = async || WATCH.subscribe(&a, b.address(), &()).await.unwrap();
        let (read, unread) = (subscribe().await, subscribe().await);
        drop(subscribe().await);
        // The server has seen the cancellation when it accepts this one.
        let _last = subscribe().await;
        let (report, read) = tokio::join!(b.shutdown(DEADLINE), until_interrupted(read));
        assert!(report.is_clean() && report.took < MS(3000), "{report:?}");
        assert_eq!(report.interrupted_subscriptions, 3);
        for items in [read, until_interrupted(unread).await] {
            assert!(!items.is_empty() && items.iter().copied().eq(0..items.len() as u32));
        }
    }
}

pub(crate) async fn a_finite_feed_is_drained_by_either_node(net: impl Net) {
    let [[a, b], [both, _]] = pairs(&net);
    let other = net.node("other", |c| c);
    for server in [&b, &both] {
        serve_export(server);
        WATCH.serve(server, |_, ()| ready(Ok(stream::pending()))).unwrap();
    }
    for (client, server, ending) in [(&a, &b, &a), (&other, &b, &b), (&both, &both, &both)] {
        let to = server.address();
        let export = EXPORT.subscribe(client, to, &10).await.unwrap();
        let watch = WATCH.subscribe(client, to, &()).await.unwrap();
        let meanwhile = async {
            assert_eq!(until_interrupted(watch).await, [0; 0]);
            assert_eq!(cause(EXPORT.subscribe(client, to, &1).await), CallError::ShuttingDown);
        };
        let (report, ()) = tokio::join!(ending.shutdown(DEADLINE), meanwhile);
        assert!(report.is_clean() && report.took < MS(5000), "{report:?}");
        assert_eq!(report.interrupted_subscriptions, 1);
        assert_eq!(export.collect::<Vec<_>>().await, Vec::from_iter((0..10).map(Ok)));
    }
}

pub(crate) async fn a_finite_feed_can_make_calls_while_it_is_drained(net: impl Net) {
    const ROW: Method<u32, u32> = Method::new("row");
    let [[a, b], _] = pairs(&net);
    ROW.serve(&a, |_, n| async move {
        sleep(MS(50)).await;
        Ok(n)
    })
    .unwrap();
    ROW.serve(&b, |_, n| ready(Ok(n))).unwrap();
    let (own, itself) = (b.downgrade(), b.address().clone());
    EXPORT
        .serve(&b, move |from, rows| {
            let (own, itself) = (own.clone(), itself.clone());
            let row = move |n| ROW.call(&own, if n == 1 { &itself } else { from.address() }, &n);
            ready(Ok(stream::iter(0..rows).then(row).map(Result::unwrap)))
        })
        .unwrap();
    let export = EXPORT.subscribe(&a, b.address(), &3).await.unwrap();
    assert!(b.shutdown(DEADLINE).await.is_clean());
    assert_eq!(export.collect::<Vec<_>>().await, [Ok(0), Ok(1), Ok(2)]);
}

pub(crate) async fn a_handler_can_read_a_finite_feed_during_a_drain(net: impl Net) {
    const COUNT: Method<(), usize> = Method::new("count");
    let [a, b, source] = ["a", "b", "source"].map(|name| net.node(name, |c| c));
    serve_export(&source);
    let (own, from) = (b.downgrade(), source.address().clone());
    let handler = move |_, ()| {
        let (own, from) = (own.upgrade().unwrap(), from.clone());
        async move {
            let draining = own.clone();
            let mut drain = Box::pin(async move { own.shutdown(DEADLINE).await });
            // The first poll begins it.
            assert!(futures_util::FutureExt::now_or_never(&mut drain).is_none());
            tokio::spawn(drain);
            let rows = EXPORT.subscribe(&draining, &from, &3).await.unwrap();
            Ok(rows.map(Result::unwrap).count().await)
        }
    };
    COUNT.serve(&b, handler).unwrap();
    assert_eq!(COUNT.call(&a, b.address(), &()).await, Ok(3));
}

pub(crate) async fn a_finite_feed_that_outlasts_the_deadline_is_not_clean(net: impl Net) {
    let [[a, b], [both, _]] = pairs(&net);
    let other = net.node("other", |c| c);
    serve_export(&b);
    serve_export(&both);
    for (client, server, ending) in [(&a, &b, &a), (&other, &b, &b), (&both, &both, &both)] {
        let export = EXPORT.subscribe(client, server.address(), &1000).await.unwrap();
        let report = ending.shutdown(MS(300)).await;
        assert!(!report.is_clean() && report.interrupted_subscriptions == 1, "{report:?}");
        let last = export.collect::<Vec<_>>().await.pop();
        assert!(matches!(last, Some(Err(MethodError::Call { .. }))), "{last:?}");
    }
}

pub(crate) async fn a_deadline_in_mid_item_is_no_protocol_violation(net: impl Net) {
    const PAGES: Feed<(), Vec<u8>> = Feed::new("pages").finite();
    let [[a, b], _] = pairs(&net);
    PAGES.serve(&b, |_, ()| ready(Ok(stream::repeat(vec![7; 4 << 20])))).unwrap();
    let mut pages = PAGES.subscribe(&a, b.address(), &()).await.unwrap();
    pages.next().await.unwrap().unwrap();
    b.shutdown(Duration::ZERO).await;
    let error = cause(pages.collect::<Vec<_>>().await.pop().unwrap());
    assert_eq!(error, CallError::ConnectionLost(AssociationError::Goodbye));
}

pub(crate) async fn an_item_that_cannot_be_encoded_follows_the_earlier_ones(net: impl Net) {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    enum Item {
        Shared,
        #[serde(skip)]
        Local,
    }
    const ITEMS: Feed<(), (u8, Item)> = Feed::new("items");
    let [[a, b], _] = pairs(&net);
    let items = || [(0, Item::Shared), (1, Item::Local), (2, Item::Shared)];
    ITEMS.serve(&b, move |_, ()| ready(Ok(stream::iter(items())))).unwrap();
    let mut items: Vec<_> = ITEMS.subscribe(&a, b.address(), &()).await.unwrap().collect().await;
    assert!(matches!(cause(items.pop().unwrap()), CallError::Failed(why) if why.contains("Local")));
    assert_eq!(items, [Ok((0, Item::Shared))]);
}

pub(crate) async fn a_feed_runs_one_window_ahead_of_its_subscriber(net: impl Net) {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    const PAGES: Feed<(), String> = Feed::new("pages");
    let [[a, b], _] = pairs(&net);
    let made = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&made);
    PAGES
        .serve(&b, move |_, ()| {
            let made = Arc::clone(&counted);
            let pages = stream::repeat("x".repeat(4096));
            ready(Ok(pages.inspect(move |_| _ = made.fetch_add(1, SeqCst))))
        })
        .unwrap();
    let mut pages = PAGES.subscribe(&a, b.address(), &()).await.unwrap();
    pages.next().await.unwrap().unwrap();
    while made.load(SeqCst) < 1000 {
        sleep(MS(10)).await;
    }
    sleep(MS(1000)).await;
    // A fast path may need a larger window than 4 MiB.
    let ahead = made.load(SeqCst);
    assert!(ahead < 17_000, "{ahead}");
    assert_eq!(pages.take(ahead + 100).count().await, ahead + 100);
}
