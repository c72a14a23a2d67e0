//! What the sender of a message to an actor learns is exact, whatever that actor does with `ctx.sender()`.

use std::future::ready;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_core::actor::{MessageInterceptor, Metadata, Sender, SpanGuard};
use atomr_core::prelude::{Actor, Context, Props, async_trait};
use atomr_core::supervision::{Directive, OneForOneStrategy};
use cluster_quic::atomr::{Entity, EntityKind, Instance};
use cluster_quic::errors::FlushError;
use cluster_quic::simulation::Link;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::actors::{Node, nodes};
use super::mailboxes::slow;
use super::world::{CLUSTER, World, address};
use super::{repeat, secs};

const MS: Duration = Duration::from_millis(1);

type Kept = Arc<Mutex<Vec<Sender>>>;

/// A panic without a line of output.
pub(super) fn fail() -> ! {
    resume_unwind(Box::new("on purpose"))
}

#[tokio::test(start_paused = true)]
async fn handled_message_whose_sender_is_kept_is_not_reported_when_the_actor_stops() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let lost = nodes[0].lost_numbers();
    let (client, _replies) = nodes[0].inbox::<u8>("client");
    for (host, node) in nodes.iter().enumerate() {
        let kept = Kept::default();
        let keeper = node.spawn("keeper", move |ctx, n: u64| {
            if n > 0 {
                kept.lock().unwrap().push(ctx.sender().clone());
            }
        });
        (0..4).for_each(|n| nodes[0].handle::<u64>(host, "keeper").tell_from(n, (&client).into()));
        sleep(secs(60)).await;
        keeper.stop();
        sleep(secs(1)).await;
        assert_eq!(*lost.lock().unwrap(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn actor_that_keeps_every_sender_gets_all_messages_and_holds_up_no_flush() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let kept = Kept::default();
    let own = Arc::clone(&kept);
    b.spawn("keeper", move |ctx, _: u64| own.lock().unwrap().push(ctx.sender().clone()));
    for (count, total) in [(1, 1), (20_000, 20_001)] {
        (0..count).for_each(|n| a.handle::<u64>(1, "keeper").tell(n));
        assert_eq!(a.flush(1).await, Ok(()));
        assert_eq!(kept.lock().unwrap().len(), total);
    }
}

#[tokio::test(start_paused = true)]
async fn task_that_has_had_senders_from_an_actor_waits_in_a_flush() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let handled = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&handled);
    a.expose(
        "slow",
        slow(move |_, _: u64| {
            let count = Arc::clone(&count);
            async move {
                sleep(secs(1)).await;
                count.fetch_add(1, Relaxed);
            }
        }),
    );
    let (jobs, mut passed_on) = mpsc::unbounded_channel();
    b.spawn("front", move |ctx, n: u64| jobs.send((n, ctx.sender().clone())).unwrap());
    (0..5).for_each(|n| a.handle::<u64>(1, "front").tell(n));
    let task = tokio::spawn(async move {
        for done in 1..=5 {
            let (n, sender) = passed_on.recv().await.unwrap();
            drop(sender);
            b.handle::<u64>(0, "slow").tell(n);
            b.flush(0).await.unwrap();
            assert_eq!(handled.load(Relaxed), done);
        }
    });
    task.await.unwrap();
}

struct Fragile;

impl Entity for Fragile {
    type Msg = u64;

    async fn handle(&mut self, _: &Instance<Self>, n: u64) {
        if n == 1 {
            fail();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_an_entity_is_reported_as_possibly_handled() {
    let world = World::formed(1, 2, CLUSTER).await;
    let sender = Node::of(&world, 0);
    let lost = sender.lost_numbers();
    let [entities, _] = [0, 1].map(|process| {
        let kind = EntityKind::new("fragile").role("1");
        world[process].cluster().entities(kind, async |_| Ok(Fragile)).unwrap()
    });
    (0..3).for_each(|n| entities.get("key").unwrap().tell(n));
    sleep(secs(5)).await;
    assert!(matches!(sender.flush(1).await, Err(FlushError::Lost { frames: 1, .. })));
    assert_eq!(*lost.lock().unwrap(), [(1, false)]);
}

/// The bits of a message for a [`Scripted`] actor. The rest of it is its number.
const KEEPS: u64 = 1;
const PANICS: u64 = 2;
const WAITS: u64 = 4;
const HOOK_KEEPS: u64 = 8;
const HOOK_FORWARDS: u64 = 16;
const SCRIPTS: u64 = 32;

struct Scripted {
    kept: Kept,
    last_script: u64,
}

#[async_trait]
impl Actor for Scripted {
    type Msg = u64;

    async fn handle(&mut self, ctx: &mut Context<Self>, script: u64) {
        self.last_script = script;
        if script & KEEPS != 0 {
            self.kept.lock().unwrap().push(ctx.sender().clone());
        }
        if script & WAITS != 0 {
            sleep(MS).await;
        }
        if script & PANICS != 0 {
            fail();
        }
    }

    async fn pre_restart(&mut self, ctx: &mut Context<Self>, _: &str) {
        if self.last_script & HOOK_FORWARDS != 0 {
            ctx.self_ref().tell_from(0, ctx.sender().clone());
        }
        if self.last_script & HOOK_KEEPS != 0 {
            self.kept.lock().unwrap().push(ctx.sender().clone());
        }
    }
}

/// Local tells take the same steps in between. The actor has no strategy, so it restarts any number of times.
#[test]
fn exactly_the_messages_that_have_panicked_are_reported() {
    repeat("atomr::fates::exactly", 20, async |seed| {
        let mut random = kit::Random::new(seed);
        let (_simulation, nodes) = nodes::<2>(Link::new()).await;
        let lost = nodes[0].lost_numbers();
        let host = random.below(2);
        let kept = Kept::default();
        let own = Arc::clone(&kept);
        let props = Props::create(move || Scripted { kept: Arc::clone(&own), last_script: 0 });
        let actor = nodes[host].expose("scripted", props);
        let mut panicked = Vec::new();
        for number in 0..300 {
            let script = number * SCRIPTS + random.next() % SCRIPTS;
            if random.chance(0.3) {
                actor.tell(script);
            } else {
                nodes[0].handle::<u64>(host, "scripted").tell(script);
                panicked.extend((script & PANICS != 0).then_some((script, false)));
            }
            if random.chance(0.1) {
                sleep(random.millis(0, 10)).await;
            }
        }
        sleep(secs(5)).await;
        let flushed = nodes[0].flush(host).await;
        assert!(
            matches!(flushed, Err(FlushError::Lost { frames, .. }) if frames == panicked.len() as u64)
        );
        lost.lock().unwrap().sort_unstable();
        assert_eq!(*lost.lock().unwrap(), panicked);
    });
}

#[tokio::test(start_paused = true)]
async fn messages_behind_a_local_tell_that_stops_the_actor_are_unhandled() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let lost = a.lost_numbers();
    let stopping = b.expose(
        "stopping",
        slow(|ctx, _: u64| {
            ctx.stop_self();
            sleep(secs(1))
        }),
    );
    stopping.tell(9);
    (0..2).for_each(|n| a.handle::<u64>(1, "stopping").tell(n));
    sleep(secs(2)).await;
    assert_eq!(*lost.lock().unwrap(), [(0, true), (1, true)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn handler_that_the_end_of_its_runtime_cancels_is_possibly_handled() {
    let (_simulation, [a]) = nodes(Link::new()).await;
    let lost = a.lost_numbers();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let (begun, mut has_begun) = mpsc::unbounded_channel();
    let stuck = slow(move |_, _: u64| {
        begun.send(()).unwrap();
        std::future::pending()
    });
    let entered = runtime.enter();
    a.expose("stuck", stuck);
    drop(entered);
    (0..2).for_each(|n| a.handle::<u64>(0, "stuck").tell(n));
    has_begun.recv().await;
    runtime.shutdown_background();
    kit::until("the dead letters", || lost.lock().unwrap().len() == 2).await;
    assert_eq!(*lost.lock().unwrap(), [(0, false), (1, true)]);
}

struct Counting(Arc<AtomicU64>);

impl MessageInterceptor for Counting {
    fn before_handle(&self, _: &Metadata) -> SpanGuard {
        self.0.fetch_add(1, Relaxed);
        SpanGuard::none()
    }
}

#[tokio::test(start_paused = true)]
async fn actor_keeps_its_own_interceptor_and_strategy() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let lost = a.lost_numbers();
    let intercepted = Arc::new(AtomicU64::new(0));
    let strategy =
        OneForOneStrategy::new().with_max_retries(2).with_decider(|_| Directive::Restart);
    let props = slow(|_, n: u64| if n < 9 { fail() } else { ready(()) })
        .with_interceptor(Arc::new(Counting(Arc::clone(&intercepted))))
        .with_supervisor_strategy(strategy.into());
    let actor = b.expose("fails", props);
    (0..4).for_each(|n| a.handle::<u64>(1, "fails").tell(n));
    assert!(a.transport.flush(&address(1)).await.is_err());
    sleep(secs(1)).await;
    assert!(actor.is_terminated());
    assert_eq!(intercepted.load(Relaxed), 3);
    lost.lock().unwrap().sort_unstable();
    assert_eq!(*lost.lock().unwrap(), [(0, false), (1, false), (2, false), (3, true)]);
}

/// It panics on each message, and its successor keeps that message's sender.
struct Mourner(Kept);

#[async_trait]
impl Actor for Mourner {
    type Msg = u64;

    async fn handle(&mut self, _: &mut Context<Self>, _: u64) {
        fail();
    }

    async fn post_restart(&mut self, ctx: &mut Context<Self>, _: &str) {
        self.0.lock().unwrap().push(ctx.sender().clone());
    }
}

#[tokio::test(start_paused = true)]
async fn panic_is_reported_although_the_last_hook_keeps_the_sender() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let lost = a.lost_numbers();
    let kept = Kept::default();
    b.expose("mourner", Props::create(move || Mourner(Arc::clone(&kept))));
    (0..3).for_each(|n| a.handle::<u64>(1, "mourner").tell(n));
    assert!(matches!(a.flush(1).await, Err(FlushError::Lost { frames: 3, .. })));
    sleep(secs(1)).await;
    assert_eq!(*lost.lock().unwrap(), [(0, false), (1, false), (2, false)]);
}

#[tokio::test(start_paused = true)]
async fn slow_message_behind_a_local_tell_that_panics_is_handled() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let actor = b.expose(
        "slow",
        slow(|_, n: u64| async move {
            sleep(secs(5)).await;
            if n == 0 {
                fail();
            }
        }),
    );
    actor.tell(0);
    a.handle::<u64>(1, "slow").tell(1);
    assert_eq!(a.flush(1).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handler_may_keep_its_sender_and_block_in_place() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let kept = Kept::default();
    b.spawn("blocker", move |ctx, _: u64| {
        kept.lock().unwrap().push(ctx.sender().clone());
        tokio::task::block_in_place(|| std::thread::sleep(50 * MS));
    });
    a.handle::<u64>(1, "blocker").tell(0);
    assert_eq!(tokio::time::timeout(secs(30), a.flush(1)).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn sender_that_is_not_exposed_is_known_on_any_node() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let plain = nodes[0].system.actor_of(slow(|_, _: u64| ready(())), "plain").unwrap();
    for (host, node) in nodes.iter().enumerate() {
        let (senders, mut seen) = mpsc::unbounded_channel();
        let actors = node.actors.clone();
        node.spawn("target", move |ctx, _: u64| {
            senders.send(actors.sender::<u64>(ctx.sender())).unwrap()
        });
        nodes[0].handle::<u64>(host, "target").tell_from(0, (&plain).into());
        assert_eq!(seen.recv().await.unwrap().unwrap().path().name(), "plain");
    }
}

struct Sluggish;

impl Entity for Sluggish {
    type Msg = u64;

    async fn handle(&mut self, _: &Instance<Self>, _: u64) {
        sleep(secs(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_sender_gets_no_dead_letter_of_its_predecessor() {
    let mut world = World::formed(1, 3, CLUSTER).await;
    let declare = |world: &World, process: usize, role: &str| {
        let kind = EntityKind::new("slow").role(role);
        world[process].cluster().entities(kind, async |_| Ok(Sluggish)).unwrap()
    };
    declare(&world, 1, "1");
    let entity = declare(&world, 2, "none").get("key").unwrap();
    world.run(secs(5)).await;
    (0..5).for_each(|n| entity.tell(n));
    world.run(secs(1)).await;
    world.crash(2);
    let successor = world.start(2, CLUSTER).await;
    let lost = Node::of(&world, successor).lost_numbers();
    world.run(secs(8)).await;
    declare(&world, 0, "0");
    world.run(secs(3)).await;
    world[1].cluster().leave().await.unwrap();
    sleep(secs(60)).await;
    assert_eq!(*lost.lock().unwrap(), []);
}
