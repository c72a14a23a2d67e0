//! Uploads, duplex streams, and how they and feeds end.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use cluster_quic::{CallError, ClusterTransport, Duplex, Feed, MethodError, Upload};
use futures_util::{FutureExt, StreamExt, stream};
use kit::until;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::harness::Net;
use crate::typed::{cause, pairs};

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Counts bytes, and refuses more than the request says.
const COUNT: Upload<usize, String, usize> = Upload::new("count");
/// Multiplies by the request, and fails on an overflow.
const SCALE: Duplex<u8, u8, u8> = Duplex::new("scale");

fn serve(node: &ClusterTransport) {
    let count = COUNT.serve(node, |_, limit, mut texts| async move {
        let mut total = 0;
        while let Some(text) = texts.recv().await {
            total += text?.len();
            (total <= limit).then_some(()).ok_or("too much")?;
        }
        Ok(total)
    });
    let scale = SCALE.serve(node, |_, factor, mut numbers, mut products| async move {
        while let Some(n) = numbers.recv().await {
            products.send(&n?.checked_mul(factor).ok_or("overflow")?).await?;
        }
        Ok(())
    });
    count.and(scale).unwrap();
}

fn application<T>(text: &str) -> Result<T, MethodError> {
    Err(MethodError::Application(text.into()))
}

pub(crate) async fn upload_ends_with_response_or_error(net: impl Net) {
    for [a, b] in pairs(&net) {
        assert_eq!(cause(COUNT.open(&a, b.address(), &0).await), CallError::NoHandler);
        serve(&b);
        let (open, text) = (|limit| COUNT.open(&a, b.address(), &limit), "x".repeat(100_000));
        let mut upload = open(usize::MAX).await.unwrap();
        for _ in 0..200 {
            upload.send(&text).await.unwrap();
        }
        assert_eq!(upload.finish().await, Ok(20_000_000));
        assert_eq!(open(0).await.unwrap().finish().await, Ok(0));
        assert_eq!(open(0).await.unwrap().fail(&"no disk".into()).await, application("no disk"));

        let mut upload = open(150_000).await.unwrap();
        let refused = loop {
            if let refused @ Err(_) = upload.send(&text).await {
                break refused;
            }
        };
        assert_eq!(
            (refused, upload.finish().await),
            (application("too much"), application("too much"))
        );

        let other = Upload::<String, (), ()>::new("count").open(&a, b.address(), &text).await;
        assert!(matches!(cause(other), CallError::QuestionRefused(_)));
        let below = Upload::<usize, (), ()>::new("count/more").open(&a, b.address(), &0).await;
        assert_eq!(cause(below), CallError::NoHandler);
    }
}

pub(crate) async fn duplex_carries_items_and_errors(net: impl Net) {
    for [a, b] in pairs(&net) {
        serve(&b);
        let (mut numbers, mut products) = SCALE.open(&a, b.address(), &2).await.unwrap();
        for n in 0..100 {
            numbers.send(&n).await.unwrap();
            assert_eq!(products.recv().await, Some(Ok(2 * n)));
        }
        numbers.finish().await.unwrap();
        assert_eq!(products.recv().await, None);

        let (mut numbers, products) = SCALE.open(&a, b.address(), &2).await.unwrap();
        numbers.send(&1).await.unwrap();
        numbers.send(&200).await.unwrap();
        assert_eq!(products.collect::<Vec<_>>().await, [Ok(2), application("overflow")]);

        // The handler must not take a dropped sender for the end.
        let (numbers, products) = SCALE.open(&a, b.address(), &2).await.unwrap();
        drop(numbers);
        assert_eq!(
            products.collect::<Vec<_>>().await,
            [application("`scale`: stream cancelled by peer")]
        );
    }
}

pub(crate) async fn slow_reader_stops_sender_and_cancelled_sends_stay_whole(net: impl Net) {
    const SLOW: Upload<(), (usize, String), usize> = Upload::new("slow");
    for [a, b] in pairs(&net) {
        let (go, gate) = tokio::sync::watch::channel(false);
        let slow = SLOW.serve_with(&b, gate, |mut gate, _, (), mut items| async move {
            gate.wait_for(|go| *go).await.unwrap();
            let mut count = 0;
            while let Some(item) = items.recv().await {
                assert_eq!(item?, (count, "x".repeat(100_000)));
                count += 1;
            }
            Ok(count)
        });
        slow.unwrap();
        let (mut upload, mut sent) = (SLOW.open(&a, b.address(), &()).await.unwrap(), 0);
        while let Ok(result) = timeout(MS(500), upload.send(&(sent, "x".repeat(100_000)))).await {
            result.unwrap();
            sent += 1;
            assert!(sent < 200, "no backpressure");
        }
        go.send_replace(true);
        assert_eq!(upload.finish().await, Ok(sent));
    }
}

pub(crate) async fn caller_and_deadline_cancel_handlers(net: impl Net) {
    const UP: Upload<(), (), ()> = Upload::new("up");
    const BOTH: Duplex<(), (), ()> = Duplex::new("both");
    const DOWN: Feed<(), ()> = Feed::new("down");
    async fn hang<S, T>(_held: S) -> T {
        pending().await
    }
    for [a, b] in pairs(&net) {
        let (alive, to) = (Arc::new(()), b.address());
        UP.serve_with(&b, alive.clone(), |alive, _, (), items| hang((alive, items))).unwrap();
        BOTH.serve_with(&b, alive.clone(), |alive, _, (), items, out| hang((alive, items, out)))
            .unwrap();
        DOWN.serve_with(&b, alive.clone(), |alive, _, ()| async { Ok(stream::once(hang(alive))) })
            .unwrap();
        let running = |count: usize| {
            until("handlers", {
                let alive = &alive;
                move || Arc::strong_count(alive) == 4 + count
            })
        };

        let open = (UP.open(&a, to, &()), BOTH.open(&a, to, &()), DOWN.subscribe(&a, to, &()));
        let opened = tokio::try_join!(open.0, open.1, open.2).unwrap();
        running(3).await;
        drop(opened);
        running(0).await;
        assert!(timeout(MS(100), UP.open(&a, to, &()).await.unwrap().finish()).await.is_err());
        running(0).await;

        let limit = MS(1500);
        let upload = UP.open(&a, to, &()).within(limit).await.unwrap();
        let (mut sender, mut receiver) = BOTH.open(&a, to, &()).within(limit).await.unwrap();
        let mut items = DOWN.subscribe(&a, to, &()).within(limit).await.unwrap();
        // Also while the caller holds on.
        running(0).await;
        let (received, item) = (receiver.recv().await.unwrap(), items.recv().await.unwrap());
        for result in [upload.finish().await, sender.send(&()).await, received, item] {
            assert_eq!(cause(result), CallError::DeadlinePassed);
        }
    }
}

pub(crate) async fn handler_reads_what_a_departed_caller_has_finished(net: impl Net) {
    const STORE: Duplex<(), u8, ()> = Duplex::new("store");
    for [a, b] in pairs(&net) {
        let stored = Arc::new(AtomicUsize::new(0));
        let store =
            STORE.serve_with(&b, stored.clone(), |stored, _, (), mut items, _| async move {
                sleep(MS(200)).await;
                let count = items.by_ref().count().await;
                sleep(MS(100)).await;
                stored.store(count, SeqCst);
                Ok(())
            });
        store.unwrap();
        let (mut items, _) = STORE.open(&a, b.address(), &()).await.unwrap();
        for n in 0..3 {
            items.send(&n).await.unwrap();
        }
        items.finish().await.unwrap();
        until("stored", || stored.load(SeqCst) == 3).await;
    }
}

pub(crate) async fn duplex_ends_with_handler_and_its_sender(net: impl Net) {
    const LATE: Duplex<bool, (), u8> = Duplex::new("late");
    for [a, b] in pairs(&net) {
        let late = LATE.serve(&b, |_, spawns, _, mut out| async move {
            if !spawns {
                out.finish().await?;
                return Err("no disk".into());
            }
            tokio::spawn(async move {
                sleep(MS(50)).await;
                out.send(&1).await?;
                out.finish().await
            });
            Ok(())
        });
        late.unwrap();
        for (spawns, expected) in [(true, Ok(1)), (false, application("no disk"))] {
            let (_sender, items) = LATE.open(&a, b.address(), &spawns).await.unwrap();
            assert_eq!(items.collect::<Vec<_>>().await, [expected]);
        }
    }
}

pub(crate) async fn feed_ends_with_application_error(net: impl Net) {
    const ROWS: Feed<(), u8> = Feed::new("rows");
    for [a, b] in pairs(&net) {
        let rows = [Ok(1), Ok(2), Err("no disk".to_owned()), Ok(3)];
        ROWS.serve_fallible_with(&b, rows, |rows, _, ()| async { Ok(stream::iter(rows)) }).unwrap();
        let rows: Vec<_> = ROWS.subscribe(&a, b.address(), &()).await.unwrap().collect().await;
        assert_eq!(rows, [Ok(1), Ok(2), application("no disk")]);
    }
}

pub(crate) async fn shutdown_drains_typed_streams(net: impl Net) {
    for [a, b] in pairs(&net) {
        serve(&b);
        let mut upload = COUNT.open(&a, b.address(), &9).await.unwrap();
        let (done, mut reports) = mpsc::unbounded_channel();
        let draining = b.clone();
        tokio::spawn(async move { done.send(draining.shutdown(MS(15_000)).await) });
        sleep(MS(300)).await;
        assert_eq!(cause(COUNT.open(&a, b.address(), &0).await), CallError::ShuttingDown);
        upload.send(&"abc".into()).await.unwrap();
        assert_eq!(upload.finish().await, Ok(3));
        let report = reports.recv().await.unwrap();
        assert!(report.is_clean() && report.took < MS(5000), "{report:?}");
    }
}

pub(crate) async fn cancelled_send_has_sent_nothing(net: impl Net) {
    const SLOW: Duplex<(), (u32, String), Vec<u32>> = Duplex::new("slow");
    for [a, b] in pairs(&net) {
        let slow = SLOW.serve(&b, |_, (), mut items, mut out| async move {
            let mut numbers = Vec::new();
            while let Some(item) = items.recv().await {
                numbers.push(item?.0);
                sleep(MS(5)).await;
            }
            Ok(out.send(&numbers).await?)
        });
        slow.unwrap();
        for repeats in [true, false] {
            let (mut items, mut result) = SLOW.open(&a, b.address(), &()).await.unwrap();
            let (mut sent, mut cancelled) = (Vec::new(), 0);
            for n in 0..50 {
                let item = (n, "x".repeat(300_000));
                while sent.last() != Some(&n) {
                    match items.send(&item).now_or_never() {
                        Some(result) => sent.push(result.map(|()| n).unwrap()),
                        None => cancelled += 1,
                    }
                    sleep(MS(1)).await;
                    if !repeats {
                        break;
                    }
                }
            }
            items.finish().await.unwrap();
            assert!(cancelled > 0);
            assert_eq!(result.recv().await, Some(Ok(sent)));
        }
    }
}

pub(crate) async fn accepted_item_leaves_by_itself(net: impl Net) {
    const LEN: Duplex<(), String, usize> = Duplex::new("len");
    for [a, b] in pairs(&net) {
        let len = LEN.serve(&b, |_, (), mut items, mut out| async move {
            Ok(out.send(&items.recv().await.unwrap()?.len()).await?)
        });
        len.unwrap();
        let (mut items, mut lengths) = LEN.open(&a, b.address(), &()).await.unwrap();
        tokio::task::yield_now().await;
        assert_eq!(items.send(&"x".repeat(5_000_000)).now_or_never(), Some(Ok(())));
        assert_eq!(lengths.recv().await, Some(Ok(5_000_000)));
    }
}

pub(crate) async fn panic_or_abort_is_no_clean_end(net: impl Net) {
    const TEN: Duplex<String, (), String> = Duplex::new("ten");
    failure_of_a_task_that_shares_the_sender_is_no_clean_end(&net).await;
    for [a, b] in pairs(&net) {
        let (spawned, mut tasks) = mpsc::unbounded_channel();
        let ten = TEN.serve_with(&b, spawned, |spawned, _, how, _, mut out| async move {
            let task = tokio::spawn(async move {
                for _ in 0..3 {
                    out.send(&String::new()).await.unwrap();
                }
                match &*how {
                    "panic" => panic!("on purpose"),
                    "abort while idle" => pending().await,
                    "return early" => {}
                    "fail is cancelled" => drop(out.fail(&how)),
                    "finish" => out.finish().await.unwrap(),
                    _ => loop {
                        out.send(&"x".repeat(100_000)).await.unwrap();
                    },
                }
            });
            spawned.send(task).map_err(|error| error.to_string())
        });
        ten.unwrap();
        for how in [
            "panic",
            "return early",
            "abort while idle",
            "abort while sending",
            "fail is cancelled",
            "finish",
        ] {
            let (_items, mut received) = TEN.open(&a, b.address(), &how.into()).await.unwrap();
            for _ in 0..3 {
                received.recv().await.unwrap().unwrap();
            }
            tasks.recv().await.unwrap().abort();
            let last = received.filter(|item| std::future::ready(item.is_err())).next().await;
            assert_eq!(
                last.map(|error| cause(error).kind()),
                (how != "finish").then_some("failed"),
                "{how}"
            );
        }
    }
}

async fn failure_of_a_task_that_shares_the_sender_is_no_clean_end(net: &impl Net) {
    const SHARED: Duplex<(), (), u8> = Duplex::new("shared");
    let [a, b] = ["c", "d"].map(|name| net.node(name, |c| c));
    let shared = SHARED.serve(&b, |_, (), _, out| async move {
        let out = std::sync::Arc::new(tokio::sync::Mutex::new(out));
        let shared = std::sync::Arc::clone(&out);
        let _ = tokio::spawn(async move { shared.lock().await.send(&1).await }).await;
        Ok(())
    });
    shared.unwrap();
    let (_items, mut received) = SHARED.open(&a, b.address(), &()).await.unwrap();
    assert_eq!(received.recv().await, Some(Ok(1)));
    assert!(received.recv().await.unwrap().unwrap_err().to_string().contains("finish"));
}

pub(crate) async fn idle_stream_can_end_with_either_node(net: impl Net) {
    const IDLE: Duplex<(), (), ()> = Duplex::new("idle");
    for (n, server_ends) in [true, false].into_iter().enumerate() {
        let [a, b] = ["a", "b"].map(|name| net.node(&format!("{name}{n}"), |c| c));
        let idle = IDLE.serve(&b, |_, (), mut items, _out| async move {
            let shutting_down = items.shutting_down();
            tokio::select! {
                () = shutting_down => Ok(()),
                _ = items.recv() => Ok(()),
            }
        });
        idle.unwrap();
        let (items, mut received) = IDLE.open(&a, b.address(), &()).await.unwrap();
        let caller = async {
            if !server_ends {
                items.shutting_down().await;
                items.finish().await.unwrap();
            }
            received.recv().await
        };
        let (report, end) =
            tokio::join!(if server_ends { &b } else { &a }.shutdown(MS(30_000)), caller);
        assert!(end.is_none() && report.is_clean() && report.took < MS(10_000), "{report:?}");
    }
}
