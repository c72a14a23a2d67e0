//! What entities do without a message: timers, watches and listed keys. Also the references that they make and store.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
use cluster_quic::atomr::{Cluster, EntityError, EntityKind};
use cluster_quic::observability::Interruption;
use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
use tokio::time::{Instant, sleep};

use super::puppets::{Hooks, MS, Op, formed, interrupted, keys, only_on, ping};
use super::secs;
use super::world::{CLUSTER, World};

type Keys = Arc<Mutex<BTreeSet<String>>>;

fn live(keys: &Keys) -> usize {
    keys.lock().unwrap().len()
}

/// They keep themselves alive. Also returns the keys that have started and have not run `post_stop`.
fn kept_alive() -> (Hooks, Keys) {
    let running = Keys::default();
    let (started, stopped) = (Arc::clone(&running), Arc::clone(&running));
    let hooks = Hooks::new()
        .start(move |instance| {
            instance.keep_alive(true);
            started.lock().unwrap().insert(instance.key().into());
            async { Ok(()) }
        })
        .post_stop(move |instance| {
            stopped.lock().unwrap().remove(instance.key());
            async {}
        });
    (hooks, running)
}

fn listing(stored: &Keys) -> EntityKind {
    let stored = Arc::clone(stored);
    EntityKind::new("puppet")
        .start_keys(move || std::future::ready(Ok(Vec::from_iter(stored.lock().unwrap().clone()))))
}

struct Subscriber;

#[async_trait]
impl Actor for Subscriber {
    type Msg = ();
    async fn handle(&mut self, _: &mut Context<Self>, (): ()) {}
}

#[tokio::test(start_paused = true)]
async fn timers_fire_on_time_and_end_with_an_idle_instance() {
    let world = formed(1).await;
    let ticks = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&ticks);
    let hooks = Hooks::new().start(move |instance| {
        let counted = Arc::clone(&counted);
        async move {
            instance.tell_every(secs(7), move || {
                counted.fetch_add(1, Relaxed);
                Op::Sleep(MS)
            })?;
            instance.tell_after(secs(2), Op::Sleep(MS))?;
            instance.tell_after(secs(3), Op::Panic)?.cancel();
            instance.tell_after(Duration::MAX, Op::Panic)?;
            Ok(())
        }
    });
    let entity = hooks.declare(&world, &[0], "puppet").get("k").unwrap();
    assert_eq!(entity.ask(Op::Count, secs(5)).await, Ok(0));
    sleep(1990 * MS).await;
    assert_eq!(entity.ask(Op::Count, secs(5)).await, Ok(1));
    sleep(secs(13)).await;
    assert_eq!(entity.ask(Op::Count, secs(5)).await, Ok(2 + 1 + 2));
    sleep(secs(600)).await;
    assert_eq!(ticks.load(Relaxed), (15 + 120) / 7);
}

#[tokio::test(start_paused = true)]
async fn slow_timer_takes_turns_with_messages_and_does_not_pile_up() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |it| Ok(_ = it.tell_every(MS, || Op::Sleep(secs(1)))?));
    let entity = hooks.declare(&world, &[0], "puppet").get("k").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    sleep(secs(60)).await;
    assert!(entity.ask(Op::Count, 1100 * MS).await.unwrap() < 65);
    (0..100).for_each(|_| entity.tell(Op::Sleep(Duration::ZERO)));
    ping(&entity, secs(3)).await.unwrap();
    sleep(secs(125)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(0), "it was idle");

    // Nor does a backlog hold it up.
    let hooks = Hooks::new().start(async |it| Ok(_ = it.tell_after(secs(2), Op::Panic)?));
    let entity = hooks.declare(&world, &[0], "other").get("k").unwrap();
    (0..3).for_each(|_| entity.tell(Op::Sleep(1500 * MS)));
    assert_eq!(entity.ask(Op::Count, secs(10)).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn limits_of_timers_are_typed_errors() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |it| {
        assert_eq!(
            it.tell_every(Duration::ZERO, || Op::Panic).unwrap_err(),
            EntityError::ZeroInterval
        );
        let add = || it.tell_after(secs(60), Op::Panic);
        let last = Vec::from_iter((0..100_000).map(|_| add().unwrap())).pop();
        assert!(matches!(add(), Err(EntityError::TooManyTriggers { max: 100_000, .. })));
        last.unwrap().cancel();
        Ok(_ = add()?)
    });
    assert_eq!(
        ping(&hooks.declare(&world, &[0], "puppet").get("k").unwrap(), secs(5)).await,
        Ok(0)
    );
}

#[tokio::test(start_paused = true)]
async fn instance_that_is_kept_alive_outlasts_idleness_and_a_panic_until_it_revokes_that() {
    let world = formed(1).await;
    let (hooks, running) = kept_alive();
    let entity = hooks.declare(&world, &[0], "puppet").get("k").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    running.lock().unwrap().clear();
    entity.tell(Op::Panic);
    sleep(secs(1)).await;
    assert_eq!(live(&running), 1);
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(0));
    sleep(secs(300)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(1), "it is another instance");
    entity.tell(Op::KeepAlive(false));
    sleep(secs(121)).await;
    assert_eq!(live(&running), 0);
}

#[tokio::test(start_paused = true)]
async fn entity_that_may_have_stored_a_deadline_starts_again() {
    let world = formed(1).await;
    let starts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&starts);
    let hooks = Hooks::new().start(move |_| {
        counted.fetch_add(1, Relaxed);
        async { Ok(()) }
    });
    hooks.declare(&world, &[0], listing(&Keys::default())).get("k").unwrap().tell(Op::Panic);
    sleep(secs(200)).await;
    assert_eq!(starts.swap(0, Relaxed), 2);

    // It asks to be kept alive when it is already stopping.
    let hooks = hooks.post_stop(async |instance| instance.keep_alive(true));
    hooks.declare(&world, &[0], "other").get("k").unwrap().tell(Op::Sleep(MS));
    sleep(secs(130)).await;
    assert_eq!(starts.load(Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn listed_keys_start_after_a_join_a_leave_a_crash_and_a_restart_of_all() {
    let mut world = formed(4).await;
    let stored = Keys::new(Mutex::new((0..100).map(|key| key.to_string()).collect()));
    let (hooks, running) = kept_alive();
    let check = async |world: &mut World, time| {
        world.run(secs(time)).await;
        assert_eq!(live(&running), 100);
    };
    hooks.declare(&world, &[0, 1, 2], listing(&stored));
    check(&mut world, 2).await;
    hooks.declare(&world, &[3], listing(&stored));
    check(&mut world, 2).await;
    world[3].cluster().leave().await.unwrap();
    check(&mut world, 0).await;

    running.lock().unwrap().clear();
    world.crash(2);
    world.run(secs(9)).await;
    assert!((20..50).contains(&live(&running)), "{}", live(&running));

    running.lock().unwrap().clear();
    [0, 1, 3].into_iter().for_each(|process| world.crash(process));
    for host in 0..3 {
        let process = world.start(host, CLUSTER).await;
        hooks.declare(&world, &[process], listing(&stored));
    }
    check(&mut world, 15).await;
}

#[tokio::test(start_paused = true)]
async fn key_that_an_old_owner_stores_last_is_listed_and_holds_up_no_other() {
    let mut world = formed(2).await;
    let stored = Keys::new(Mutex::new((1..20).map(|key| key.to_string()).collect()));
    let (hooks, running) = kept_alive();
    let late = Arc::clone(&stored);
    let of_old_owner = Hooks::new().post_stop(move |instance| {
        let late = Arc::clone(&late);
        async move {
            if instance.key() == "0" {
                sleep(secs(10)).await;
                late.lock().unwrap().insert("0".into());
            }
        }
    });
    let entity = of_old_owner.declare(&world, &[1], "puppet").get("0").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    let leaver = world[1].cluster().clone();
    hooks.declare(&world, &[0], listing(&stored));
    tokio::spawn(async move { leaver.leave().await });
    world.run(secs(5)).await;
    assert_eq!(live(&running), 19);
    world.run(secs(7)).await;
    assert_eq!(live(&running), 20);
}

#[tokio::test(start_paused = true)]
async fn listing_and_listed_starts_that_fail_are_repeated() {
    let world = formed(1).await;
    let (calls, outage_end) = (AtomicUsize::new(0), Instant::now() + secs(60));
    let kind = EntityKind::new("puppet").start_keys(move || {
        let call = calls.fetch_add(1, Relaxed);
        async move {
            match call {
                0 => Err("the store is down".into()),
                1 => panic!("as the test has asked"),
                2 => std::future::pending().await,
                _ => Ok(vec!["k".into()]),
            }
        }
    });
    let starts = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&starts);
    let hooks = Hooks::new().start(move |_| {
        let is_up = Instant::now() > outage_end;
        counted.fetch_add(is_up.into(), Relaxed);
        async move { if is_up { Ok(()) } else { Err("the store is down".into()) } }
    });
    hooks.declare(&world, &[0], kind);
    sleep(secs(85)).await;
    assert_eq!(starts.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn listed_key_that_is_too_long_is_reported_and_holds_up_no_other() {
    let world = formed(1).await;
    let mut events = world[0].node.events();
    let stored = BTreeSet::from([1025, 1024].map(|len| "k".repeat(len)));
    let (hooks, running) = kept_alive();
    hooks.declare(&world, &[0], listing(&Arc::new(stored.into())));
    sleep(secs(5)).await;
    assert_eq!(live(&running), 1);
    assert_eq!(interrupted(&mut events, Interruption::KeyTooLong), 1);
}

#[tokio::test(start_paused = true)]
async fn entity_hears_once_of_each_actor_that_has_stopped() {
    let mut world = formed(3).await;
    let entity = Hooks::new().declare(&world, &[0, 1], only_on(1)).get("k").unwrap();
    let subscribers = [0, 1, 2].map(|process| {
        let actors = world[process].cluster().actors();
        let actor = actors.spawn(Props::create(|| Subscriber), "subscriber").unwrap();
        entity.tell(Op::Watch(actors.handle_of(&actor).unwrap()));
        actor
    });
    world.run(secs(5)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(3));
    subscribers[..2].iter().for_each(|actor| actor.stop());
    world.run(secs(1)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(4 + 2));
    world.crash(2);
    world.run(secs(40)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(7 + 1));
}

#[tokio::test(start_paused = true)]
async fn reference_is_stored_by_its_key_or_path() {
    let world = formed(1).await;
    let actors = world[0].cluster().actors();
    let handle = actors
        .handle_of(&actors.spawn(Props::create(|| Subscriber), "subscriber").unwrap())
        .unwrap();
    let error = serde_json::to_string(&handle).unwrap_err().to_string();
    assert!(error.contains("`path().to_string()`") && error.contains("`handle_at`"), "{error}");
    let hooks = Hooks::new().start(move |instance| {
        assert_eq!(instance.handle_at(&handle.path().to_string()).unwrap(), handle);
        async move {
            if instance.key() == "0" {
                ping(&instance.entities("puppet")?.get("1")?, secs(1)).await?;
            }
            Ok(())
        }
    });
    let [first, second] = keys(&hooks.declare(&world, &[0], "puppet"), 2).try_into().unwrap();
    ping(&first, secs(5)).await.unwrap();
    assert_eq!(second.ask(Op::Count, secs(1)).await, Ok(1));
    let error = serde_json::to_string(&first).unwrap_err().to_string();
    assert!(error.contains("`key()`") && error.contains("`Entities::get`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn log_lines_of_an_entity_name_its_kind_and_key() {
    let (log, _guard) = kit::Log::begin(tracing::Level::WARN);
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |_| {
        tracing::warn!("hello");
        Ok(())
    });
    ping(&hooks.declare(&world, &[0], "puppet").get("a\nb").unwrap(), secs(5)).await.unwrap();
    assert!(
        log.line_with("hello").contains(r#"entity{kind="puppet" key="a\nb"}"#),
        "{}",
        log.text()
    );
}

#[tokio::test(start_paused = true)]
async fn in_process_cluster_is_founded_at_once_and_only_once() {
    for seeds in [&["a:1"][..], &["a:1", "b:1", "c:1"]] {
        let (network, began) = (InProcessNetwork::new(), Instant::now());
        let join = async |host| {
            let node = ClusterTransport::in_process(
                Config::builder("demo").build().unwrap(),
                &network,
                host,
            );
            let system = ActorSystem::create("demo", Default::default()).await.unwrap();
            Cluster::builder(&system, &node.unwrap()).join(seeds).unwrap()
        };
        let first = join("a").await;
        let entities = first.entities("puppet", Hooks::new().starter(0)).unwrap();
        ping(&entities.get("k").unwrap(), secs(10)).await.unwrap();
        assert!(began.elapsed() < 100 * MS, "{:?}", began.elapsed());
        let second = join("b").await;
        second.joined().await.unwrap();
        assert_eq!(second.oldest(), first.oldest());
    }
}
