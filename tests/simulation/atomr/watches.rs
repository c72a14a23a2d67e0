//! Death watch with many watches, and beside nodes that repeat theirs.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use atomr_core::prelude::ActorRef;
use cluster_quic::Config;
use cluster_quic::simulation::{Link, Simulation};
use tokio::time::sleep;

use super::actors::{Node, Watcher, nodes};
use super::secs;
use super::world::address;

struct Watchers {
    actors: Vec<ActorRef<()>>,
    terminations: Arc<AtomicUsize>,
}

impl Watchers {
    /// Starts `count` watchers of the actor `target` on `host`.
    async fn start(node: &Node, host: usize, count: usize) -> Self {
        let terminations = Arc::<AtomicUsize>::default();
        let start = |n| {
            let terminations = Arc::clone(&terminations);
            let count_one = move || _ = terminations.fetch_add(1, Ordering::Relaxed);
            let watcher = Watcher::of(&node.actors, node.handle::<u8>(host, "target"), count_one);
            node.system.actor_of(watcher, &format!("watcher-{host}-{n}")).unwrap()
        };
        let actors = (0..count).map(start).collect();
        sleep(secs(10)).await;
        Self { actors, terminations }
    }

    fn terminations(&self) -> usize {
        self.terminations.load(Ordering::Relaxed)
    }
}

/// How many tells the node sends to host 1 in a minute.
async fn tells_per_minute(node: &Node) -> u64 {
    let sent = || node.transport.peer_stats(&address(1)).unwrap().tells().accepted_frames;
    let before = sent();
    sleep(secs(60)).await;
    sent() - before
}

#[tokio::test(start_paused = true)]
async fn idle_watches_cost_one_for_each_node_and_still_notice_its_death() {
    let (simulation, [a, b]) = nodes(Link::new().rate(1_250_000)).await;
    let _target = b.inbox::<u8>("target");
    let watchers = Watchers::start(&a, 1, 15_000).await;
    assert_eq!(tells_per_minute(&a).await, 24);
    // Longer than `idle_release`.
    sleep(secs(400)).await;
    assert_eq!(watchers.terminations(), 0);
    simulation.crash(&address(1));
    sleep(secs(30)).await;
    assert_eq!(watchers.terminations(), 15_000);
}

#[tokio::test(start_paused = true)]
async fn watches_outlast_a_reconnect_even_if_the_other_node_has_forgotten_them() {
    let simulation = Simulation::new(1, Link::new());
    let a = Node::start(&simulation, 0).await;
    let b = Node::with(&simulation, 1, Config::builder("sys").retention(secs(1))).await;
    let (target, _inbox) = b.inbox::<u8>("target");
    let watchers = Watchers::start(&a, 1, 100).await;
    simulation.partition(&address(0), &address(1));
    sleep(secs(16)).await;
    simulation.heal(&address(0), &address(1));
    sleep(secs(10)).await;
    assert_eq!(watchers.terminations(), 0);
    target.stop();
    sleep(secs(1)).await;
    assert_eq!(watchers.terminations(), 100);
}

#[tokio::test(start_paused = true)]
async fn requests_that_expire_before_the_first_connection_are_repeated() {
    let simulation = Simulation::new(1, Link::new());
    let a = Node::with(
        &simulation,
        0,
        Config::builder("sys").retention(secs(2)).idle_timeout(secs(30)),
    )
    .await;
    let b = Node::start(&simulation, 1).await;
    let (target, _inbox) = b.inbox::<u8>("target");
    simulation.partition(&address(0), &address(1));
    let watchers = Watchers::start(&a, 1, 100).await;
    simulation.heal(&address(0), &address(1));
    sleep(secs(30)).await;
    assert_eq!(watchers.terminations(), 0);
    target.stop();
    sleep(secs(1)).await;
    assert_eq!(watchers.terminations(), 100);
}

#[tokio::test(start_paused = true)]
async fn watch_on_the_own_node_needs_no_sink() {
    let (_simulation, [a]) = nodes(Link::new()).await;
    a.transport.remove_handler(cluster_quic::HandlerId::Tells);
    assert_eq!(Watchers::start(&a, 0, 1).await.terminations(), 1);
}

#[tokio::test(start_paused = true)]
async fn all_watchers_are_told_beside_those_of_a_crashed_node() {
    let (simulation, [a, b, crashed]) = nodes(Link::new()).await;
    let (target, _inbox) = b.inbox::<u8>("target");
    let _lost = Watchers::start(&crashed, 1, 6000).await;
    simulation.crash(&address(2));
    let remote = Watchers::start(&a, 1, 6000).await;
    let local = Watchers::start(&b, 1, 10).await;
    target.stop();
    sleep(secs(1)).await;
    assert_eq!((remote.terminations(), local.terminations()), (6000, 10));
}

#[tokio::test(start_paused = true)]
async fn watches_of_stopped_watchers_and_of_dead_nodes_are_forgotten() {
    let (simulation, [a, b, crashed]) = nodes(Link::new()).await;
    let (target, _inbox) = b.inbox::<u8>("target");
    let _lost = Watchers::start(&crashed, 1, 10).await;
    simulation.crash(&address(2));
    let watchers = Watchers::start(&a, 1, 3000).await;
    watchers.actors.iter().for_each(ActorRef::stop);
    sleep(secs(20)).await;
    assert_eq!(tells_per_minute(&a).await, 0);
    target.stop();
    sleep(secs(1)).await;
    assert!(b.transport.peers().iter().all(|peer| peer.tells().accepted_frames == 0));
}
