use std::sync::mpsc::channel;

use tokio::sync::oneshot;

use super::time::{Interval, sleep, timeout};
use super::*;

const LIMIT: Duration = Duration::from_secs(60);

// Each test blocks the only thread of its runtime in `recv_timeout`.

#[tokio::test]
async fn timers_and_wake_ups_work_while_the_runtime_is_blocked() {
    let _standby = Standby::of(&Handle::current()).unwrap();
    let ((done, finished), (wake, woken)) = (channel(), oneshot::channel());
    tokio::spawn(cover(async move {
        woken.await.unwrap();
        let mut ticks = Interval::new(Duration::from_millis(2));
        for _ in 0..3 {
            ticks.tick().await;
        }
        timeout(Duration::from_millis(2), std::future::pending::<()>()).await.unwrap_err();
        // This one has never been polled by the runtime.
        tokio::spawn(cover(async move { done.send(()).unwrap() }));
    }));
    tokio::spawn(cover(async move {
        sleep(Duration::from_millis(200)).await;
        wake.send(()).unwrap();
    }));
    tokio::task::yield_now().await;
    finished.recv_timeout(LIMIT).unwrap();
}

#[tokio::test]
async fn woken_task_overtakes_the_runtime_s_queue_although_the_beat_is_on_time() {
    let standby = Standby::of(&Handle::current()).unwrap();
    let (wake_first, first_woken) = oneshot::channel();
    let (wake_second, second_woken) = oneshot::channel();
    let (done, finished) = channel();
    tokio::spawn(cover(async move {
        first_woken.await.unwrap();
        wake_second.send(()).unwrap();
    }));
    tokio::spawn(cover(async move {
        second_woken.await.unwrap();
        done.send(()).unwrap();
    }));
    tokio::task::yield_now().await;
    for _ in 0..1000 {
        tokio::spawn(async {});
    }
    wake_first.send(()).unwrap();
    let start = std::time::Instant::now();
    while finished.recv_timeout(Duration::from_millis(1)).is_err() {
        assert!(start.elapsed() < LIMIT);
        // As if another worker ran the beat.
        *standby.last_beat.lock() = Beat::now();
    }
}

#[tokio::test]
async fn end_and_panic_on_the_thread_reach_the_join_handle() {
    let _standby = Standby::of(&Handle::current()).unwrap();
    for panics in [false, true] {
        let (done, finished) = channel();
        let task = tokio::spawn(cover(async move {
            sleep(Duration::from_millis(100)).await;
            done.send(()).unwrap();
            assert!(!panics, "on purpose");
        }));
        tokio::task::yield_now().await;
        finished.recv_timeout(LIMIT).unwrap();
        assert_eq!(task.await.is_err_and(|error| error.is_panic()), panics);
    }
}

#[tokio::test]
async fn standby_is_shared_and_ends_with_its_last_task() {
    let standby = Standby::of(&Handle::current()).unwrap();
    assert!(Arc::ptr_eq(&standby, &Standby::of(&Handle::current()).unwrap()));
    let (task, weak) = (tokio::spawn(cover(std::future::pending())), Arc::downgrade(&standby));
    drop(standby);
    assert!(weak.strong_count() > 0);
    task.abort();
    let ended = async {
        while weak.strong_count() + Handle::current().metrics().num_alive_tasks() > 0 {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(LIMIT, ended).await.unwrap();
}
