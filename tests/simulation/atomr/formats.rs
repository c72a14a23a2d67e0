//! The membership's gossip topic: it leaves raw gossip to the application, stays small, and can grow in later releases.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use cluster_quic::atomr::{Entity, EntityKind, Instance};
use cluster_quic::{Config, GossipTopic};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::secs;
use super::world::{CLUSTER, World, address};

#[tokio::test(start_paused = true)]
async fn raw_gossip_is_the_applications() {
    let mut world = World::formed(1, 2, CLUSTER).await;
    let (inbox, mut news) = mpsc::channel::<String>(1);
    world[1].node.on_gossip(inbox).unwrap();
    // The inbox is full for longer than a lease.
    for text in ["first", "second"] {
        world[0].node.send_gossip(&address(1), text).unwrap();
    }
    // A member that answers no ping gets probes, which are raw gossip too.
    world.suspend(1, secs(4));
    world.run(secs(30)).await;
    assert!(world.agree(&[0, 1]));
    assert_eq!(news.recv().await.unwrap(), "first");
    assert_eq!(news.recv().await.unwrap(), "second");
    sleep(secs(1)).await;
    assert!(news.is_empty());
    assert_eq!(world[1].node.peer_stats(&address(0)).unwrap().gossip_refused, 0);
}

#[tokio::test(start_paused = true)]
async fn member_ignores_fields_and_messages_that_it_does_not_know() {
    const MEMBERSHIP: GossipTopic<Value> = GossipTopic::new("cluster-quic/membership");
    let mut world = World::formed(1, 2, CLUSTER).await;
    let later = world.simulation.start(Config::builder("sys").build().unwrap(), "later").unwrap();
    let from_later =
        |body| json!({ "Protocol": { "from": 7, "position": null, "body": body, "new": [1] } });
    let ping = |intent| {
        let sent = json!({ "secs": 1, "nanos": 0 });
        json!({ "Ping": { "sent": sent, "intent": intent, "condemned": [], "offer": null, "new": {} } })
    };
    let messages = [
        json!("New"),
        json!({ "New": { "field": 1 } }),
        from_later(json!({ "New": [1, 2] })),
        from_later(json!({ "Paxos": { "New": 1 } })),
        from_later(ping(json!("Observe"))),
        from_later(ping(json!({ "New": 1 }))),
    ];
    for message in &messages {
        MEMBERSHIP.send(&later, &address(0), message).unwrap();
    }
    world.run(secs(5)).await;
    let stats = world[0].node.peer_stats(later.address()).unwrap();
    assert_eq!((stats.gossip_received, stats.gossip_refused), (messages.len() as u64, 0));
    assert_eq!(stats.gossip.accepted, 2, "each ping is acknowledged");
    assert!(world.agree(&[0, 1]));
}

/// For each key, whether an instance is running.
type Running = Arc<Mutex<BTreeMap<String, bool>>>;

struct SlowToStop(Running);

impl Entity for SlowToStop {
    type Msg = ();

    async fn handle(&mut self, _: &Instance<Self>, (): ()) {}

    async fn post_stop(&mut self, instance: &Instance<Self>) {
        let number: u32 = instance.key().parse().unwrap();
        sleep(secs(1) * (number % 100) / 100).await;
        self.0.lock().unwrap().insert(instance.key().into(), false);
    }
}

#[tokio::test(start_paused = true)]
async fn member_that_leaves_with_many_entities_sends_little_gossip() {
    const KEYS: usize = 10_000;
    let mut world = World::formed(1, 2, CLUSTER).await;
    let running = Running::default();
    let declare = |process: usize| {
        let running = Arc::clone(&running);
        let start = move |instance: Instance<SlowToStop>| {
            let was_running = running.lock().unwrap().insert(instance.key().into(), true);
            assert_ne!(was_running, Some(true), "two instances");
            std::future::ready(Ok(SlowToStop(Arc::clone(&running))))
        };
        world[process].cluster().entities(EntityKind::new("slow"), start).unwrap()
    };
    let [entities, _] = [0, 1].map(declare);
    let tell_all = || (0..KEYS).for_each(|key| entities.get(key.to_string()).unwrap().tell(()));
    let count = || running.lock().unwrap().values().filter(|is_running| **is_running).count();
    world.run(secs(5)).await;
    tell_all();
    world.until(secs(10), |_| count() == KEYS).await;

    let before = world.bytes_sent(1, 0);
    let leaver = world[1].cluster().clone();
    let leaving = tokio::spawn(async move { leaver.leave().await });
    sleep(secs(1) / 5).await;
    tell_all();
    leaving.await.unwrap().unwrap();
    // Its 100 whole lists would have 1.2 MB.
    let sent = world.bytes_sent(1, 0) - before;
    assert!(sent < 500_000, "{sent}");
    assert_eq!(world[1].node.peer_stats(&address(0)).unwrap().gossip.dropped, 0);
    world.until(secs(10), |_| count() == KEYS).await;
    assert_eq!(world[0].node.flush(&address(0)).await, Ok(()));
}
