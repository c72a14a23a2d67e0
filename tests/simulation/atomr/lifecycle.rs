//! Actors beside nodes and other actors that start, restart and end.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_core::prelude::{ActorRef, ActorSystem};
use cluster_quic::atomr::{ActorHandle, Cluster, RemoteActors, ReplyTo};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{CallError, Config, RemoteTell};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::actors::{Node, Watcher, nodes};
use super::mailboxes::slow;
use super::secs;
use super::world::{CLUSTER, World, address};

const MS: Duration = Duration::from_millis(1);

type Question = ReplyTo<u8>;

#[tokio::test(start_paused = true)]
async fn tells_wait_for_an_actor_that_is_exposed_after_the_join() {
    let mut world = World::formed(1, 3, CLUSTER).await;
    let sender = Node::of(&world, 0);
    let handle = sender.handle::<u32>(2, "late");
    world.shut_down(2).await;
    let sending = tokio::spawn(async move {
        for n in 0..1500 {
            handle.tell(n);
            sleep(10 * MS).await;
        }
    });
    let process = world.start_now(2, CLUSTER).await;
    world[process].cluster().joined().await.unwrap();
    sleep(secs(1)).await;
    let (_, mut inbox) = Node::of(&world, process).inbox::<u32>("late");
    sending.await.unwrap();
    sender.transport.flush(&address(2)).await.unwrap();
    assert!(std::iter::from_fn(|| inbox.try_recv().ok()).eq(0..1500));
    assert!(world[process].sink.is_empty());
}

#[tokio::test(start_paused = true)]
async fn wrong_path_fails_at_once_after_the_start() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let time_to_fail = async |name| {
        let (begin, ask) = (Instant::now(), a.handle(1, name).ask(|it: Question| it, secs(60)));
        assert_eq!(ask.await, Err(CallError::NoHandler));
        begin.elapsed()
    };
    b.inbox::<Question>("stopped").0.stop();
    sleep(secs(1)).await;
    assert!(time_to_fail("stopped").await < 100 * MS);
    assert!(time_to_fail("wrong").await > secs(1));
    assert!(time_to_fail("wrong").await < 100 * MS);
}

#[tokio::test(start_paused = true)]
async fn own_sink_gets_its_tells_before_the_join() {
    let mut world = World::new(1, &[5, 6, 7]);
    let _silent_seed = Node::start(&world.simulation, 6).await;
    let (process, sender) =
        (world.start_now(0, CLUSTER).await, Node::start(&world.simulation, 1).await);
    sender.transport.tell(&address(0), RemoteTell::new("/user/raw", "text", "hi")).unwrap();
    sleep(100 * MS).await;
    assert_eq!(world[process].sink.len(), 1);
}

#[derive(Serialize, Deserialize)]
struct Large(#[serde(with = "serde_bytes")] Vec<u8>, Question);

/// The second size fills the actor's window, so that most asks wait in its outbox and not in a lane.
#[tokio::test(start_paused = true)]
async fn asks_that_have_failed_do_not_reach_the_next_process() {
    for bytes in [10, 1 << 20] {
        let (simulation, [a, b]) = nodes(Link::new()).await;
        a.transport.peer(&address(1)).unwrap().connect().await.unwrap();
        b.transport.shutdown(secs(1)).await;
        let (handle, letters) = (a.handle(1, "actor"), Arc::<Mutex<u32>>::default());
        let counted = Arc::clone(&letters);
        let count = move |letter: cluster_quic::observability::DeadLetter<'_>| {
            *counted.lock().unwrap() += u32::from(letter.is_unhandled());
        };
        a.transport.on_dead_letter(count).unwrap();
        let ask = |timeout| handle.ask(|reply| Large(vec![0; bytes], reply), timeout);
        let failing = Vec::from_iter((0..20).map(|_| ask(secs(2))));
        let patient = ask(secs(60));
        for ask in failing {
            assert!(ask.await.unwrap_err().is_unhandled());
        }
        let b = Node::start(&simulation, 1).await;
        let handled = Mutex::new(0);
        b.spawn("actor", move |_, Large(_, reply)| {
            *handled.lock().unwrap() += 1;
            reply.send(*handled.lock().unwrap());
        });
        assert_eq!(patient.await, Ok(1));
        sleep(secs(1)).await;
        assert_eq!(*letters.lock().unwrap(), 20);
    }
}

#[tokio::test(start_paused = true)]
async fn ask_fails_when_the_member_has_left_and_ended() {
    for shuts_down in [false, true] {
        let mut world = World::formed(1, 3, CLUSTER).await;
        let [a, b] = [0, 2].map(|process| Node::of(&world, process));
        let _unanswered = b.inbox::<Question>("actor");
        let ask = || tokio::spawn(a.handle(2, "actor").ask(|it: Question| it, secs(3600)));
        let delivered = ask();
        sleep(secs(1)).await;
        world[2].cluster().leave().await.unwrap();
        let begin = Instant::now();
        match shuts_down {
            true => world.shut_down(2).await,
            false => world.crash(2),
        }
        assert!(matches!(delivered.await.unwrap(), Err(CallError::Unreachable { sent: true, .. })));
        assert!(begin.elapsed() < secs(5), "{:?}", begin.elapsed());
    }
}

/// Returns whether the watcher has heard of the end.
fn watch<M: Send + 'static>(node: &Node, target: ActorHandle<M>) -> impl Fn() -> bool + use<M> {
    let has_fired = Arc::<AtomicBool>::default();
    let flag = Arc::clone(&has_fired);
    let watcher = Watcher::of(&node.actors, target, move || flag.store(true, Relaxed));
    node.system.actor_of(watcher, "watcher").unwrap();
    move || has_fired.load(Relaxed)
}

#[tokio::test(start_paused = true)]
async fn watch_between_members_outlasts_a_broken_link() {
    for (broken_for, crashes) in [(30, false), (200, false), (30, true)] {
        let mut world = World::formed(1, 3, CLUSTER).await;
        let [a, b] = [1, 2].map(|process| Node::of(&world, process));
        let (target, _inbox) = b.inbox::<u8>("target");
        let has_fired = watch(&a, a.handle::<u8>(2, "target"));
        world.run(secs(1)).await;
        world.set_partition(&[1], &[2], true);
        world.run(secs(broken_for)).await;
        assert!(!has_fired());
        match crashes {
            true => world.crash(2),
            false => target.stop(),
        }
        world.set_partition(&[1], &[2], false);
        world.until(secs(40), |_| has_fired()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watcher_hears_of_a_terminated_system_after_the_actor_has_stopped() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    b.expose("target", slow(|_, ()| sleep(secs(5)))).tell(());
    let has_fired = watch(&a, a.handle::<()>(1, "target"));
    sleep(secs(1)).await;
    b.system.terminate().await;
    sleep(secs(3)).await;
    assert!(!has_fired());
    sleep(secs(2)).await;
    assert!(has_fired());
}

#[tokio::test(start_paused = true)]
async fn watcher_hears_at_once_beside_many_exposed_actors() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let actors = Vec::from_iter((0..20_000).map(|n| b.spawn(&n.to_string(), |_, _: u8| {})));
    let has_fired = watch(&a, a.handle::<u8>(1, "7"));
    sleep(secs(1)).await;
    actors[7].stop();
    sleep(10 * MS).await;
    assert!(has_fired());
}

#[tokio::test(start_paused = true)]
async fn living_child_is_reached_while_its_predecessor_stops_and_afterwards() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let (spawned, mut children) = mpsc::unbounded_channel();
    let mut start = async |generation: u8| -> (ActorRef<()>, ActorRef<Option<Question>>) {
        let (actors, spawned) = (b.actors.clone(), spawned.clone());
        let child = slow(move |_, question: Option<Question>| async move {
            match question {
                Some(question) => question.send(generation),
                None => sleep(secs(4)).await,
            }
        });
        let parent = slow(move |ctx, ()| {
            spawned.send(actors.spawn_child(ctx, child.clone(), "child").unwrap()).unwrap();
            async {}
        });
        let parent = b.system.actor_of(parent, "parent").unwrap();
        parent.tell(());
        (parent, children.recv().await.unwrap())
    };
    let (parent, child) = start(1).await;
    child.tell(None);
    sleep(100 * MS).await;
    parent.stop();
    sleep(100 * MS).await;
    start(2).await;
    for is_predecessor_gone in [false, true] {
        sleep(secs(3)).await;
        assert_eq!(child.is_terminated(), is_predecessor_gone);
        assert_eq!(a.handle(1, "parent/child").ask(Some, secs(1)).await, Ok(2_u8));
    }
}

#[tokio::test(start_paused = true)]
async fn path_from_a_member_s_address_works_on_ipv6() {
    let simulation = Simulation::new(1, Link::new());
    let mut clusters = Vec::new();
    for host in ["fd00::1", "fd00::2"] {
        let transport = simulation.start(Config::builder("sys").build().unwrap(), host).unwrap();
        let system = ActorSystem::create("sys", Default::default()).await.unwrap();
        let cluster = Cluster::builder(&system, &transport).join(["[fd00::1]:1"]).unwrap();
        let actors: RemoteActors = cluster.actors().clone();
        let node = Node { transport, system, actors };
        node.spawn("counter", |_, reply: Question| reply.send(7));
        cluster.joined().await.unwrap();
        clusters.push((cluster, node));
    }
    let cluster = &clusters[1].0;
    for member in cluster.snapshot().state.members {
        let path = format!("{}/user/counter", member.address);
        let handle = cluster.actors().handle_at(&path).unwrap();
        assert_eq!(handle.path().to_string(), path);
        assert_eq!(handle.ask(|it: Question| it, secs(1)).await, Ok(7));
    }
}
