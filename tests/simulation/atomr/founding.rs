//! How a `Cluster` starts: seeds, the founder and the order of age.

use std::net::IpAddr;
use std::time::Duration;

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Removal, StartError};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Config, RecordingSink};
use tokio::time::timeout;

use super::world::{CLUSTER, World, address};
use super::{repeat, secs};

#[test]
fn first_member_is_the_oldest_although_the_lowest_address_joins_last() {
    repeat("first_member_is_the_oldest", 2, async |seed| {
        let mut world = World::new(seed, &[4]);
        for host in (0..5).rev() {
            world.start(host, CLUSTER).await;
            world.settle(secs(10)).await;
        }
        for oldest in 0..4 {
            for process in oldest..5 {
                assert_eq!(world[process].oldest(), Some(oldest));
                assert_eq!(world[process].cluster().is_oldest(), process == oldest);
            }
            world[oldest].cluster().leave().await.unwrap();
        }
    });
}

#[test]
fn only_the_lowest_seed_founds_whatever_the_order() {
    repeat("only_the_lowest_seed", 4, async |seed| {
        let mut world = World::new(seed, &[3, 1, 2]);
        for host in [0, 3, 4, 2] {
            world.start(host, CLUSTER).await;
        }
        world.run(secs(60)).await;
        assert_eq!(world.members(), [0; 0]);
        let lowest = world.start(1, CLUSTER).await;
        world.settle(secs(10)).await;
        assert_eq!(world[0].oldest(), Some(lowest));
    });
}

/// It has no other seed to ask, so the members have to find it.
#[test]
fn only_seed_joins_again_after_a_crash() {
    repeat("only_seed_joins_again", 20, async |seed| {
        let mut world = World::new(seed, &[0]);
        for host in 0..3 {
            world.start(host, CLUSTER).await;
        }
        world.settle(secs(10)).await;
        world.crash(0);
        world.run(secs(7 * seed)).await;
        world.start(0, CLUSTER).await;
        world.settle(secs(10)).await;
    });
}

#[test]
fn cluster_that_was_founded_in_a_partition_gives_way() {
    repeat("founded_in_a_partition", 4, async |seed| {
        let mut world = World::formed(seed, 5, CLUSTER).await;
        world.crash(0);
        world.crash(4);
        world.set_partition(&[0, 4], &[1, 2, 3], true);
        let founder = world.start(0, CLUSTER).await;
        let follower = world.start(4, CLUSTER).await;
        world.until(secs(30), |world| world.agree(&[founder, follower])).await;
        world.run(secs(30)).await;
        // The follower hears of it only through the founder.
        world.set_partition(&[0], &[1, 2, 3], false);
        world.until(secs(20), |world| world.members() == [1, 2, 3]).await;
        assert_eq!(world[founder].removal(), Some(Removal::OtherCluster));
        assert_eq!(world[follower].removal(), Some(Removal::Downed));
        assert!(world.agree(&[1, 2, 3]), "{}", world.describe());
    });
}

#[test]
fn member_that_is_cut_off_does_not_give_its_cluster_up_for_a_smaller_one() {
    repeat("member_that_is_cut_off", 2, async |seed| {
        let mut world = World::formed(seed, 7, CLUSTER).await;
        world.crash(0);
        world.crash(6);
        world.set_partition(&[0, 6], &[1, 2, 3, 4, 5], true);
        world.start(0, CLUSTER).await;
        world.start(6, CLUSTER).await;
        world.run(secs(40)).await;
        world.set_partition(&[1], &[2, 3, 4, 5], true);
        world.run(secs(6)).await;
        world.set_partition(&[0, 6], &[1], false);
        world.run(secs(8)).await;
        world.set_partition(&[0, 1, 6], &[1, 2, 3, 4, 5], false);
        world.run(secs(30)).await;
        assert_eq!(world.members(), [1, 2, 3, 4, 5]);
    });
}

/// It is cut off in the round trip after it has added its record.
#[test]
fn joiner_that_was_cut_off_is_younger_than_those_who_joined_meanwhile() {
    repeat("joiner_that_was_cut_off", 1, async |seed| {
        let mut world = World::on(seed, Link::new().delay(Duration::from_millis(20)), &[0, 3]);
        world.start(0, CLUSTER).await;
        world.settle(secs(10)).await;
        world.start_now(1, CLUSTER).await;
        while world[1].list().is_empty() {
            world.run(Duration::from_millis(1)).await;
            if world[0].node.peer_stats(&address(1)).is_some_and(|peer| peer.gossip_received > 0) {
                world.simulation.partition_one_way(&address(1), &address(0));
            }
        }
        for host in 2..5 {
            world.start_now(host, CLUSTER).await;
            world.set_partition(&[1], &[0, host], true);
            world.run(secs(1)).await;
        }
        assert!(!world[0].list().contains(&1));
        world[0].cluster().leave().await.unwrap();
        world.set_partition(&[2], &[3, 4], true);
        world.set_partition(&[1], &[3, 4], false);
        world.until(secs(40), |world| world.agree(&[1, 3, 4])).await;
        assert_eq!(world[1].oldest(), Some(3));
    });
}

#[test]
fn lowest_seed_founds_nothing_after_a_restart_with_its_clock_set_back() {
    repeat("clock_set_back", 3, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        world.crash(0);
        world.run(secs([1, 15, 40][seed as usize % 3])).await;
        world.next_incarnation = Some(1);
        let restarted = world.start(0, CLUSTER).await;
        for _ in 0..60 {
            world.run(secs(1)).await;
            assert!(!world[restarted].cluster().is_oldest());
        }
    });
}

#[tokio::test(start_paused = true)]
async fn one_name_with_many_records_has_one_founder() {
    let simulation = Simulation::new(1, Link::new());
    let hosts = ["10.0.0.3", "10.0.0.1", "10.0.0.2"];
    simulation.set_records("all", Some(hosts.map(|ip| ip.parse::<IpAddr>().unwrap()).into()));
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let clusters = hosts.map(|host| {
        let node = simulation.start(Config::builder("sys").build().unwrap(), host).unwrap();
        Cluster::builder(&system, &node).join(["all:1"]).unwrap()
    });
    for cluster in &clusters {
        timeout(secs(10), cluster.joined()).await.unwrap().unwrap();
        assert_eq!(cluster.oldest().unwrap().address, clusters[1].address());
    }

    // Dropping the handle leaves.
    let [a, b, c] = clusters;
    drop((a, b));
    tokio::time::sleep(secs(3)).await;
    assert!(c.is_oldest());
}

#[tokio::test(start_paused = true)]
async fn bad_settings_are_refused_and_leave_the_node_usable() {
    let simulation = Simulation::new(1, Link::new());
    let node = simulation.start(Config::builder("sys").build().unwrap(), "a").unwrap();
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let builder = || Cluster::builder(&system, &node);
    assert!(matches!(builder().join([""; 0]), Err(StartError::NoSeeds)));
    assert!(matches!(builder().join(["no port"]), Err(StartError::Seed(_))));
    let error = builder().lease(secs(0)).join(["a:1"]).unwrap_err();
    assert_eq!(error.to_string(), "`lease` must be 1s to 600s, but is 0ns");
    node.on_tell_sink(RecordingSink::new()).unwrap();
    assert!(matches!(builder().join(["a:1"]), Err(StartError::Handler(_))));
    node.remove_handler(cluster_quic::HandlerId::Tells);

    let cluster = builder().join(["a:1"]).unwrap();
    let _panics = cluster.events().subscribe(|_| std::panic::resume_unwind(Box::new(())));
    cluster.joined().await.unwrap();
    cluster.leave().await.unwrap();
    assert!(matches!(builder().join(["a:1"]), Err(StartError::Handler(_))));
}
