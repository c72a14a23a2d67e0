//! Entities whose `start`, handler or `post_stop` hangs, is slow, panics or is skipped.

use std::future::pending;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use cluster_quic::atomr::{Entity, EntityKind, EntityRef, Instance};
use cluster_quic::observability::Interruption;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::puppets::{Hooks, MS, Op, Store, formed, interrupted, keys, only_on, ping};
use super::secs;
use super::world::CLUSTER;

/// The first of the futures that it makes never ends.
fn hangs_once() -> impl Fn() -> futures_util::future::BoxFuture<'static, ()> {
    let has_hung = AtomicBool::new(false);
    move || if has_hung.swap(true, Relaxed) { Box::pin(async {}) } else { Box::pin(pending()) }
}

async fn start_all(keys: &[EntityRef<Op>]) -> Vec<usize> {
    join_all(keys.iter().map(|key| ping(key, secs(10))))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn start_that_hangs_is_cancelled_while_others_finish() {
    let world = formed(1).await;
    let hook = hangs_once();
    let hooks = Hooks::new().start(move |_| futures_util::FutureExt::map(hook(), Ok));
    let entities = hooks.declare(&world, &[0], "puppet");
    let (mut events, began) = (world[0].node.events(), Instant::now());
    let hung = tokio::spawn(ping(&entities.get("hung").unwrap(), secs(60)));
    for key in keys(&entities, 31) {
        sleep(secs(1)).await;
        ping(&key, secs(1)).await.unwrap();
    }
    assert_eq!(hung.await.unwrap(), Ok(0));
    assert!(began.elapsed() < secs(32));
    assert_eq!(interrupted(&mut events, Interruption::StartTimedOut), 1);
}

#[tokio::test(start_paused = true)]
async fn slow_start_names_the_setting_that_lets_it_succeed() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |_| {
        sleep(secs(120)).await;
        Ok(())
    });
    let ask = |kind| ping(&hooks.declare(&world, &[0], kind).get("k").unwrap(), secs(125));
    let error = ask(EntityKind::new("default")).await.unwrap_err();
    assert!(error.is_unhandled() && error.to_string().contains("hook_timeout"), "{error}");
    assert_eq!(ask(EntityKind::new("patient").hook_timeout(secs(180))).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn post_stop_that_hangs_frees_its_key_for_the_next_owner() {
    let mut world = formed(2).await;
    let hook = hangs_once();
    let hooks = Hooks::new().post_stop(move |_| hook());
    let kind = EntityKind::new("puppet").hook_timeout(secs(10));
    let keys = keys(&hooks.declare(&world, &[0], kind.clone()), 20);
    start_all(&keys).await;
    let mut events = world[0].node.events();
    hooks.declare(&world, &[1], kind);
    world.run(secs(2)).await;
    assert!(start_all(&keys).await.contains(&1));
    assert_eq!(interrupted(&mut events, Interruption::PostStopTimedOut), 1);
    assert!(world[0].node.shutdown(secs(5)).await.is_clean());
}

#[tokio::test(start_paused = true)]
async fn leave_saves_all_that_queue_at_a_slow_store() {
    let world = formed(3).await;
    let (store, saved) = (Store::default(), Arc::new(AtomicUsize::new(0)));
    store.set_query_time(5 * MS);
    let counted = Arc::clone(&saved);
    let hooks = Hooks::new().post_stop(move |_| {
        let (query, counted) = (store.query(), Arc::clone(&counted));
        async move {
            query.await;
            counted.fetch_add(1, Relaxed);
        }
    });
    // The second one's saves all wait behind those of the first.
    let entities = hooks.declare(&world, &[1, 2], "puppet");
    sleep(secs(2)).await;
    start_all(&keys(&entities, 20_000)).await;
    let leave = async |process: usize| {
        sleep(secs(2 * process as u64)).await;
        world[process].cluster().leave().await.unwrap();
        world[process].node.shutdown(secs(5)).await.is_clean()
    };
    assert_eq!(tokio::join!(leave(1), leave(2)), (true, true));
    assert_eq!(saved.load(Relaxed), 20_000);
}

#[tokio::test(start_paused = true)]
async fn start_whose_destructor_panics_does_not_kill_its_key() {
    let world = formed(1).await;
    let hook = hangs_once();
    let hooks = Hooks::new().start(move |_| {
        let hook = hook();
        async {
            let guard = DropGuard::new((), |()| panic!("as the test has asked"));
            hook.await;
            DropGuard::dismiss(guard);
            Ok(())
        }
    });
    assert_eq!(
        ping(&hooks.declare(&world, &[0], "puppet").get("k").unwrap(), secs(40)).await,
        Ok(0)
    );
}

/// A backlog uses up the task's budget, so the task yields.
#[tokio::test(start_paused = true)]
async fn no_handler_begins_after_the_lease_has_ended_during_a_yield() {
    struct Checker(Arc<AtomicUsize>);
    impl Entity for Checker {
        type Msg = ();
        async fn handle(&mut self, instance: &Instance<Self>, (): ()) {
            self.0.fetch_add(if instance.has_lease() { 1 } else { 1 << 20 }, Relaxed);
        }
    }
    let world = formed(3).await;
    let handled = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&handled);
    let start = move |_| {
        let counted = Arc::clone(&counted);
        async {
            sleep(secs(1)).await;
            Ok(Checker(counted))
        }
    };
    let entity = world[0].cluster().entities("checker", start).unwrap().get("k").unwrap();
    (0..1000).for_each(|_| entity.tell(()));
    while handled.load(Relaxed) == 0 {
        tokio::time::advance(MS).await;
    }
    world.set_partition(&[0], &[1, 2], true);
    tokio::time::advance(secs(6)).await;
    sleep(secs(1)).await;
    assert!(handled.load(Relaxed) < 1000, "{handled:?}");
}

#[tokio::test(start_paused = true)]
async fn leave_asks_handlers_to_stop_and_then_cancels_them() {
    let world = formed(2).await;
    let [hung, polite] =
        keys(&Hooks::new().declare(&world, &[0, 1], only_on(1)), 2).try_into().unwrap();
    let mut events = world[1].node.events();
    (0..3).for_each(|_| hung.tell(Op::Hang));
    let stopped = polite.ask(Op::AwaitStop, secs(200));
    sleep(secs(100)).await;
    let began = Instant::now();
    let (left, stopped) =
        tokio::join!(timeout(secs(40), world[1].cluster().leave()), timeout(secs(2), stopped));
    assert_eq!((left, stopped), (Ok(Ok(())), Ok(Ok(()))));
    assert!(began.elapsed() >= secs(30));
    assert_eq!(interrupted(&mut events, Interruption::HandlerTimedOut), 1);
    assert_eq!(world[1].node.shutdown(secs(5)).await.interrupted_entities, 1);
}

#[tokio::test(start_paused = true)]
async fn neither_a_join_nor_a_patient_shutdown_cancels_a_handler() {
    let mut world = formed(2).await;
    let keys = keys(&Hooks::new().declare(&world, &[1], "puppet"), 10);
    start_all(&keys).await;
    let work =
        || join_all(keys.iter().map(|key| key.ask(|reply| Op::Work(secs(200), reply), secs(300))));
    let replies = work();
    world.start(2, CLUSTER).await;
    Hooks::new().declare(&world, &[2], "puppet");
    assert_eq!(replies.await, vec![Ok(1); 10]);

    let replies = work();
    sleep(secs(1)).await;
    assert!(world[2].node.shutdown(secs(300)).await.is_clean());
    assert!(replies.await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn shutdown_is_not_clean_if_post_stop_has_not_finished() {
    for cause in [Interruption::PostStopPanicked, Interruption::ShutDown, Interruption::LeaseLost] {
        let mut world = formed(3).await;
        let hooks = Hooks::new().post_stop(move |_| async move {
            assert!(cause != Interruption::PostStopPanicked, "as the test has asked");
            sleep(secs(10)).await;
        });
        start_all(&keys(&hooks.declare(&world, &[2], "puppet"), 7)).await;
        let mut events = world[2].node.events();
        let (log, _guard) = kit::Log::begin(tracing::Level::WARN);
        if cause == Interruption::LeaseLost {
            world.set_partition(&[2], &[0, 1], true);
            world.run(secs(30)).await;
        }
        let report = world[2].node.shutdown(secs(5)).await;
        assert!(!report.is_clean() && report.interrupted_entities == 7, "{cause:?}: {report:?}");
        assert_eq!(interrupted(&mut events, cause), 7);
        assert!(
            log.text().contains(r#"entities were interrupted kind="puppet" count="#),
            "{}",
            log.text()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_comes_back_reports_the_entities_that_it_drops() {
    let mut world = formed(3).await;
    let keys = keys(&Hooks::new().declare(&world, &[0, 1, 2], "puppet"), 30);
    world.run(secs(2)).await;
    let own = start_all(&keys).await.into_iter().filter(|owner| *owner == 2).count();
    let mut events = world[2].node.events();
    world.suspend(2, secs(10));
    world.run(secs(20)).await;
    assert_eq!(interrupted(&mut events, Interruption::LeaseLost), own as u64);
    assert!(world[2].node.shutdown(secs(5)).await.is_clean());
}
