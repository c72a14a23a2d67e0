//! A backlog in an actor's mailbox: each message is handled or reported, and backpressure neither deadlocks nor spreads.

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use atomr_core::actor::Sender;
use atomr_core::prelude::{Actor, ActorRef, Context, Props, async_trait};
use atomr_core::supervision::{Directive, OneForOneStrategy};
use cluster_quic::atomr::{ActorHandle, ReplyTo};
use cluster_quic::errors::FlushError;
use cluster_quic::observability::LostReason;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Config, Topic};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::actors::{Node, nodes};
use super::world::{CLUSTER, World, address};
use super::{repeat, secs};

const MS: Duration = Duration::from_millis(1);
const MIB: u64 = 1 << 20;

type Handler<M> = dyn Fn(&mut Context<Slow<M>>, M) -> BoxFuture<'static, ()> + Send + Sync;

/// An actor that calls a closure, and awaits its result.
pub(super) struct Slow<M: Send + 'static>(Arc<Handler<M>>);

#[async_trait]
impl<M: Send + 'static> Actor for Slow<M> {
    type Msg = M;

    async fn handle(&mut self, ctx: &mut Context<Self>, message: M) {
        (self.0)(ctx, message).await;
    }
}

pub(super) fn slow<M: Send + 'static, F: Future<Output = ()> + Send + 'static>(
    handler: impl Fn(&mut Context<Slow<M>>, M) -> F + Send + Sync + 'static,
) -> Props<Slow<M>> {
    let handler: Arc<Handler<M>> = Arc::new(move |ctx, message| handler(ctx, message).boxed());
    Props::create(move || Slow(Arc::clone(&handler)))
}

/// Counts what an actor has finished.
#[derive(Clone, Default)]
struct Count(Arc<AtomicU64>);

impl Count {
    fn add(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Blob(#[serde(with = "serde_bytes")] Vec<u8>);

fn blob() -> Blob {
    Blob(vec![0; 100 * 1024])
}

impl Node {
    pub(super) fn expose<A: Actor<Msg: DeserializeOwned>>(
        &self,
        name: &str,
        props: Props<A>,
    ) -> ActorRef<A::Msg> {
        self.actors.spawn(props, name).unwrap()
    }

    /// Starts an actor that takes `time` for each message.
    fn worker<M: DeserializeOwned + Send + 'static>(&self, name: &str, time: Duration) -> Count {
        let count = Count::default();
        let counted = count.clone();
        let work = move |_: &mut _, _: M| {
            let count = counted.clone();
            sleep(time).map(move |()| count.add())
        };
        self.expose(name, slow(work));
        count
    }

    /// Starts an actor that needs a permit for each message.
    fn gated<M: DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
    ) -> (ActorRef<M>, Arc<Semaphore>) {
        let gate = Arc::new(Semaphore::new(0));
        let own = Arc::clone(&gate);
        let pass =
            move |_: &mut _, _: M| Arc::clone(&own).acquire_owned().map(|it| it.unwrap().forget());
        (self.expose(name, slow(pass)), gate)
    }

    /// Collects each lost number, and whether it is reported as unhandled.
    pub(super) fn lost_numbers(&self) -> Arc<Mutex<Vec<(u64, bool)>>> {
        let (lost, actors) = (Arc::<Mutex<Vec<_>>>::default(), self.actors.clone());
        let collected = Arc::clone(&lost);
        let hook = self.transport.on_dead_letter(move |letter| {
            let number = actors.decode_dead_letter(&letter).unwrap().unwrap();
            collected.lock().unwrap().push((number, letter.is_unhandled()));
        });
        hook.unwrap();
        lost
    }

    pub(super) async fn flush(&self, host: usize) -> Result<(), FlushError> {
        timeout(secs(600), self.transport.flush(&address(host))).await.expect("a flush")
    }

    fn assert_settled(&self, host: usize) {
        let stats = self.transport.peer_stats(&address(host)).unwrap();
        assert!(stats.is_balanced() && stats.tells().pending_frames() == 0, "{stats:#?}");
    }
}

/// With the least `total_memory`, on a link of 2 Gbit/s.
async fn small_nodes() -> (Simulation, [Node; 2]) {
    let simulation = Simulation::new(1, Link::new().rate(250_000_000));
    let config = || Config::builder("sys").total_memory(256 * MIB);
    let nodes =
        [Node::with(&simulation, 0, config()).await, Node::with(&simulation, 1, config()).await];
    (simulation, nodes)
}

#[tokio::test(start_paused = true)]
async fn flush_waits_for_the_actor() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let handled = b.worker::<u64>("slow", MS);
    // More than a window.
    (0..30_000).for_each(|n| a.handle::<u64>(1, "slow").tell(n));
    let stats = a.transport.peer_stats(&address(1)).unwrap().tells();
    assert_eq!((stats.accepted_frames, stats.pending_frames()), (30_000, 30_000));
    a.flush(1).await.unwrap();
    assert_eq!(handled.get(), 30_000);
    a.assert_settled(1);
}

#[tokio::test(start_paused = true)]
async fn actor_that_works_off_a_long_backlog_keeps_its_connection() {
    const SLOW: cluster_quic::Method<(), ()> = cluster_quic::Method::new("slow");
    let (_simulation, [a, b]) = small_nodes().await;
    let handled = b.worker::<u64>("worker", secs(1));
    SLOW.serve(&b.transport, |_, ()| sleep(secs(45)).map(Ok)).unwrap();
    let worker = a.actors.handle_at(&format!("{}/user/worker", address(1))).unwrap();
    (0..40_u64).for_each(|n| worker.tell(n));
    assert_eq!(SLOW.call(&a.transport, &address(1), &()).within(secs(60)).await, Ok(()));
    assert_eq!(handled.get(), 40);
    a.assert_settled(1);
}

#[tokio::test(start_paused = true)]
async fn shutdown_gives_actors_its_time_and_the_rest_is_reported() {
    for (count, is_clean) in [(1500, true), (20_000, false)] {
        let world = World::formed(1, 2, CLUSTER).await;
        let [a, b] = [0, 1].map(|process| Node::of(&world, process));
        let (handled, lost) = (b.worker::<u64>("slow", 3 * MS), a.lost_numbers());
        (0..count).for_each(|n| a.handle::<u64>(1, "slow").tell(n));
        sleep(100 * MS).await;
        world[1].cluster().leave().await.unwrap();
        assert_eq!(b.transport.shutdown(secs(5)).await.is_clean(), is_clean);
        // The process ends here.
        let handled = handled.get();
        assert_eq!(a.flush(1).await.is_ok(), is_clean);
        let lost = lost.lock().unwrap();
        let first_lost = count - lost.len() as u64;
        assert!(first_lost <= handled && handled >= 1500, "{first_lost} {handled}");
        assert_eq!(Vec::from_iter(lost.iter().map(|(n, _)| *n)), Vec::from_iter(first_lost..count));
        assert!(lost.iter().all(|(n, is_unhandled)| *n >= handled || !is_unhandled));
        a.assert_settled(1);
    }
}

#[tokio::test(start_paused = true)]
async fn actor_replies_during_the_shutdown_of_a_member_that_has_left() {
    let world = World::formed(1, 2, CLUSTER).await;
    let [a, b] = [0, 1].map(|process| Node::of(&world, process));
    b.expose("slow", slow(|_, reply: ReplyTo<u8>| sleep(secs(8)).map(|()| reply.send(7))));
    let ask = tokio::spawn(a.handle(1, "slow").ask(|reply: ReplyTo<u8>| reply, secs(60)));
    world[1].cluster().leave().await.unwrap();
    assert!(b.transport.shutdown(secs(20)).await.is_clean());
    assert_eq!(ask.await.unwrap(), Ok(7));
}

#[tokio::test(start_paused = true)]
async fn messages_in_the_mailbox_of_an_actor_that_stops_are_reported_on_any_node() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let lost = nodes[0].lost_numbers();
    let stop_on_panic = || OneForOneStrategy::new().with_decider(|_| Directive::Stop).into();
    for (host, node) in nodes.iter().enumerate() {
        for (name, last, panics) in [("stops", 99, false), ("fails", 99, true), ("last", 10, true)]
        {
            let work = move |ctx: &mut Context<_>, n: u64| {
                assert!(n != 10 || !panics, "on purpose");
                if n == 10 {
                    ctx.stop_self();
                }
                sleep(100 * MS)
            };
            node.expose(name, slow(work).with_supervisor_strategy(stop_on_panic()));
            (0..=last).for_each(|n| nodes[0].handle::<u64>(host, name).tell(n));
            sleep(secs(2)).await;
            let mut lost = std::mem::take(&mut *lost.lock().unwrap());
            lost.sort_unstable();
            let failed = panics.then_some((10, false));
            let expected = Vec::from_iter(failed.into_iter().chain((11..=last).map(|n| (n, true))));
            assert_eq!(lost, expected, "{name} on {host}");
            let flushed = nodes[0].flush(host).await;
            assert!(
                matches!(flushed, Err(FlushError::Lost { frames, .. }) if frames == lost.len() as u64)
            );
        }
    }
    nodes[0].assert_settled(1);
}

/// Connections break, also while the receiver reports what its actors have handled and lost.
#[test]
fn each_message_is_handled_or_reported_over_broken_connections() {
    repeat("atomr::mailboxes::each_message", 12, async |seed| {
        let mut random = kit::Random::new(seed);
        let simulation = Simulation::new(seed, Link::new().delay(5 * MS).loss(0.02));
        let config = || Config::builder("sys").lane_budget(128 * 1024);
        let a = Node::with(&simulation, 0, config()).await;
        let b = Node::with(&simulation, 1, config()).await;
        let (handled, lost) = (Arc::<Mutex<Vec<u64>>>::default(), a.lost_numbers());
        let mut start = |n: usize| {
            let (handled, time) = (Arc::clone(&handled), random.millis(0, 8));
            let work = move |_: &mut _, number| {
                handled.lock().unwrap().push(number);
                sleep(time)
            };
            b.expose(&n.to_string(), slow(work))
        };
        let actors = Vec::from_iter((0..20).map(&mut start));
        let count = 10_000;
        for number in 0..count {
            a.handle::<u64>(1, &(number % 20).to_string()).tell(number);
        }
        for _ in 0..30 {
            sleep(random.millis(1, 200)).await;
            if random.chance(0.4) {
                actors[random.below(20)].stop();
                sleep(random.millis(0, 12)).await;
            }
            let (node, other) = if random.chance(0.5) { (&a, 1) } else { (&b, 0) };
            node.transport.peer(&address(other)).unwrap().disconnect();
        }
        let _ = a.flush(1).await;
        sleep(secs(1)).await;
        a.assert_settled(1);
        let (handled, lost) = (handled.lock().unwrap(), lost.lock().unwrap());
        for actor in 0..20 {
            assert!(handled.iter().filter(|number| *number % 20 == actor).is_sorted());
        }
        let mut all = Vec::from_iter(handled.iter().copied().chain(lost.iter().map(|it| it.0)));
        all.sort_unstable();
        assert!(all.into_iter().eq(0..count), "{} handled, {} lost", handled.len(), lost.len());
    });
}

#[tokio::test(start_paused = true)]
async fn backlog_is_reported_when_its_node_is_lost() {
    for reason in [LostReason::Expired, LostReason::Quarantined, LostReason::ShutDown] {
        let (simulation, [a, b]) = nodes(Link::new()).await;
        let (_gate, lost) = (b.gated::<u64>("stuck"), a.lost_numbers());
        (0..20_000).for_each(|n| a.handle::<u64>(1, "stuck").tell(n));
        sleep(secs(1)).await;
        let peer = a.transport.peer(&address(1)).unwrap();
        match reason {
            LostReason::Expired => simulation.crash(&address(1)),
            LostReason::Quarantined => peer.quarantine(b.transport.incarnation()),
            _ => assert!(!a.transport.shutdown(secs(1)).await.is_clean()),
        }
        sleep(secs(75)).await;
        assert_eq!(peer.stats().tells().lost(reason).frames, 20_000);
        let lost = lost.lock().unwrap();
        assert!(lost.iter().map(|it| it.0).eq(0..20_000));
        // The last ones were held back.
        assert_eq!((lost[0].1, lost[19_999].1), (false, true));
    }
}

#[tokio::test(start_paused = true)]
async fn sender_waits_for_a_slow_actor_on_any_node() {
    let (_simulation, nodes) = small_nodes().await;
    for (host, node) in nodes.iter().enumerate() {
        let (handled, handle) =
            (node.worker::<Blob>("slow", 10 * MS), nodes[0].handle(host, "slow"));
        for sent in 0..500 {
            handle.tell_when_ready(blob()).await.unwrap();
            assert!(sent - handled.get() < 100);
        }
        assert!(host == 0 || node.transport.used_memory() > 5 * MIB);
    }
}

#[tokio::test(start_paused = true)]
async fn full_mailboxes_hold_up_no_other_actor_reply_or_topic() {
    const PING: Topic<()> = Topic::new("ping");
    let (_simulation, [a, b]) = small_nodes().await;
    let fast = b.worker::<Blob>("fast", Duration::ZERO);
    let time_of_flood = async || {
        let (begin, handle, end) = (Instant::now(), a.handle(1, "fast"), fast.get() + 200);
        for _ in 0..200 {
            handle.tell_when_ready(blob()).await.unwrap();
        }
        kit::until("the flood", || fast.get() == end).await;
        begin.elapsed()
    };
    time_of_flood().await;
    let alone = time_of_flood().await;

    // More than there are lanes.
    let gates = Vec::from_iter((0..20).map(|n| b.gated::<Blob>(&n.to_string()).1));
    for n in 0..1000 {
        a.handle(1, &(n % 20).to_string()).tell(blob());
    }
    sleep(secs(5)).await;
    assert!(b.transport.used_memory() < 70 * MIB);
    let beside = time_of_flood().await;
    assert!(beside <= alone * 11 / 10, "{beside:?} against {alone:?}");

    let (pinged, mut pings) = mpsc::unbounded_channel();
    PING.serve(&b.transport, move |_, ()| ready(pinged.send(()))).unwrap();
    PING.tell(&a.transport, &address(1), &()).unwrap();
    timeout(secs(1), pings.recv()).await.unwrap();
    for (asker, (host, other)) in [(&a, (1, &b)), (&b, (0, &a))] {
        other.spawn("echo", |_, reply: ReplyTo<u8>| reply.send(7));
        assert_eq!(
            asker.handle(host, "echo").ask(|reply: ReplyTo<u8>| reply, secs(1)).await,
            Ok(7)
        );
    }
    gates.iter().for_each(|gate| gate.add_permits(50));
    a.flush(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn actor_with_a_full_mailbox_gets_its_replies() {
    let (_simulation, [a, b]) = small_nodes().await;
    a.spawn("echo", |_, reply: ReplyTo<u8>| reply.send(7));
    let echo = b.handle(0, "echo");
    let replies = Count::default();
    let counted = replies.clone();
    let ask = move |_: &mut _, _: Blob| {
        let counted = counted.clone();
        echo.ask(|reply: ReplyTo<u8>| reply, secs(1)).map_ok(move |_| counted.add()).map(drop)
    };
    b.expose("full", slow(ask));
    (0..1000).for_each(|_| a.handle(1, "full").tell(blob()));
    a.flush(1).await.unwrap();
    assert_eq!(replies.get(), 1000);
}

#[tokio::test(start_paused = true)]
async fn mailboxes_of_fifty_senders_stay_within_the_total() {
    let simulation = Simulation::new(1, Link::new());
    let server = Node::with(&simulation, 0, Config::builder("sys").total_memory(256 * MIB)).await;
    let (_stuck, gate) = server.gated::<Blob>("stuck");
    server.spawn("echo", |_, reply: ReplyTo<u8>| reply.send(7));
    let mut senders = Vec::new();
    for host in 1..=50 {
        let sender = Node::start(&simulation, host).await;
        (0..60).for_each(|_| sender.handle(0, "stuck").tell(blob()));
        senders.push(sender);
    }
    sleep(secs(10)).await;
    let used = server.transport.used_memory();
    assert!((100 * MIB..200 * MIB).contains(&used), "{used}");
    for sender in &senders {
        assert_eq!(sender.handle(0, "echo").ask(|reply: ReplyTo<u8>| reply, secs(1)).await, Ok(7));
    }
    gate.add_permits(3000);
    for sender in &senders {
        sender.flush(0).await.unwrap();
    }
    assert_eq!(gate.available_permits(), 0);
}

#[derive(Serialize, Deserialize)]
enum Flood {
    Start,
    Data(Blob),
}

/// Each of two actors floods the other from within its handler, with more than a window.
#[tokio::test(start_paused = true)]
async fn actors_that_flood_each_other_finish() {
    for (waits, hosts) in [(false, [0, 1]), (true, [0, 1]), (true, [0, 0])] {
        let (_simulation, nodes) = nodes::<2>(Link::new()).await;
        let handled = Count::default();
        for own in 0..2 {
            let (node, handled) = (&nodes[hosts[own]], handled.clone());
            let other: ActorHandle<Flood> = node.handle(hosts[1 - own], &(1 - own).to_string());
            let work = move |_: &mut _, message| {
                let (other, handled) = (other.clone(), handled.clone());
                async move {
                    let Flood::Start = message else { return handled.add() };
                    for _ in 0..200 {
                        match waits {
                            true => {
                                assert!(other.tell_when_ready(Flood::Data(blob())).await.is_ok())
                            }
                            false => other.tell(Flood::Data(blob())),
                        }
                    }
                }
            };
            node.expose(&own.to_string(), slow(work)).tell(Flood::Start);
        }
        sleep(secs(30)).await;
        assert_eq!(handled.get(), 400, "{waits} {hosts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn actors_that_flush_to_each_other_finish() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let flushed = Count::default();
    for (host, node) in nodes.iter().enumerate() {
        let (transport, flushed) = (node.transport.downgrade(), flushed.clone());
        let work = move |_: &mut _, _: u64| {
            let (transport, flushed) = (transport.upgrade().unwrap(), flushed.clone());
            async move {
                transport.flush(&address(1 - host)).await.unwrap();
                flushed.add();
            }
        };
        node.expose("flusher", slow(work));
    }
    for round in 1..=2 {
        (0..2).for_each(|host| nodes[host].handle::<u64>(1 - host, "flusher").tell(0));
        sleep(100 * MS).await;
        assert_eq!(flushed.get(), 2 * round);
    }
}

#[tokio::test(start_paused = true)]
async fn actor_may_keep_its_senders_and_stash_its_messages() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let (client, _replies) = a.inbox::<u8>("client");
    let (kept, first, actors) =
        (Mutex::new(Vec::new()), Mutex::<Option<Sender>>::default(), b.actors.clone());
    b.spawn("keeper", move |ctx, message: Blob| {
        first.lock().unwrap().get_or_insert_with(|| ctx.sender().clone());
        kept.lock().unwrap().push(actors.sender::<u8>(ctx.sender()).unwrap());
        ctx.stash(message);
    });
    let latest = Mutex::new(Sender::None);
    b.spawn("forgetter", move |ctx, _: Blob| *latest.lock().unwrap() = ctx.sender().clone());
    for name in ["keeper", "forgetter"] {
        (0..200).for_each(|_| a.handle(1, name).tell_from(blob(), (&client).into()));
        a.flush(1).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn message_without_a_sender_has_none_also_when_it_is_forwarded() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let without_sender = Count::default();
    for (host, node) in nodes.iter().enumerate() {
        let (actors, next, count) =
            (node.actors.clone(), node.handle(1 - host, "relay"), without_sender.clone());
        node.spawn("relay", move |ctx, hops: u8| {
            assert!(actors.sender::<u8>(ctx.sender()).is_none());
            count.add();
            if hops > 0 {
                next.tell_from(hops - 1, ctx.sender().clone());
            }
        });
    }
    nodes[0].handle(0, "relay").tell(2_u8);
    sleep(secs(1)).await;
    assert_eq!(without_sender.get(), 3);
}

#[tokio::test(start_paused = true)]
async fn failure_of_an_actor_that_keeps_its_latest_sender_is_reported() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let latest = Mutex::new(Sender::None);
    let props = slow(move |ctx, n: u64| {
        *latest.lock().unwrap() = ctx.sender().clone();
        sleep(secs(10)).map(move |()| assert!(n != 1, "on purpose"))
    });
    let stop = OneForOneStrategy::new().with_decider(|_| Directive::Stop);
    b.expose("x", props.with_supervisor_strategy(stop.into()));
    (0..2).for_each(|n| a.handle::<u64>(1, "x").tell(n));
    assert!(matches!(a.flush(1).await, Err(FlushError::Lost { frames: 1, .. })));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_an_actor_that_forwards_its_sender() {
    let (_simulation, [a, b]) = nodes(Link::new()).await;
    let (next, done) = (b.expose("next", slow(|_, _: u64| sleep(MS))), Count::default());
    let count = done.clone();
    let stage = slow(move |ctx, n: u64| {
        let (sender, next, count) = (ctx.sender().clone(), next.clone(), count.clone());
        sleep(secs(2)).map(move |()| {
            count.add();
            next.tell_from(n, sender);
        })
    });
    b.expose("stage", stage);
    (0..2).for_each(|n| a.handle::<u64>(1, "stage").tell(n));
    sleep(secs(1)).await;
    assert!(b.transport.shutdown(secs(10)).await.is_clean());
    assert_eq!(done.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn actors_that_have_forwarded_a_sender_may_flood_each_other() {
    let (_simulation, nodes) = nodes::<2>(Link::new()).await;
    let finished = Count::default();
    for (host, node) in nodes.iter().enumerate() {
        let helper = node.spawn("helper", |_, (): ()| {});
        let (other, finished) = (node.handle::<Option<Blob>>(1 - host, "x"), finished.clone());
        let flood = slow(move |ctx, message: Option<Blob>| {
            if message.as_ref().is_some_and(|blob| blob.0.is_empty()) {
                helper.tell_from((), ctx.sender().clone());
            }
            let (other, finished) = (other.clone(), finished.clone());
            async move {
                if message.is_none() {
                    sleep(secs(1)).await;
                    for _ in 0..200 {
                        other.tell_when_ready(Some(blob())).await.unwrap();
                    }
                    finished.add();
                }
            }
        });
        node.expose("x", flood);
    }
    for message in [|| Some(Blob(Default::default())), || None] {
        (0..2).for_each(|host| nodes[host].handle(1 - host, "x").tell(message()));
        sleep(secs(1)).await;
    }
    sleep(secs(60)).await;
    assert_eq!(finished.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_messages_of_the_same_node() {
    for (grace, expected) in [(secs(5), true), (500 * MS, false)] {
        let (_simulation, [a]) = nodes(Link::new()).await;
        let handled = a.worker::<u64>("slow", MS);
        (0..1000).for_each(|n| a.handle::<u64>(0, "slow").tell(n));
        assert!(a.transport.used_memory() > 100_000);
        let report = a.transport.shutdown(grace).await;
        assert_eq!((report.is_clean(), handled.get() == 1000), (expected, expected));
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_mailbox_of_the_same_node_takes_a_limited_backlog() {
    let (_simulation, [a, _]) = small_nodes().await;
    let (_handled, handle) = (a.worker::<Blob>("slow", secs(60)), a.handle(0, "slow"));
    tokio::spawn(async move {
        for _ in 0..3000 {
            handle.tell_when_ready(blob()).await.unwrap();
        }
    });
    sleep(secs(30)).await;
    assert!(a.transport.used_memory() < a.transport.total_memory() / 2);
}
