//! How a `Cluster` starts: seeds, the founder and the order of age.

use std::net::{IpAddr, UdpSocket};

use atomr_core::actor::ActorSystem;
use cluster_quic::atomr::{Cluster, Removal, StartError};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterSecret, ClusterTransport, Config, InProcessNetwork, RecordingSink};
use tokio::time::timeout;

use super::world::{CLUSTER, World, host_name};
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
fn seeds_found_without_the_lowest_one() {
    repeat("without_the_lowest", 4, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2, 3, 4]);
        world.register(5);
        // It is absent, or it is silent.
        let config = Config::builder("sys").build().unwrap();
        let _silent = (seed % 2 == 1).then(|| world.simulation.start(config, "host-00").unwrap());
        world.set_partition(&[0], &[1, 2, 3, 4], true);
        for host in [3, 1, 4, 2] {
            world.start(host, CLUSTER).await;
        }
        world.settle(secs(12)).await;
    });
}

#[test]
fn node_that_is_no_seed_never_founds() {
    repeat("no_seed_never_founds", 2, async |seed| {
        let mut world = World::new(seed, &[1, 2]);
        world.start(0, CLUSTER).await;
        world.run(secs(60)).await;
        assert!(world[0].waits_for().await.contains("this node is no seed"));
        let founder = world.start(2, CLUSTER).await;
        world.settle(secs(10)).await;
        assert_eq!(world[0].oldest(), Some(founder));
    });
}

/// Each side also knows that the third seed does not run.
#[test]
fn seeds_that_cannot_reach_each_other_wait_for_an_operator() {
    repeat("wait_for_an_operator", 2, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2]);
        world.register(3);
        world.set_partition(&[0], &[1], true);
        world.start(0, CLUSTER).await;
        world.start(1, CLUSTER).await;
        world.run(secs(60)).await;
        assert_eq!(world.members(), [0; 0]);
        world[1].cluster().found();
        world.until(secs(3), |world| world[1].cluster().is_oldest()).await;
        world.set_partition(&[0], &[1], false);
        world.settle(secs(15)).await;
    });
}

#[test]
fn pods_with_partial_or_stale_dns_form_one_cluster() {
    const PODS: usize = 8;
    repeat("partial_or_stale_dns", 9, async |seed| {
        let mut world = World::with_one_name(seed, PODS);
        for host in 0..PODS {
            let answer = match seed % 3 {
                // A few records, and always the same ones.
                0 | 1 => vec![host, (host + 3) % PODS],
                // Those of the moment, for 30 s.
                _ => vec![host],
            };
            world.set_answer(host, Some(&answer));
            world.start_now(host, CLUSTER).await;
        }
        for second in 0..45 {
            world.run(secs(1)).await;
            for host in 0..PODS {
                let answer = [(); 3].map(|()| world.random.below(PODS));
                match seed % 3 {
                    1 => world.set_answer(host, Some(&answer)),
                    2 if second == 30 => world.set_answer(host, None),
                    _ => {}
                }
            }
        }
        assert!(world.agree(&world.running()), "{}", world.describe());
    });
}

#[test]
fn pods_whose_names_do_not_exist_at_first_form_one_cluster() {
    repeat("names_do_not_exist_at_first", 2, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2]);
        let answer = |world: &World, records: Option<Option<Vec<IpAddr>>>| {
            for (host, other) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
                world.simulation.set_records_for(
                    &host_name(host),
                    &host_name(other),
                    records.clone(),
                );
            }
        };
        answer(&world, Some(Some(Vec::new())));
        for host in 0..3 {
            world.start_now(host, CLUSTER).await;
        }
        world.run(secs(30)).await;
        answer(&world, None);
        world.settle(secs(10)).await;
    });
}

#[test]
fn first_pod_of_a_stateful_set_founds() {
    repeat("first_pod_of_a_stateful_set", 1, async |seed| {
        let world = World::new(seed, &[0, 1, 2]);
        // The network has the names, but DNS does not.
        for pod in [1, 2] {
            world.simulation.set_records(&host_name(pod), Some(Vec::new()));
        }
        world.form(3, CLUSTER).await;
    });
}

#[test]
fn nodes_that_leave_while_they_join_do_not_outvote_the_founder() {
    repeat("leave_while_they_join", 20, async |seed| {
        let mut world =
            World::on(seed, Link::new().delay(secs(1) / 50), &[0]).form(1, CLUSTER).await;
        let joiners = [world.start(1, CLUSTER).await, world.start_now(2, CLUSTER).await];
        world.run(secs(seed) / 15).await;
        let leaving = joiners.map(|joiner| world[joiner].cluster().leave());
        assert_eq!(futures_util::future::join_all(leaving).await, [Ok(()); 2]);
        world.run(secs(30)).await;
        assert!(world.agree(&[0]), "{}", world.describe());
    });
}

#[test]
fn joiner_that_was_admitted_and_removed_unawares_learns_it() {
    repeat("removed_unawares", 1, async |seed| {
        let link = Link::new().delay(secs(1) / 50);
        let mut world = World::on(seed, link, &[0, 1]).form(2, CLUSTER).await;
        let joiner = world.start_now(2, CLUSTER).await;
        while !world[joiner].waits_for().await.contains("yet to admit") {
            world.run(secs(1) / 1000).await;
        }
        world.set_partition(&[2], &[0, 1], true);
        world.run(secs(40)).await;
        assert!(world[0].removed(joiner).is_some() && world[joiner].removal().is_none());
        world.set_partition(&[2], &[0, 1], false);
        world.until(secs(20), |world| world[joiner].removal().is_some()).await;
    });
}

#[tokio::test(start_paused = true)]
async fn first_of_three_processes_founds_on_the_in_process_network() {
    let config = Config::builder("sys").build().unwrap();
    let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "b").unwrap();
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let cluster = Cluster::builder(&system, &node).join(["a:1", "b:1", "c:1"]).unwrap();
    cluster.joined_within(secs(7)).await.unwrap();
}

#[tokio::test]
async fn first_of_three_processes_founds_on_a_laptop() {
    let config = Config::builder("sys").build().unwrap();
    let identity = ClusterSecret::generate()
        .unwrap()
        .parse::<ClusterSecret>()
        .unwrap()
        .identity(&config)
        .unwrap();
    let node = ClusterTransport::bind(config, &identity).unwrap();
    let closed = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let closed = closed.map(|socket| socket.local_addr().unwrap().to_string());
    let system = ActorSystem::create("sys", Default::default()).await.unwrap();
    let seeds = closed.into_iter().chain([node.address().to_string()]);
    Cluster::builder(&system, &node).join(seeds).unwrap().joined_within(kit::LIMIT).await.unwrap();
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
        world.is_beyond_limit = true;
        world[founder].cluster().found();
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
        let founder = world.start(0, CLUSTER).await;
        world.is_beyond_limit = true;
        world[founder].cluster().found();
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
        timeout(secs(40), cluster.joined()).await.unwrap().unwrap();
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
