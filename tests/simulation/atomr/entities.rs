//! The life of an entity on one owner, its references, and a cluster's groups.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use atomr_core::supervision::{Directive, OneForOneStrategy, SupervisorStrategy};
use cluster_quic::atomr::{Entity, EntityError, EntityKind, EntityRef, Instance, ReplyTo};
use cluster_quic::simulation::Link;
use cluster_quic::{CallError, Method};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use tokio::time::{Instant, sleep, timeout};

use super::accounts::{self, Account, Job, ledger};
use super::moves::formed;
use super::secs;
use super::world::{World, address};

const MS: Duration = Duration::from_millis(1);

async fn two() -> World {
    formed(1, 2, Link::new()).await
}

/// Only the second process hosts it.
fn on_second(name: &str) -> EntityKind {
    EntityKind::new(name).role("1")
}

#[tokio::test(start_paused = true)]
async fn an_idle_entity_stops_and_a_message_during_its_hook_starts_it_again() {
    let world = two().await;
    let [to, _] = [0, 1].map(|process| {
        accounts::declare(&world, process, on_second("a").idle_timeout(secs(3))).get("k").unwrap()
    });
    assert_eq!(Job::new(0, Duration::ZERO).ask(&to).await, Some(1));
    // The hook takes 20 ms.
    sleep(secs(3) + 5 * MS).await;
    assert!(ledger(|ledger| matches!(&ledger.lives[..], [life] if !life.has_run_hook)));
    to.tell(Job { stops: true, ..Job::new(0, Duration::ZERO) });
    assert_eq!(Job::new(0, Duration::ZERO).ask(&to).await, Some(1));
    sleep(secs(4)).await;
    accounts::check(&world);
    ledger(|ledger| {
        assert!(ledger.lives.len() == 3 && ledger.lives.iter().all(|life| life.has_run_hook))
    });
}

#[tokio::test(start_paused = true)]
async fn a_singleton_starts_without_a_message_and_follows_its_role() {
    let mut world = formed(1, 3, Link::new()).await;
    let declare = |process| {
        world[process].cluster().singleton("one", move |it| Account::start(it, process)).unwrap()
    };
    let singleton = [0, 1, 2].map(declare);
    world.run(secs(200)).await;
    let live = || {
        ledger(|ledger| {
            Vec::from_iter(
                ledger.lives.iter().filter(|it| it.instance.is_some()).map(|it| it.process),
            )
        })
    };
    let [first] = live()[..] else { panic!("{:?}", live()) };
    world[first].cluster().leave().await.unwrap();
    let [second] = live()[..] else { panic!("{:?}", live()) };
    assert_ne!(first, second);
    assert_eq!(Job::new(first, Duration::ZERO).ask(&singleton[first]).await, Some(second));
}

#[derive(Debug, Serialize, Deserialize)]
enum Probe {
    Count(ReplyTo<u32>),
    Panic,
    Pass(EntityRef<Probe>, ReplyTo<u32>),
    Slow(ByteBuf),
    Unreadable(#[serde(deserialize_with = "panics")] ()),
    /// Sends 12 MB to itself after a second, and then replies.
    Flood(ReplyTo<()>),
}

fn panics<'de, D: serde::Deserializer<'de>>(_: D) -> Result<(), D::Error> {
    panic!("as the test has asked")
}

struct Counter {
    count: u32,
    resumes: bool,
}

impl Entity for Counter {
    type Msg = Probe;

    async fn handle(&mut self, instance: &Instance<Self>, message: Probe) {
        self.count += 1;
        match message {
            Probe::Count(reply) => reply.send(self.count),
            Probe::Panic => panic!("as the test has asked"),
            Probe::Pass(to, reply) => to.tell(Probe::Count(reply)),
            Probe::Slow(_) | Probe::Unreadable(()) => sleep(10 * MS).await,
            Probe::Flood(done) => {
                let (own, message) = (instance.self_ref(), || Probe::Slow(vec![0; 100_000].into()));
                own.tell(message());
                sleep(secs(1)).await;
                for _ in 0..120 {
                    own.tell_when_ready(message()).await.unwrap();
                }
                done.send(());
            }
        }
    }

    fn supervisor_strategy(&self) -> SupervisorStrategy {
        match self.resumes {
            true => OneForOneStrategy::new().with_decider(|_| Directive::Resume).into(),
            false => SupervisorStrategy::default(),
        }
    }
}

fn counters(world: &World) -> cluster_quic::atomr::Entities<Probe> {
    let start =
        async |it: Instance<Counter>| Ok(Counter { count: 0, resumes: it.key() == "resumes" });
    let [first, _] = [0, 1]
        .map(|process| world[process].cluster().entities(on_second("counter"), start).unwrap());
    first
}

#[tokio::test(start_paused = true)]
async fn a_panic_restarts_the_entity_unless_its_strategy_resumes() {
    let world = two().await;
    let counters = counters(&world);
    for (key, count) in [("restarts", 1), ("resumes", 2)] {
        let counter = counters.get(key).unwrap();
        counter.tell(Probe::Panic);
        assert_eq!(counter.ask(Probe::Count, secs(5)).await, Ok(count));
    }
}

#[tokio::test(start_paused = true)]
async fn a_reference_travels_in_a_message() {
    let world = two().await;
    let counters = counters(&world);
    let [a, b] = ["a", "b/é"].map(|key| counters.get(key).unwrap());
    assert_eq!(b.ask(Probe::Count, secs(5)).await, Ok(1));
    assert_eq!(a.ask(|reply| Probe::Pass(b.clone(), reply), secs(5)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_start_that_fails_is_repeated_slowly_and_then_reported() {
    let (world, attempts) = (two().await, Arc::new(AtomicU32::new(0)));
    let counted = Arc::clone(&attempts);
    let start = move |it: Instance<Counter>| {
        let attempt = counted.fetch_add(1, Relaxed);
        async move {
            match it.key() {
                "late" if attempt < 2 => Err("not yet".into()),
                "broken" => Err("the store is down".into()),
                "panics" => panic!("as the test has asked"),
                key => {
                    (key == "quits").then(|| it.stop());
                    Ok(Counter { count: 0, resumes: false })
                }
            }
        }
    };
    let counters = world[0].cluster().entities("counter", start).unwrap();
    assert_eq!(counters.get("late").unwrap().ask(Probe::Count, secs(10)).await, Ok(1));
    for (key, cause) in
        [("broken", "the store is down"), ("panics", "has panicked"), ("quits", "stopped itself")]
    {
        attempts.store(0, Relaxed);
        let error = counters.get(key).unwrap().ask(Probe::Count, secs(10)).await.unwrap_err();
        assert!(error.is_unhandled() && error.to_string().contains(cause), "{error}");
        sleep(secs(60)).await;
        assert_eq!(attempts.load(Relaxed), 6);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_of_another_type_is_refused_with_the_cause() {
    let world = two().await;
    accounts::declare(&world, 1, "counter");
    let start = async |_| Ok(Counter { count: 0, resumes: false });
    let counters = world[0].cluster().entities(on_second("counter"), start).unwrap();
    let error = counters.get("a").unwrap().ask(Probe::Count, secs(5)).await.unwrap_err();
    assert!(matches!(&error, CallError::QuestionRefused(text) if text.contains("Job")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn messages_without_a_host_wait_for_one_and_an_ask_that_has_failed_does_not() {
    let mut world = two().await;
    let to = accounts::declare(&world, 0, on_second("a")).get("k").unwrap();
    to.tell(Job::new(0, Duration::ZERO));
    world.run(secs(45)).await;
    to.tell(Job::new(0, Duration::ZERO));
    assert_eq!(Job::new(0, Duration::ZERO).ask(&to).await, None);
    accounts::declare(&world, 1, "a");
    world.run(secs(1)).await;
    accounts::check(&world);
    let fates = ledger(|ledger| {
        Vec::from_iter(ledger.messages.iter().map(|it| (it.handled.is_some(), it.is_unhandled)))
    });
    assert_eq!(fates, [(false, true), (true, false), (false, true)]);
}

#[tokio::test(start_paused = true)]
async fn tell_when_ready_waits_for_a_slow_entity_and_for_a_missing_owner() {
    let world = two().await;
    let slow = counters(&world).get("slow").unwrap();
    let nowhere = world[0]
        .cluster()
        .entities(on_second("x"), async |_| Ok(Counter { count: 0, resumes: false }));
    let message = || Probe::Slow(vec![0; 100_000].into());
    let began = Instant::now();
    for _ in 0..500 {
        slow.tell_when_ready(message()).await.unwrap();
        assert!(world[1].node.used_memory() < 40 << 20);
    }
    assert!(began.elapsed() > secs(3));
    assert_eq!(slow.ask(Probe::Count, secs(5)).await, Ok(501));

    let (nowhere, before) = (nowhere.unwrap().get("k").unwrap(), world[0].node.used_memory());
    let flood = async { while nowhere.tell_when_ready(message()).await.is_ok() {} };
    timeout(secs(20), flood).await.unwrap_err();
    assert!((4 << 20..16 << 20).contains(&(world[0].node.used_memory() - before)));
}

#[tokio::test(start_paused = true)]
async fn bad_names_and_keys_are_typed_errors() {
    let world = formed(1, 1, Link::new()).await;
    let declare = |name: &str| world[0].cluster().entities(name, |it| Account::start(it, 0));
    assert!(matches!(declare(&"n".repeat(129)), Err(EntityError::NameTooLong { len: 129, .. })));
    assert!(
        ["", "a/b"].iter().all(|name| matches!(declare(name), Err(EntityError::InvalidName(_))))
    );
    let accounts = declare(&"n".repeat(128)).unwrap();
    assert!(matches!(declare(&"n".repeat(128)), Err(EntityError::AlreadyDeclared(_))));
    assert!(matches!(
        accounts.get("k".repeat(1025)),
        Err(EntityError::KeyTooLong { max: 1024, .. })
    ));
    assert_eq!(
        Job::new(0, Duration::ZERO).ask(&accounts.get("k".repeat(1024)).unwrap()).await,
        Some(0)
    );
}

#[tokio::test(start_paused = true)]
async fn a_group_has_the_members_that_are_up() {
    const PING: Method<(), ()> = Method::new("ping");
    let mut world = formed(1, 3, Link::new()).await;
    world.processes.iter().for_each(|it| PING.serve(&it.node, async |_, ()| Ok(())).unwrap());
    let (all, with_role) = (world[0].cluster().group(), world[0].cluster().group_with_role("2"));
    assert_eq!(all.all(PING, &()).await.unwrap().len(), 3);
    assert_eq!(with_role.members(), [address(2)]);
    world[2].cluster().leave().await.unwrap();
    world.run(secs(1)).await;
    assert_eq!((all.members(), with_role.members()), (vec![address(0), address(1)], vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_last_host_does_not_wait_for_messages_that_nobody_can_take() {
    struct Farewell;
    impl Entity for Farewell {
        type Msg = ();
        async fn handle(&mut self, _: &Instance<Self>, (): ()) {}
        async fn post_stop(&mut self, instance: &Instance<Self>) {
            instance.self_ref().tell(());
        }
    }
    let world = formed(1, 1, Link::new()).await;
    world[0].cluster().singleton("one", async |_| Ok(Farewell)).unwrap();
    sleep(secs(1)).await;
    let report = world[0].node.shutdown(secs(30)).await;
    assert!(report.took < secs(1) && report.interrupted_messages == 1, "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn a_decoder_that_panics_refuses_only_its_message() {
    let world = two().await;
    let counter = counters(&world).get("a").unwrap();
    counter.tell(Probe::Unreadable(()));
    assert_eq!(counter.ask(Probe::Count, secs(5)).await, Ok(1));
    assert!(world[0].node.flush(&address(1)).await.is_ok());
    assert!(world[0].node.flush(&address(0)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn an_entity_that_floods_itself_during_a_change_stalls_only_once() {
    let world = two().await;
    let counter = counters(&world).get("a").unwrap();
    assert_eq!(counter.ask(Probe::Count, secs(5)).await, Ok(1));
    let flood = counter.ask(Probe::Flood, secs(8));
    sleep(100 * MS).await;
    accounts::declare(&world, 0, "other");
    assert_eq!(flood.await, Ok(()));
}
