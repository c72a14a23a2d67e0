//! Entities that have too many asks, starts, panics or keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use atomr_core::prelude::{Actor, Context, Props, async_trait};
use cluster_quic::CallError;
use cluster_quic::atomr::{Entities, EntityKind, EntityRef, ReplyTo};
use cluster_quic::simulation::Link;
use futures_util::future::join_all;
use kit::Random;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::puppets::{Hooks, MS, Op, Store, formed, formed_on, keys, only_on, ping};
use super::secs;
use super::world::CLUSTER;

/// Begins an `attempt` in each `interval`, for this `time`. Returns when those that have failed began, from now.
async fn failures<F: Future<Output = bool> + Send + 'static>(
    interval: Duration,
    time: Duration,
    mut attempt: impl FnMut() -> F,
) -> Vec<Duration> {
    let began = Instant::now();
    let mut tasks = Vec::new();
    for at in (0..).map(|n| interval * n).take_while(|at| *at < time) {
        sleep_until(began + at).await;
        tasks.push((at, tokio::spawn(attempt())));
    }
    let mut failed = Vec::new();
    for (at, task) in tasks {
        failed.extend((!task.await.unwrap()).then_some(at));
    }
    failed
}

#[tokio::test(start_paused = true)]
async fn asks_with_retries_recover_from_a_stall() {
    // The load in percent, the least and the greatest time of a handler, and the link's delay, in milliseconds.
    for (load, least, greatest, delay) in [(60, 10, 10, 1), (60, 10, 10, 50), (70, 2, 18, 5)] {
        let world = formed_on(2, Link::new().delay(delay * MS)).await;
        let entity = Hooks::new().declare(&world, &[0, 1], only_on(1)).get("k").unwrap();
        ping(&entity, secs(5)).await.unwrap();
        entity.tell(Op::Sleep(secs(3)));
        let mut random = Random::new(1);
        let failed = failures(secs(1) / load, secs(20), || {
            let (entity, work) = (entity.clone(), random.millis(least, greatest));
            let ask = move || entity.ask(|reply| Op::Work(work, reply), secs(1));
            async move { ask().await.is_ok() || ask().await.is_ok() }
        });
        let last = failed.await.pop().unwrap();
        assert!(last < secs(3 + 5), "{last:?} with a load of {load} and a delay of {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_ask_that_would_be_late_is_dropped() {
    let world = formed(2).await;
    let entity = Hooks::new().declare(&world, &[0, 1], only_on(1)).get("k").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    let slow = || entity.ask(|reply| Op::Work(300 * MS, reply), secs(1));
    let replies = join_all([slow(), slow(), slow(), slow()]).await;
    assert_eq!(replies, [Ok(1), Ok(1), Ok(1), Err(CallError::Expired)]);
    // Neither an earlier backlog nor one stall says anything about the next handler.
    assert_eq!(ping(&entity, 100 * MS).await, Ok(1));
    entity.tell(Op::Sleep(900 * MS));
    assert_eq!(ping(&entity, secs(1)).await, Ok(1));

    entity.tell(Op::Sleep(secs(300)));
    entity.tell(Op::Sleep(secs(1)));
    assert_eq!(ping(&entity, secs(1)).await, Err(CallError::DeadlinePassed));
    assert_eq!(entity.ask(Op::Count, secs(900)).await, Ok(9));
}

#[tokio::test(start_paused = true)]
async fn reply_to_says_how_much_time_is_left() {
    struct Plain;
    #[async_trait]
    impl Actor for Plain {
        type Msg = (Vec<u8>, ReplyTo<Duration>);
        async fn handle(&mut self, _: &mut Context<Self>, (_, reply): Self::Msg) {
            sleep(secs(1)).await;
            let time_left = reply.time_left();
            reply.send(time_left);
        }
    }
    let is_about =
        |left: Result<Duration, _>, expected| left.unwrap().abs_diff(expected) < 500 * MS;
    let world = formed(2).await;
    let [first, second] =
        keys(&Hooks::new().declare(&world, &[0, 1], only_on(1)), 2).try_into().unwrap();
    first.tell(Op::Sleep(secs(2)));
    assert!(is_about(first.ask(Op::TimeLeft, secs(10)).await, secs(8)));
    first.tell(Op::Sleep(secs(2)));
    second.tell(Op::Sleep(secs(5)));
    assert!(is_about(first.ask(|reply| Op::Forward(second, reply), secs(10)).await, secs(5)));
    assert!(first.ask(Op::TimeLeft, Duration::MAX).await.unwrap() > secs(1 << 20));

    // Most of these wait on their sender's node.
    let actors = world[1].cluster().actors();
    let path = actors
        .handle_of(&actors.spawn(Props::create(|| Plain), "plain").unwrap())
        .unwrap()
        .path()
        .to_string();
    let plain = world[0].cluster().actors().handle_at(&path).unwrap();
    let asks = (0..20)
        .map(|_| plain.ask(|reply: ReplyTo<Duration>| (vec![0_u8; 1 << 20], reply), secs(30)));
    assert!(is_about(join_all(asks).await.pop().unwrap(), secs(10)));
}

#[tokio::test(start_paused = true)]
async fn keys_of_a_crashed_member_recover_on_a_slow_store() {
    for (size, limit) in [(3, secs(1)), (3, 50 * MS), (12, secs(1))] {
        let mut world = formed(size).await;
        let store = Store::default();
        store.set_query_time(5 * MS);
        let loading = store.clone();
        let hooks = Hooks::new().start(move |_| loading.load(limit));
        let all = Vec::from_iter(0..size);
        let entities = hooks.declare(&world, &all, "puppet");
        world.run(secs(2)).await;
        let mut moving = Vec::new();
        store.set_query_time(Duration::ZERO);
        for key in keys(&entities, 1100 * size).chunks(500) {
            let owners = join_all(key.iter().map(|key| ping(key, secs(5)))).await;
            moving.extend(key.iter().zip(owners).filter(|it| it.1 == Ok(1)).map(|it| it.0.clone()));
        }
        moving.truncate(1000);
        ping(&entities.get("sample").unwrap(), secs(5)).await.unwrap();
        store.set_query_time(5 * MS);
        let (before, crashed) = (store.queries(), Instant::now());
        world.crash(1);
        let served = join_all(moving.iter().map(async |key| {
            while ping(key, secs(2)).await.is_err() && crashed.elapsed() < secs(60) {}
        }));
        served.await;
        let (took, loads) = (crashed.elapsed(), store.queries() - before);
        println!(
            "{size} members, loads give up after {limit:?}: {took:?} after the crash, {loads} loads"
        );
        assert!(
            took < secs(20) && loads < 3000,
            "{took:?}, {loads} loads, {size} members, {limit:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_starts_never_wait_beside_failing_ones() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |instance| {
        sleep(secs(1)).await;
        if instance.key().starts_with("bad") { Err("no such key".into()) } else { Ok(()) }
    });
    let entities = hooks.declare(&world, &[0], "puppet");
    (0..100).for_each(|n| entities.get(format!("bad {n}")).unwrap().tell(Op::Sleep(MS)));
    sleep(secs(3)).await;
    let began = Instant::now();
    let replies = join_all(keys(&entities, 10_000).iter().map(|key| ping(key, secs(60)))).await;
    assert!(
        replies.iter().all(Result::is_ok) && began.elapsed() < 1200 * MS,
        "{:?}",
        began.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn key_that_fails_once_does_not_wait_for_those_that_always_do() {
    let world = formed(1).await;
    let has_failed = Arc::new(AtomicBool::new(false));
    let hooks = Hooks::new().start(move |instance| {
        let fails = instance.key() != "unlucky" || !has_failed.swap(true, Relaxed);
        async move {
            sleep(secs(1)).await;
            if fails { Err("timed out".into()) } else { Ok(()) }
        }
    });
    let entities = hooks.declare(&world, &[0], "puppet");
    let errors = join_all(keys(&entities, 200).iter().map(|key| ping(key, secs(12)))).await;
    assert!(
        errors.iter().all(|error| matches!(error, Err(CallError::Unavailable(_)))),
        "{errors:?}"
    );
    keys(&entities, 200).iter().for_each(|key| key.tell(Op::Sleep(MS)));
    sleep(secs(3)).await;
    assert_eq!(ping(&entities.get("unlucky").unwrap(), secs(4)).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn brake_opens_quickly_on_a_healthy_store() {
    let world = formed(1).await;
    let outage_end = Instant::now() + secs(1);
    let hooks = Hooks::new().start(move |_| async move {
        let is_down = Instant::now() < outage_end;
        sleep(secs(1)).await;
        if is_down { Err("timed out".into()) } else { Ok(()) }
    });
    let keys = keys(&hooks.declare(&world, &[0], "puppet"), 10_000);
    assert!(join_all(keys.iter().map(|key| ping(key, secs(10)))).await.iter().all(Result::is_ok));
}

/// All wait for one key, which has failed more often than they have, and so is the last to get its turn.
#[tokio::test(start_paused = true)]
async fn starts_that_ask_each_other_go_on_under_the_brake() {
    let world = formed(1).await;
    let entities = Arc::<OnceLock<Entities<Op>>>::default();
    let (known, outage_end) = (Arc::clone(&entities), Instant::now() + secs(3));
    let hooks = Hooks::new().start(move |instance| {
        let root = known.get().unwrap().get("root").unwrap();
        async move {
            let is_down = Instant::now() < outage_end;
            match instance.key() {
                "root" if is_down => {
                    sleep(secs(1)).await;
                    Err("timed out".into())
                }
                "root" => Ok(()),
                _ => Ok(_ = ping(&root, secs(2)).await?),
            }
        }
    });
    let entities = entities.get_or_init(|| hooks.declare(&world, &[0], "puppet"));
    let replies = join_all(keys(entities, 1000).iter().map(|key| ping(key, secs(15)))).await;
    assert!(replies.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn entities_that_have_asked_each_other_recover() {
    let world = formed(2).await;
    let [a, b] = keys(&Hooks::new().declare(&world, &[0, 1], only_on(1)), 2).try_into().unwrap();
    let cross = |from: &EntityRef<Op>, to: &EntityRef<Op>| {
        let ask = from.ask(|reply| Op::Ask(to.clone(), secs(5), reply), secs(5));
        async { matches!(ask.await, Ok(Ok(_))) }
    };
    join_all([&a, &b].map(|key| ping(key, secs(5)))).await;
    let (log, _guard) = kit::Log::begin(tracing::Level::WARN);
    let _deadlocked = [cross(&a, &b), cross(&b, &a)];
    sleep(50 * MS).await;
    let mut pairs = [(&a, &b), (&b, &a)].into_iter().cycle();
    let failed =
        failures(100 * MS, secs(30), || pairs.next().map(|(from, to)| cross(from, to)).unwrap());
    let last = failed.await.pop();
    assert!(last < Some(secs(6)), "{last:?}");
    assert!(
        log.text().contains(r#"entity="/entity/puppet/0" asked="/entity/puppet/1""#),
        "{}",
        log.text()
    );
}

#[tokio::test(start_paused = true)]
async fn good_asks_pass_beside_panics() {
    // The panics come evenly, or together.
    for burst in [1, 20] {
        let world = formed(2).await;
        let entity = Hooks::new().declare(&world, &[0, 1], only_on(1)).get("k").unwrap();
        ping(&entity, secs(5)).await.unwrap();
        let mut count = 0;
        let failed = failures(secs(1) / 400, secs(5), || {
            count += 1;
            if count % (20 * burst) == 0 {
                (0..burst).for_each(|_| entity.tell(Op::Panic));
            }
            let ask = ping(&entity, 500 * MS);
            async { ask.await.is_ok() }
        });
        assert_eq!(failed.await.len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn entity_that_only_panics_does_not_spin() {
    let world = formed(1).await;
    let starts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&starts);
    let hooks = Hooks::new().start(move |_| {
        // A spin would keep the paused clock from advancing.
        let is_spinning = counted.fetch_add(1, Relaxed) > 1000;
        async move { if is_spinning { Err("it spins".into()) } else { Ok(()) } }
    });
    hooks.declare(&world, &[0], "puppet").get("k").unwrap().tell(Op::TellItselfAndPanic);
    sleep(secs(5)).await;
    assert!((10..60).contains(&starts.load(Relaxed)), "{starts:?}");

    let counted = Arc::clone(&starts);
    let hooks = Hooks::new().start(move |instance| {
        if counted.fetch_add(1, Relaxed) < 1000 {
            [Op::Sleep(Duration::ZERO), Op::Panic]
                .into_iter()
                .for_each(|op| instance.self_ref().tell(op));
        }
        async { Ok(()) }
    });
    world[0].cluster().singleton("one", hooks.starter(0)).unwrap();
    sleep(secs(2)).await;
    assert!((100..400).contains(&starts.load(Relaxed)), "{starts:?}");
}

#[tokio::test(start_paused = true)]
async fn longest_idle_entities_make_room_and_then_new_keys_are_refused() {
    const TOTAL: u64 = 256 << 20;
    let mut world = formed(1).await;
    world.configure = |config| config.total_memory(TOTAL);
    world.start(1, CLUSTER).await;
    world.settle(secs(20)).await;
    let stopped = Arc::<Mutex<Vec<String>>>::default();
    let noted = Arc::clone(&stopped);
    let hooks = Hooks::new().post_stop(move |instance| {
        noted.lock().unwrap().push(instance.key().into());
        sleep(MS)
    });
    let entities = hooks.declare(&world, &[0, 1], only_on(1));
    let lasting = hooks.declare(
        &world,
        &[0, 1],
        EntityKind::new("lasting").role("1").idle_timeout(Duration::MAX),
    );
    let (busy, first_lasting) = (entities.get("busy").unwrap(), lasting.get("first").unwrap());
    ping(&first_lasting, secs(5)).await.unwrap();
    for chunk in keys(&entities, 45_000).chunks(500) {
        ping(&busy, secs(5)).await.unwrap();
        assert!(
            join_all(chunk.iter().map(|key| ping(key, secs(5)))).await.iter().all(Result::is_ok)
        );
        assert!(world[1].node.used_memory() < TOTAL * 2 / 3);
    }
    let numbers =
        Vec::from_iter(stopped.lock().unwrap().iter().map(|key| key.parse::<usize>().unwrap()));
    assert!(
        numbers.len() > 5000 && numbers.iter().all(|key| *key < numbers.len() + 500),
        "{}",
        numbers.len()
    );

    let mut replies = Vec::new();
    for chunk in keys(&lasting, 42_000).chunks(500) {
        replies = join_all(chunk.iter().map(|key| ping(key, secs(5)))).await;
    }
    assert!(replies.iter().all(|reply| *reply == Err(CallError::TooMany)), "{replies:?}");
    assert_eq!(first_lasting.ask(Op::Count, secs(1)).await, Ok(1));
    let (sender, mut retryable) = tokio::sync::mpsc::unbounded_channel();
    world[0].node.on_dead_letter(move |letter| _ = sender.send(letter.is_retryable())).unwrap();
    (0..1000).for_each(|n| lasting.get(format!("last {n}")).unwrap().tell(Op::Sleep(MS)));
    assert_eq!(timeout(secs(1), retryable.recv()).await, Ok(Some(true)));

    timeout(secs(20), world[1].cluster().leave()).await.unwrap().unwrap();
    assert!(world[1].node.used_memory() < TOTAL / 8);
}
