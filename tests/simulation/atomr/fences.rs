//! Entities that write to a store which keeps the greatest fencing number of each key, beyond the life of one cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_quic::atomr::{Entities, Entity, EntityKind, Instance, Removal, ReplyTo};
use futures_util::future::join_all;

use super::world::{CLUSTER, World};
use super::{repeat, secs};

const KEYS: usize = 20;

#[derive(Clone, Default)]
struct Store(Arc<Mutex<BTreeMap<String, u64>>>);

impl Store {
    fn accepts(&self, instance: &Instance<Writer>) -> bool {
        let mut fences = self.0.lock().unwrap();
        let greatest = fences.entry(instance.key().into()).or_default();
        *greatest = instance.fence().max(*greatest);
        *greatest == instance.fence()
    }

    fn serve(&self, world: &World, process: usize, stops: bool) -> Entities<ReplyTo<bool>> {
        let store = self.clone();
        let start = move |_| std::future::ready(Ok(Writer { store: store.clone(), stops }));
        let kind = EntityKind::new("writer").idle_timeout(secs(3600));
        world[process].cluster().entities(kind, start).unwrap()
    }
}

struct Writer {
    store: Store,
    /// Whether it stops when the store refuses it.
    stops: bool,
}

impl Entity for Writer {
    type Msg = ReplyTo<bool>;

    async fn handle(&mut self, instance: &Instance<Self>, reply: ReplyTo<bool>) {
        let is_written = self.store.accepts(instance);
        if !is_written && self.stops {
            instance.stop();
        }
        reply.send(is_written);
    }
}

/// Returns how many keys were written.
async fn write_all(writers: &Entities<ReplyTo<bool>>) -> usize {
    let write = |key: usize| writers.get(key.to_string()).unwrap().ask(|reply| reply, secs(20));
    join_all((0..KEYS).map(write)).await.into_iter().filter(|it| matches!(it, Ok(true))).count()
}

/// The hosts 1 to 3 have a cluster, and an operator has founded a second one on the hosts 0 and 4.
async fn two_clusters(seed: u64, stops: bool) -> (World, Entities<ReplyTo<bool>>, [usize; 2]) {
    let store = Store::default();
    let mut world = World::formed(seed, 5, CLUSTER).await;
    world.crash(0);
    world.crash(4);
    world.set_partition(&[0, 4], &[1, 2, 3], true);
    let [survivor, ..] = [1, 2, 3].map(|process| store.serve(&world, process, stops));
    world.run(secs(40)).await;
    assert_eq!(write_all(&survivor).await, KEYS);

    world.is_beyond_limit = true;
    let losers = [world.start(0, CLUSTER).await, world.start(4, CLUSTER).await];
    world[losers[0]].cluster().found();
    let [loser, _] = losers.map(|process| store.serve(&world, process, stops));
    world.until(secs(30), |world| world.agree(&losers)).await;
    world.run(secs(3)).await;
    assert_eq!(write_all(&loser).await, KEYS);
    (world, survivor, losers)
}

#[test]
fn survivor_gets_greater_numbers_than_the_cluster_that_gives_way() {
    repeat("survivor_gets_greater_numbers", 4, async |seed| {
        let (mut world, survivor, losers) = two_clusters(seed, false).await;
        assert_eq!(write_all(&survivor).await, 0);
        world.set_partition(&[0], &[1 + seed as usize % 3], false);
        world.until(secs(20), |world| world.members().len() < 5).await;
        // The loser has waited for the survivor, so nothing has to pass between them any more.
        world.set_partition(&[0], &[1, 2, 3], true);
        world.run(secs(1)).await;
        assert_eq!(write_all(&survivor).await, KEYS);
        world.until(secs(10), |world| world.members() == [1, 2, 3]).await;
        assert_eq!(world[losers[0]].removal(), Some(Removal::OtherCluster));
    });
}

#[test]
fn survivor_overtakes_a_cluster_that_it_never_meets() {
    repeat("cluster_that_it_never_meets", 2, async |seed| {
        let (mut world, survivor, losers) = two_clusters(seed, true).await;
        losers.into_iter().for_each(|process| world.crash(process));
        assert_eq!(write_all(&survivor).await, 0);
        world.run(secs(25)).await;
        assert_eq!(write_all(&survivor).await, KEYS);
    });
}

#[test]
fn process_brings_the_numbers_of_its_former_cluster() {
    repeat("brings_the_numbers", 2, async |seed| {
        let (mut world, survivor, losers) = two_clusters(seed, false).await;
        world.crash(losers[0]);
        world.until(secs(25), |world| world[losers[1]].removal().is_some()).await;
        world.crash(losers[1]);
        world.set_partition(&[0, 4], &[1, 2, 3], false);
        world.start(4, CLUSTER).await;
        world.settle(secs(15)).await;
        world.run(secs(3)).await;
        assert_eq!(write_all(&survivor).await, KEYS);
    });
}

#[test]
fn numbers_grow_across_restarts_of_all_members() {
    repeat("numbers_grow_across_restarts", 2, async |seed| {
        let store = Store::default();
        let mut world = World::new(seed, &[0, 1, 2]);
        for size in [12, 3, 3] {
            let mut writers = Vec::new();
            for host in 0..size {
                // A program may count its incarnations itself.
                world.next_incarnation = (seed % 2 == 1).then(|| 1 + world.processes.len() as u64);
                let process = world.start(host, CLUSTER).await;
                writers.push(store.serve(&world, process, false));
                world.settle(secs(10)).await;
            }
            // Many views in a short time.
            for process in world.running().into_iter().skip(3) {
                world.shut_down(process).await;
            }
            assert_eq!(write_all(&writers[0]).await, KEYS);
            world.running().into_iter().for_each(|process| world.crash(process));
        }
    });
}
