//! `Cluster` under a supervisor, which restarts each process 2 s after its removal. [`World`] checks that no two are the oldest.

use std::time::Duration;

use atomr_cluster::NoSbr;
use cluster_quic::atomr::Removal;
use tokio::time::Instant;

use super::world::{CLUSTER, Recipe, World, address, host_name};
use super::{repeat, secs};

/// A cluster on the hosts `0..size`, whose first three are its seeds.
async fn supervised(seed: u64, size: usize) -> World {
    let mut world = World::new(seed, &[0, 1, 2]).form(size, CLUSTER).await;
    world.supervisor = Some(CLUSTER);
    world
}

fn assert_none_removed(world: &World, processes: impl IntoIterator<Item = usize>) {
    for process in processes {
        let is_member = world.members().contains(&process);
        assert!(is_member, "{process} is no member\n{}", world.describe());
    }
}

#[test]
fn lowest_seed_that_is_cut_off_waits_after_its_restart() {
    repeat("lowest_seed_that_is_cut_off", 3, async |seed| {
        let mut world = supervised(seed, 3 + seed as usize % 3).await;
        let rest = Vec::from_iter(1..world.processes.len());
        world.set_partition(&[0], &rest, true);
        world.run(secs(120)).await;
        assert_eq!(world.members(), rest);
        let reason = world[world.on_host(0).unwrap()].waits_for().await;
        assert!(reason.contains("only 1 of 3 seeds") && reason.contains("within 5s"), "{reason}");
        world.set_partition(&[0], &rest, false);
        world.settle(secs(15)).await;
    });
}

#[test]
fn seed_with_a_new_ip_address_waits_out_a_dns_outage() {
    repeat("seed_with_a_new_ip_address", 3, async |seed| {
        let mut world = supervised(seed, 3).await;
        let set_outage = |world: &World, is_down: bool| {
            for (host, name) in (0..3).flat_map(|host| (0..3).map(move |name| (host, name))) {
                let records = is_down.then_some(None);
                world.simulation.set_records_for(&host_name(host), &host_name(name), records);
            }
        };
        set_outage(&world, true);
        world.crash(0);
        world.simulation.set_records(&host_name(0), Some(Vec::new()));
        let restarted = world.start(0, CLUSTER).await;
        world.run(secs(30)).await;
        let reason = world[restarted].waits_for().await;
        assert!(reason.contains("DNS is down"), "{reason}");
        set_outage(&world, false);
        world.settle(secs(15)).await;
    });
}

/// As when Kubernetes replaces a pod whose host is cut off.
#[test]
fn oldest_whose_name_moves_to_another_host_keeps_its_lease() {
    repeat("name_moves", 2, async |seed| {
        let mut world = supervised(seed, 3).await;
        world.supervisor = None;
        world.set_partition(&[0], &[1, 2], true);
        world.simulation.set_records(&host_name(0), Some(Vec::new()));
        let successor = world.start(0, CLUSTER).await;
        world.until(secs(30), |world| world.agree(&[1, 2, successor])).await;
    });
}

/// The oldest member's side wins the tie, and still has both of its processes.
#[test]
fn name_that_moves_does_not_turn_a_tie() {
    repeat("does_not_turn_a_tie", 2, async |seed| {
        let mut world = World::new(seed, &[0, 1, 2]).form(4, CLUSTER).await;
        world.set_partition(&[0, 3], &[1, 2], true);
        // The oldest member keeps its connection to the first process of that name.
        world.simulation.set_records(&host_name(3), Some(Vec::new()));
        world.start(3, CLUSTER).await;
        world.set_partition(&[0], &[3], true);
        world.run(secs(60)).await;
        assert!(world[0].is_oldest() && world[1].removal().is_some(), "{}", world.describe());
    });
}

#[test]
fn youngest_survives_a_crash_and_then_a_shutdown() {
    repeat("crash_and_then_a_shutdown", 2, async |seed| {
        let mut world = supervised(seed, 3).await;
        world.crash(1);
        world.run(secs(10)).await;
        world.shut_down(0).await;
        world.until(secs(20), |world| world.agree(&[2])).await;
    });
}

#[test]
fn rollout_without_leave_keeps_the_new_members() {
    repeat("rollout_without_leave", 6, async |seed| {
        let size = [3, 3, 5][seed as usize % 3];
        let mut world = World::with_one_name(seed, 2 * size).form(size, CLUSTER).await;
        world.supervisor = Some(CLUSTER);
        for old in 0..size {
            let new = world.start_now(size + old, CLUSTER).await;
            world.until(secs(10), |world| world.members().contains(&new)).await;
            world.run(secs(5)).await;
            world.crash(old);
        }
        world.run(secs(60)).await;
        assert!(world.agree(&Vec::from_iter(size..2 * size)), "{}", world.describe());
    });
}

#[test]
fn crash_loop_does_not_keep_the_dead_oldest_in_office() {
    repeat("crash_loop", 4, async |seed| {
        let mut world = supervised(seed, 4 + seed as usize % 2).await;
        let (stable, mut looping) = (1..world.processes.len() - 1, world.processes.len() - 1);
        for round in 0..16 {
            world.crash(looping);
            world.run(secs(2)).await;
            looping = world.start_now(world[looping].host, CLUSTER).await;
            if round == 4 {
                world.crash(0);
            }
            world.run(secs(5)).await;
            assert!(round < 9 || world[1].cluster().is_oldest(), "{}", world.describe());
        }
        assert_none_removed(&world, stable);
    });
}

#[test]
fn killed_workers_do_not_outvote_the_cluster() {
    repeat("killed_workers", 3, async |seed| {
        let mut world = supervised(seed, 3).await;
        let mut workers = std::collections::VecDeque::new();
        // With the later seeds, two or three workers live at a time.
        for host in 3..15 {
            workers.push_back(world.start_now(host, CLUSTER).await);
            let at_once = 1 + seed as usize % 3;
            world.run(secs(10) / at_once as u32).await;
            if workers.len() == at_once {
                world.crash(workers.pop_front().unwrap());
            }
        }
        world.run(secs(30)).await;
        assert_none_removed(&world, 0..3);
        assert!(world[0].cluster().is_oldest());
    });
}

#[test]
fn process_whose_clock_is_behind_joins() {
    repeat("clock_is_behind", 6, async |seed| {
        let mut world = supervised(seed, 3).await;
        let host = seed as usize % 2 * 2;
        world.crash(host);
        world.run(secs([1, 15, 40][seed as usize % 3])).await;
        world.next_incarnation = Some(1000);
        let restarted = world.start(host, CLUSTER).await;
        world.settle(secs(45)).await;
        // Then the time is set, or it is not.
        world.crash(restarted);
        world.run(secs(40)).await;
        world.next_incarnation = (seed % 2 == 0).then_some(2000);
        world.start(host, CLUSTER).await;
        world.settle(secs(45)).await;
    });
}

#[test]
fn suspended_member_is_not_the_oldest_when_it_wakes() {
    repeat("suspended_member", 2, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        world.suspend(0, secs(35));
        // It hears nobody when it wakes.
        world.set_partition(&[0], &[1, 2], true);
        world.run(secs(34)).await;
        assert!(world[1].cluster().is_oldest());
        world.run(secs(2)).await;
        assert_eq!(world[0].removal(), Some(Removal::LeaseExpired));
    });
}

#[test]
fn member_that_was_downed_by_hand_learns_it_from_later_processes() {
    repeat("downed_by_hand", 2, async |seed| {
        let by_hand = Recipe::Cluster(|it| it.downing(NoSbr));
        let mut world = World::new(seed, &[0, 1, 2]).form(3, by_hand).await;
        // Without a lease, the operator alone keeps the two apart.
        world.is_beyond_limit = true;
        world.set_partition(&[0], &[1, 2], true);
        world.run(secs(30)).await;
        assert!(world[1].cluster().down(&address(0).into()));
        world.until(secs(10), |world| world.agree(&[1, 2])).await;
        for old in [1, 2] {
            world[old].cluster().leave().await.unwrap();
            world.shut_down(old).await;
            let new = world.start(old, by_hand).await;
            world.until(secs(10), |world| world.members().contains(&new)).await;
        }
        tokio::time::sleep(secs(4000)).await;
        world.set_partition(&[0], &[1, 2], false);
        world.until(secs(30), |world| world[0].removal().is_some()).await;
        assert_eq!(world[0].removal(), Some(Removal::Downed));
        assert!(world.agree(&[3, 4]), "{}", world.describe());
    });
}

#[test]
fn gossip_does_not_grow_with_the_members_that_have_gone() {
    repeat("gossip_does_not_grow", 1, async |seed| {
        let mut world = World::formed(seed, 2, CLUSTER).await;
        let mut costs = Vec::new();
        for host in 2..42 {
            let visitor = world.start_now(host, CLUSTER).await;
            world.settle(secs(5)).await;
            costs.push(world.bytes_sent(0, host));
            world[visitor].cluster().leave().await.unwrap();
            world.shut_down(visitor).await;
            // Two hours in all.
            tokio::time::sleep(secs(180)).await;
        }
        let least = |costs: &[u64]| *costs.iter().min().unwrap();
        assert!(least(&costs[35..]) < least(&costs[..5]) + 300, "{costs:?}");
    });
}

#[test]
fn majority_may_shut_down_at_once() {
    repeat("majority_may_shut_down", 4, async |seed| {
        let mut world = World::formed(seed, 5, CLUSTER).await;
        let gone = [0, 1, 2 + seed as usize % 3];
        futures_util::future::join_all(gone.map(|it| world[it].node.shutdown(secs(1)))).await;
        gone.into_iter().for_each(|process| world.crash(process));
        world.settle(secs(4)).await;
    });
}

/// CPU time includes the simulated network.
///
/// ```text
/// cargo test --all-features --test simulation large_cluster -- --ignored --nocapture
/// ```
#[test]
#[ignore = "takes minutes"]
fn large_cluster_forms_and_survives_a_rollout() {
    for size in [5, 50, 150] {
        kit::seeds::simulate(async || {
            let mut world = World::new(1, &[0, 1, 2]);
            for host in 0..size {
                world.start_now(host, CLUSTER).await;
            }
            world.settle(secs(20)).await;
            world.run(secs(5)).await;
            let sent = |world: &World| (1..size).map(|to| world.bytes_sent(0, to)).sum::<u64>();
            let (before, began) = (sent(&world), std::time::Instant::now());
            tokio::time::sleep(secs(10)).await;
            let cpu: Duration = began.elapsed() / 10 / size as u32;
            println!(
                "{size} members: each takes {cpu:?} and sends {} B a second",
                (sent(&world) - before) / 10
            );

            // A quarter at a time, as in Kubernetes.
            let began = Instant::now();
            for old in Vec::from_iter(0..size).chunks(size / 4) {
                old.iter().for_each(|process| world.crash(*process));
                for host in old {
                    world.start_now(*host, CLUSTER).await;
                }
                world.settle(secs(15)).await;
            }
            println!("{size} members: a rollout takes {:?}", began.elapsed());
        });
    }
}
