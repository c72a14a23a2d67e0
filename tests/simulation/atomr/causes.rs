//! Asks of entities that fail early and name their cause, and singletons that stay where they are.

use cluster_quic::CallError;
use cluster_quic::atomr::EntityKind;
use cluster_quic::status::{Code, Status};
use tokio::time::{Instant, sleep, timeout};

use super::puppets::{Hooks, MS, Op, formed, keys, only_on, ping};
use super::secs;
use super::world::CLUSTER;

#[track_caller]
fn assert_unavailable(error: CallError, cause: &str) {
    assert!(error.to_string().contains(cause), "{error}");
    assert_eq!(Status::from(error).code, Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn ask_to_its_own_key_fails_at_once_and_never_runs() {
    let world = formed(2).await;
    let entity = Hooks::new().declare(&world, &[0, 1], only_on(1)).get("k").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    let ask = entity.ask(|reply| Op::Ask(entity.clone(), secs(60), reply), 100 * MS);
    let error = ask.await.unwrap().unwrap_err();
    assert!(error.contains("its own key") && error.ends_with("(true)"), "{error}");
    sleep(secs(1)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await, Ok(2));

    for is_made_in_handler in [false, true] {
        let ask = entity.ask(|reply| Op::AskInTask { is_made_in_handler, reply }, secs(5));
        assert_eq!(ask.await, Ok(Ok(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn ask_to_its_own_key_keeps_no_message_from_a_shutdown() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |it| {
        tokio::spawn(ping(&it.self_ref(), secs(60)));
        sleep(secs(15)).await;
        Ok(())
    });
    let entity = world[0].cluster().singleton("one", hooks.starter(0)).unwrap();
    sleep(secs(2)).await;
    entity.tell(Op::Sleep(MS));
    assert!(world[0].node.shutdown(secs(60)).await.is_clean());
}

#[tokio::test(start_paused = true)]
async fn start_that_asks_its_own_key_says_so() {
    let world = formed(1).await;
    let hooks = Hooks::new().start(async |it| Ok(_ = ping(&it.self_ref(), secs(60)).await?));
    let entity = hooks.declare(&world, &[0], "puppet").get("k").unwrap();
    assert_unavailable(ping(&entity, secs(10)).await.unwrap_err(), "its own key");
}

#[tokio::test(start_paused = true)]
async fn kept_ask_fails_when_the_member_is_gone() {
    for restarts in [false, true] {
        let mut world = formed(3).await;
        let entity = Hooks::new().declare(&world, &[0, 2], only_on(2)).get("k").unwrap();
        let kept = entity.ask(Op::Keep, secs(600));
        world.run(secs(5)).await;
        world.crash(2);
        if restarts {
            world.start(2, CLUSTER).await;
        }
        let error = timeout(secs(if restarts { 8 } else { 30 }), kept).await.unwrap().unwrap_err();
        assert!(!error.is_unhandled(), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn kept_ask_says_why_its_entity_has_stopped() {
    let mut world = formed(2).await;
    let entities = Hooks::new().declare(&world, &[0], "puppet");
    let entity = entities.get("k").unwrap();
    assert_unavailable(entity.ask(Op::Keep, secs(600)).await.unwrap_err(), "it was idle");
    let kept = entity.ask(Op::Keep, secs(600));
    entity.tell(Op::Panic);
    assert_unavailable(kept.await.unwrap_err(), "it has panicked");

    let kept = keys(&entities, 20).into_iter().map(|key| key.ask(Op::Keep, secs(600)));
    let kept = futures_util::future::select_all(kept);
    world.run(secs(1)).await;
    Hooks::new().declare(&world, &[1], "puppet");
    let error = kept.await.0.unwrap_err();
    assert!(!error.is_unhandled());
    assert_unavailable(error, "it has moved");
}

#[tokio::test(start_paused = true)]
async fn failed_start_is_unavailable_and_retryable() {
    let world = formed(2).await;
    let hooks = Hooks::new().start(async |_| Err("the store is down".into()));
    let keys = keys(&hooks.declare(&world, &[0, 1], only_on(1)), 300);
    let (sender, mut retryable) = tokio::sync::mpsc::unbounded_channel();
    world[0].node.on_dead_letter(move |letter| _ = sender.send(letter.is_retryable())).unwrap();
    for ask in Vec::from_iter(keys.iter().map(|key| ping(key, secs(5)))) {
        assert_unavailable(ask.await.unwrap_err(), "the store is down");
        assert_eq!(retryable.recv().await, Some(true));
    }
}

#[tokio::test(start_paused = true)]
async fn ask_names_a_missing_role_and_a_dropped_cluster() {
    let mut world = formed(1).await;
    let misspelt = Hooks::new().declare(&world, &[0], EntityKind::new("cart").role("bakend"));
    let error = ping(&misspelt.get("k").unwrap(), secs(5)).await.unwrap_err();
    assert!(error.is_unhandled());
    assert_unavailable(error, r#"no member with the role "bakend" hosts the kind "cart""#);

    let entity = Hooks::new().declare(&world, &[0], "puppet").get("k").unwrap();
    ping(&entity, secs(5)).await.unwrap();
    world.forget(0);
    sleep(secs(5)).await;
    let error = ping(&entity, secs(5)).await.unwrap_err();
    assert!(error.is_unhandled());
    assert_unavailable(error, "its last `Cluster` handle was dropped");
}

#[tokio::test(start_paused = true)]
async fn newcomer_that_crashes_takes_no_singleton() {
    let mut world = formed(3).await;
    let hooks = Hooks::new();
    let declare = |world: &super::world::World, process: usize| {
        let one =
            |n| world[process].cluster().singleton(format!("one {n}"), hooks.starter(process));
        Vec::from_iter((0..10).map(|n| one(n).unwrap()))
    };
    let [_, singletons] = [1, 2].map(|process| declare(&world, process));
    world.run(secs(2)).await;
    for _ in 0..3 {
        let newcomer = world.start(3, CLUSTER).await;
        declare(&world, newcomer);
        for second in 0..15 {
            if second == 10 {
                world.crash(newcomer);
            }
            for singleton in &singletons {
                assert_eq!(ping(singleton, 500 * MS).await, Ok(1));
            }
            world.run(secs(1)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn next_host_waits_for_the_handover_of_each_singleton() {
    let mut world = formed(2).await;
    let hooks = Hooks::new().post_stop(|_| sleep(secs(5)));
    let declare = |world: &super::world::World, process: usize| {
        let one =
            |n| world[process].cluster().singleton(format!("one {n}"), hooks.starter(process));
        Vec::from_iter((0..10).map(|n| one(n).unwrap()))
    };
    let [_, singletons] = [0, 1].map(|process| declare(&world, process));
    world.run(secs(10)).await;
    let (leaver, began) = (world[0].cluster().clone(), Instant::now());
    tokio::spawn(async move { leaver.leave().await });
    world.run(secs(1)).await;
    let asks =
        singletons.iter().map(async |it| (ping(it, secs(10)).await, began.elapsed() >= secs(5)));
    assert_eq!(futures_util::future::join_all(asks).await, vec![(Ok(1), true); 10]);
}
