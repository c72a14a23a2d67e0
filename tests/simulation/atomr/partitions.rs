//! What restarted processes do after a partition, an outage or a cold start. [`World`] checks that no two are the oldest.

use std::time::Duration;

use cluster_quic::atomr::Entities;
use cluster_quic::simulation::Link;
use futures_util::future::join_all;
use tokio::time::Instant;

use super::accounts::Job;
use super::puppets::{Hooks, Op, only_on, ping};
use super::world::{CLUSTER, World, address, host_name};
use super::{accounts, repeat, secs};

async fn supervised(seed: u64, seeds: &[usize], size: usize) -> World {
    let mut world = World::new(seed, seeds).form(size, CLUSTER).await;
    world.supervisor = Some(CLUSTER);
    world
}

fn hosts_of_members(world: &World) -> Vec<usize> {
    let mut hosts = Vec::from_iter(world.members().into_iter().map(|it| world[it].host));
    hosts.sort_unstable();
    hosts
}

fn set_outage(world: &World, hosts: usize, is_broken: bool) {
    for host in 1..hosts {
        world.set_partition(&[host], &Vec::from_iter(0..host), is_broken);
    }
}

async fn until_all_are_members(world: &mut World, hosts: usize, limit: Duration) {
    world.until(limit, |it| it.running().len() == hosts && it.agree(&it.running())).await;
}

#[test]
fn seeds_on_the_smaller_side_wait() {
    repeat("seeds_on_the_smaller_side", 6, async |seed| {
        let (seeds, small, large): (&[_], &[_], &[_]) = match seed % 3 {
            0 => (&[0, 1, 2], &[0, 1], &[2, 3, 4]),
            1 => (&[0], &[0], &[1, 2]),
            _ => (&[0, 1, 2], &[0, 1, 2], &[3, 4, 5, 6]),
        };
        let size = small.len() + large.len();
        let mut world = supervised(seed, seeds, size).await;
        world.set_partition(small, large, true);
        world.run(secs(60)).await;
        // A process that waits passes its memory on.
        world.crash(world.on_host(0).unwrap());
        world.start(0, CLUSTER).await;
        world.run(secs(60)).await;
        assert_eq!(hosts_of_members(&world), large);
        let reason = world[world.on_host(0).unwrap()].waits_for().await;
        assert!(large.iter().all(|host| reason.contains(&host_name(*host))), "{reason}");
        assert!(reason.contains("`Cluster::found`"), "{reason}");
        world.set_partition(small, large, false);
        until_all_are_members(&mut world, size, secs(15)).await;
    });
}

#[test]
fn seeds_of_fifty_members_wait_although_the_larger_side_loses_one() {
    repeat("seeds_of_fifty_members", 1, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2]);
        for host in 0..50 {
            world.start_now(host, CLUSTER).await;
        }
        world.settle(secs(20)).await;
        world.supervisor = Some(CLUSTER);
        let (small, large) = (Vec::from_iter(0..20), Vec::from_iter(20..50));
        world.set_partition(&small, &large, true);
        world.run(secs(3)).await;
        world.crash(49);
        world.run(secs(57)).await;
        assert_eq!(hosts_of_members(&world), large[..29]);
        world.set_partition(&small, &large, false);
        until_all_are_members(&mut world, 49, secs(30)).await;
    });
}

/// The three are then most voters of the view that the first two remember. The third may or may not have learnt of the next one.
#[test]
fn seeds_wait_although_a_voter_changes_sides() {
    repeat("voter_changes_sides", 12, async |seed| {
        let link = Link::new().delay(secs(1) / 5);
        let mut world = World::on(seed, link, &[0, 1, 2]).form(5, CLUSTER).await;
        world.supervisor = Some(CLUSTER);
        world.set_partition(&[0, 1], &[2, 3, 4], true);
        let delay = world.random.millis(3000, 7000);
        world.run(delay).await;
        world.set_partition(&[2], &[3, 4], true);
        world.run(secs(30)).await;
        world.set_partition(&[0, 1], &[2], false);
        world.run(secs(40)).await;
        world.set_partition(&[0, 1, 2], &[3, 4], false);
        until_all_are_members(&mut world, 5, secs(30)).await;
    });
}

#[test]
fn one_process_without_a_memory_makes_no_second_cluster() {
    repeat("one_process_without_a_memory", 3, async |seed| {
        // A voter of the larger side comes back on the smaller one, or a seed of the smaller side loses its folder.
        let (size, small, forgetful): (_, &[_], _) = match seed % 3 {
            0 => (5, &[0, 1], 2),
            1 => (5, &[0, 1], 4),
            _ => (7, &[0, 1, 2], 2),
        };
        let mut world = supervised(seed, &[0, 1, 2], size).await;
        let large = Vec::from_iter((small.len()..size).filter(|host| *host != forgetful));
        world.set_partition(small, &Vec::from_iter(small.len()..size), true);
        world.run(secs(if small.contains(&forgetful) { 10 } else { 60 })).await;
        world.crash(forgetful);
        world.set_partition(&[0, 1], &[forgetful], false);
        world.set_partition(&[forgetful], &large, true);
        world.start(forgetful, CLUSTER).await;
        world.run(secs(60)).await;
        assert_eq!(hosts_of_members(&world), large);
    });
}

#[test]
fn cluster_comes_back_when_a_host_dies_and_another_member_crashes() {
    repeat("host_dies_and_member_crashes", 12, async |seed| {
        let mut world = supervised(seed, &[0, 1, 2], 3).await;
        let [dead, crashed, survivor] = [0, 1, 2].map(|offset| (seed as usize + offset) % 3);
        world.run(secs(5)).await;
        world.set_partition(&[dead], &[crashed, survivor], true);
        world.crash(dead);
        world.run(secs([0, 2, 10, 15][seed as usize / 3 % 4])).await;
        world.crash(crashed);
        world.start(crashed, CLUSTER).await;
        world.run(secs(25)).await;
        until_all_are_members(&mut world, 2, secs(30)).await;
    });
}

#[test]
fn seeds_that_are_downed_over_a_one_way_link_wait() {
    repeat("downed_over_a_one_way_link", 2, async |seed| {
        let mut world = supervised(seed, &[0, 1, 2], 5).await;
        for (from, to) in [0, 1].into_iter().flat_map(|from| (2..5).map(move |to| (from, to))) {
            world.simulation.partition_one_way(&address(from), &address(to));
        }
        world.run(secs(6)).await;
        assert!([0, 1].iter().all(|host| world[2].cluster().down(&address(*host).into())));
        world.run(secs(60)).await;
        assert_eq!(hosts_of_members(&world), [2, 3, 4]);
    });
}

#[test]
fn seed_waits_although_the_voters_that_it_remembers_are_replaced() {
    repeat("voters_are_replaced", 1, async |seed| {
        let mut world = supervised(seed, &[0], 3).await;
        world.register_from(3, 5);
        world.set_partition(&[0], &[1, 2, 3, 4], true);
        world.run(secs(30)).await;
        let seeds = std::mem::replace(&mut world.seeds, vec![format!("{}:1", host_name(2))]);
        let new = [world.start(3, CLUSTER).await, world.start(4, CLUSTER).await];
        world.seeds = seeds;
        world.until(secs(10), |world| world.agree(&[1, 2, new[0], new[1]])).await;
        world.shut_down(1).await;
        world.shut_down(2).await;
        world.run(secs(30)).await;
        assert_eq!(hosts_of_members(&world), [3, 4]);
    });
}

#[test]
fn cluster_comes_back_after_the_whole_network_has_failed() {
    repeat("whole_network_has_failed", 6, async |seed| {
        let size = [3, 5, 12][seed as usize % 3];
        let mut world = supervised(seed, &[0, 1, 2], size).await;
        let has_dead_seed = size > 3 && seed % 2 == 0;
        if has_dead_seed {
            world.crash(0);
            world.run(secs(60)).await;
        }
        set_outage(&world, size, true);
        world.run(secs(60)).await;
        assert_eq!(world.members(), [0; 0]);
        set_outage(&world, size, false);
        until_all_are_members(&mut world, size - usize::from(has_dead_seed), secs(20)).await;
    });
}

#[test]
fn cold_start_needs_no_operator() {
    repeat("cold_start", 6, async |seed| {
        let mut world = supervised(seed, &[0, 1, 2], 5).await;
        // Two of them have had a memory.
        world.set_partition(&[0, 1], &[2, 3, 4], true);
        world.run(secs(30)).await;
        world.set_partition(&[0, 1], &[2, 3, 4], false);
        until_all_are_members(&mut world, 5, secs(20)).await;
        world.run(secs(3)).await;
        for process in world.running() {
            if seed % 2 == 0 {
                world.crash(process)
            } else {
                world.shut_down(process).await
            }
            world.run(secs(3)).await;
        }
        // The hosts that do not return are silent.
        let hosts: &[usize] = [&[0, 1, 2, 3, 4][..], &[0, 1], &[5, 6, 7]][seed as usize / 2 % 3];
        if hosts.len() == 2 {
            world.set_partition(hosts, &[2, 3, 4], true);
        }
        if hosts[0] == 5 {
            world.seeds = hosts.iter().map(|host| format!("{}:1", host_name(*host))).collect();
        }
        for host in hosts {
            world.start(*host, CLUSTER).await;
        }
        until_all_are_members(&mut world, hosts.len(), secs(15)).await;
    });
}

#[test]
fn last_process_on_a_laptop_founds_again() {
    repeat("last_process_on_a_laptop", 2, async |seed| {
        let mut world = supervised(seed, &[0, 1, 2], 3).await;
        world.crash(0);
        world.crash(1);
        world
            .until(secs(35), |world| world.on_host(2) > Some(2) && world.members().len() == 1)
            .await;
    });
}

#[test]
fn rest_waits_for_an_operator_if_a_majority_is_gone_for_good() {
    repeat("majority_is_gone_for_good", 2, async |seed| {
        let mut world = supervised(seed, &[0], 2).await;
        let (gone, stays) = (0, 1);
        world.seeds = vec![format!("{}:1", host_name(stays))];
        world.crash(gone);
        world.set_partition(&[gone], &[stays], true);
        world.run(secs(90)).await;
        let waiting = world.on_host(stays).unwrap();
        assert!(world[waiting].waits_for().await.contains(&host_name(gone)));
        // The other way out is that it returns under its name.
        if seed % 2 == 0 {
            world[waiting].cluster().found();
        } else {
            world.set_partition(&[gone], &[stays], false);
            world.start(gone, CLUSTER).await;
        }
        world.settle(secs(15)).await;
    });
}

/// Five members with entities that never idle out, and then an outage of all links, which return within 2 s of each other.
async fn world_after_outage(
    seed: u64,
    outage: Duration,
    crashed: Option<usize>,
) -> (World, Vec<Entities<Job>>) {
    accounts::reset();
    let mut world = World::formed(seed, 5, CLUSTER).await;
    let kinds = Vec::from_iter((0..5).map(|it| accounts::declare(&world, it, "account")));
    world.run(secs(3)).await;
    for key in 0..40 {
        kinds[0].get(key.to_string()).unwrap().tell(Job::new(0, Duration::ZERO));
    }
    let delay = world.random.millis(2000, 3000);
    world.run(delay).await;
    set_outage(&world, 5, true);
    crashed.into_iter().for_each(|process| world.crash(process));
    world.run(outage).await;
    let late = world.random.below(5);
    let mut links = Vec::new();
    for (a, b) in (0..5).flat_map(|a| (0..a).map(move |b| (a, b))) {
        let delay = match seed % 3 {
            0 => Duration::ZERO,
            1 if a == late || b == late => secs(2),
            1 => Duration::ZERO,
            _ => world.random.millis(0, 2000),
        };
        links.push((Instant::now() + delay, a, b));
    }
    links.sort_unstable();
    for (at, a, b) in links {
        world.run(at.duration_since(Instant::now())).await;
        world.set_partition(&[a], &[b], false);
    }
    (world, kinds)
}

#[test]
fn outage_of_all_links_costs_nobody_its_entities() {
    repeat("outage_of_all_links", 21, async |seed| {
        let outage = secs([3, 5, 7, 9, 11, 13, 15][seed as usize % 7]);
        let (mut world, _) = world_after_outage(seed, outage, None).await;
        world.run(secs(20)).await;
        assert!(world.agree(&[0, 1, 2, 3, 4]), "{}", world.describe());
        let lives =
            accounts::ledger(|it| it.lives.iter().filter(|it| it.instance.is_some()).count());
        assert_eq!(lives, 40, "after {outage:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn message_in_an_outage_keeps_an_entity_whose_idle_time_has_ended_meanwhile() {
    let mut world = World::formed(1, 3, CLUSTER).await;
    let entities = Hooks::new().declare(&world, &[0], only_on(0).idle_timeout(secs(8)));
    let entity = entities.get("key").unwrap();
    ping(&entity, secs(10)).await.unwrap();
    set_outage(&world, 3, true);
    world.run(secs(10)).await;
    entity.tell(Op::Sleep(Duration::ZERO));
    world.run(secs(1)).await;
    set_outage(&world, 3, false);
    world.run(secs(6)).await;
    assert_eq!(entity.ask(Op::Count, secs(1)).await.unwrap(), 2);
}

#[test]
fn crash_in_an_outage_costs_8_s_from_its_end() {
    repeat("crash_in_an_outage", 14, async |seed| {
        let outage = secs([3, 5, 7, 9, 11, 13, 15][seed as usize % 7]);
        let crashed = seed as usize % 5;
        let (_world, kinds) = world_after_outage(seed, outage, Some(crashed)).await;
        let (ended, asker) = (Instant::now(), (crashed + 1) % 5);
        let ask = |key: u32| {
            Job::new(asker, Duration::ZERO).ask(&kinds[asker].get(key.to_string()).unwrap())
        };
        assert!(join_all((0..40).map(ask)).await.iter().all(Option::is_some));
        assert!(ended.elapsed() <= secs(8), "{:?} after {outage:?}", ended.elapsed());
    });
}
