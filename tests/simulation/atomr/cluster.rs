//! `Cluster` under single faults.

use std::time::Duration;

use atomr_cluster::{
    DownAllStrategy, KeepMajorityStrategy, KeepOldestStrategy, NoSbr, StaticQuorumStrategy,
};
use cluster_quic::RemoteTell;
use cluster_quic::atomr::{LeaveError, Removal};
use cluster_quic::simulation::Link;
use tokio::time::Instant;

use super::world::{CLUSTER, Recipe, World, address};
use super::{repeat, secs};

const CRASHED: [&str; 5] = ["joined", "up", "unreachable", "downed", "removed"];
const LEFT: [&str; 5] = ["joined", "up", "left", "exited", "removed"];

#[test]
fn crashed_member_is_removed_once_within_30_s_and_may_restart() {
    let strategies = [CLUSTER, Recipe::Cluster(|builder| builder.downing(KeepMajorityStrategy))];
    repeat("crashed_member_is_removed", 10, async |seed| {
        let recipe = strategies[seed as usize % 2];
        let mut world = World::formed(seed, 5, recipe).await;
        let crashed = seed as usize % 5;
        world.crash(crashed);
        world.settle(secs(30)).await;
        world.run(secs(90)).await;
        let restarted = world.start(crashed, recipe).await;
        world.settle(secs(10)).await;
        world.run(secs(70)).await;
        assert!(world.agree(&world.running()), "{}", world.describe());
        for survivor in (0..5).filter(|process| *process != crashed) {
            assert_eq!(world[survivor].events_about(crashed), CRASHED);
            for other in world.running() {
                assert_eq!(world[survivor].events_about(other), ["joined", "up"]);
            }
        }
        assert_eq!(world[restarted].events_about(crashed), [""; 0]);
    });
}

/// A supervisor restarts it at once, or at any time around its removal.
#[test]
fn restart_replaces_its_predecessor() {
    repeat("restart_replaces", 16, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        world.crash(0);
        world.run(secs(2 * seed)).await;
        let restarted = world.start(0, CLUSTER).await;
        world.settle(secs(8)).await;
        assert_eq!(world[restarted].oldest(), Some(1));
    });
}

#[test]
fn cluster_of_two_survives_a_quick_restart_of_the_oldest() {
    repeat("cluster_of_two", 4, async |seed| {
        let mut world = World::formed(seed, 2, CLUSTER).await;
        world.crash(0);
        world.run(secs(5)).await;
        world.start(0, CLUSTER).await;
        world.settle(secs(8)).await;
        world.run(secs(60)).await;
        assert!(world[1].cluster().is_oldest());
    });
}

#[test]
fn rolling_restart_with_leave_shows_no_failure() {
    repeat("rolling_restart_with_leave", 6, async |seed| {
        let mut world = World::formed(seed, 5, CLUSTER).await;
        // The seeds keep their addresses.
        let host = |old: usize| if seed % 2 == 1 && old > 1 { old + 5 } else { old };
        for old in 0..5 {
            let begin = Instant::now();
            world[old].cluster().leave().await.unwrap();
            assert!(begin.elapsed() < secs(3), "{:?}", begin.elapsed());
            assert_eq!(world[old].removal(), Some(Removal::Left));
            for process in world.running() {
                assert_eq!(world[process].events_about(old), LEFT);
            }
            world.shut_down(old).await;
            world.start(host(old), CLUSTER).await;
            world.settle(secs(3)).await;
        }
        world.run(secs(90)).await;
        assert!(world.agree(&[5, 6, 7, 8, 9]), "{}", world.describe());
    });
}

#[test]
fn all_members_can_leave_at_once() {
    repeat("all_members_can_leave", 4, async |seed| {
        let world = World::formed(seed, 5, CLUSTER).await;
        let leaving = world.processes.iter().map(|process| process.cluster().leave());
        assert_eq!(futures_util::future::join_all(leaving).await, [Ok(()); 5]);
    });
}

#[test]
fn isolated_member_leaves_quickly_but_unconfirmed() {
    repeat("isolated_member_leaves", 1, async |seed| {
        let world = World::formed(seed, 3, CLUSTER).await;
        world.set_partition(&[2], &[0, 1], true);
        let begin = Instant::now();
        assert_eq!(world[2].cluster().leave().await, Err(LeaveError::Unconfirmed));
        assert!(begin.elapsed() <= secs(4), "{:?}", begin.elapsed());
    });
}

#[test]
fn shutdown_counts_as_leaving() {
    repeat("shutdown_counts", 2, async |seed| {
        let mut world = World::formed(seed, 2, CLUSTER).await;
        let cluster = world[0].cluster().clone();
        world.shut_down(0).await;
        assert_eq!(cluster.removed().await, Removal::ShutDown);
        world.run(secs(60)).await;
        assert_eq!(world[1].events_about(0), LEFT);
        assert!(world[1].cluster().is_oldest());
    });
}

#[test]
fn broken_link_removes_nobody() {
    repeat("broken_link", 5, async |seed| {
        let mut world = World::formed(seed, 5, CLUSTER).await;
        let (a, b) = world.random.pair(5);
        world.set_partition(&[a], &[b], true);
        world.run(secs(90)).await;
        // Others still come and go.
        let late = world.start(5, CLUSTER).await;
        world
            .until(secs(5), |world| world[late].cluster().snapshot().state.up_members().len() == 6)
            .await;
        world.set_partition(&[a], &[b], false);
        world.settle(secs(20)).await;
        assert_eq!(world[a].events_about(b), ["joined", "up", "unreachable", "reachable"]);
    });
}

#[test]
fn partition_or_pause_of_15_s_removes_nobody() {
    repeat("partition_or_pause_of_15_s", 10, async |seed| {
        let mut world = World::formed(seed, 5, CLUSTER).await;
        if seed % 2 == 0 {
            world.simulation.pause(&address(0), secs(15));
        } else {
            world.set_partition(&[0, 1], &[2, 3, 4], true);
        }
        world.run(secs(15)).await;
        world.set_partition(&[0, 1], &[2, 3, 4], false);
        world.run(secs(40)).await;
        assert!(world.agree(&[0, 1, 2, 3, 4]), "{}", world.describe());
    });
}

/// Returns the processes that stay when `side` is cut off from the others.
async fn survivors(seed: u64, size: usize, side: &[usize], recipe: Recipe) -> Vec<usize> {
    let mut world = World::formed(seed, size, recipe).await;
    let other = Vec::from_iter((0..size).filter(|host| !side.contains(host)));
    world.set_partition(side, &other, true);
    world.run(secs(30)).await;
    let members = world.members();
    assert!(world.agree(&members), "{}", world.describe());
    for loser in (0..size).filter(|process| !members.contains(process)) {
        assert_eq!(world[loser].removal(), Some(Removal::LeaseExpired));
        for member in &members {
            let margin =
                world[*member].removed(loser).unwrap() - world[loser].removed(loser).unwrap();
            assert!(margin >= secs(2), "{margin:?}");
        }
    }
    world.set_partition(side, &other, false);
    world.run(secs(30)).await;
    assert!(world.agree(&members), "{}", world.describe());
    members
}

#[test]
fn strategy_decides_a_partition() {
    repeat("strategy_decides", 2, async |seed| {
        assert_eq!(survivors(seed, 5, &[0, 1], CLUSTER).await, [2, 3, 4]);
        assert_eq!(survivors(seed, 4, &[0, 3], CLUSTER).await, [0, 3]);
        assert_eq!(survivors(seed, 2, &[0], CLUSTER).await, [0]);
        let majority = Recipe::Cluster(|it| it.downing(KeepMajorityStrategy));
        assert_eq!(survivors(seed, 4, &[0, 3], majority).await, [0; 0]);
        let oldest = Recipe::Cluster(|it| it.downing(KeepOldestStrategy::default()));
        assert_eq!(survivors(seed, 5, &[0, 1], oldest).await, [0, 1]);
        let quorum = Recipe::Cluster(|it| it.downing(StaticQuorumStrategy { quorum_size: 3 }));
        assert_eq!(survivors(seed, 5, &[0, 1], quorum).await, [2, 3, 4]);
        let all = Recipe::Cluster(|it| it.downing(DownAllStrategy));
        assert_eq!(survivors(seed, 5, &[4], all).await, [0; 0]);
    });
}

#[test]
fn keep_oldest_tells_members_apart_that_joined_together() {
    repeat("keep_oldest_tells", 2, async |seed| {
        let mut world = World::new(seed, &[0]);
        for host in 0..5 {
            world
                .start_now(host, Recipe::Cluster(|it| it.downing(KeepOldestStrategy::default())))
                .await;
        }
        world.settle(secs(10)).await;
        world[0].cluster().leave().await.unwrap();
        let oldest = world[1].oldest().unwrap();
        world.set_partition(&[oldest], &Vec::from_iter((1..5).filter(|it| *it != oldest)), true);
        world.run(secs(60)).await;
        assert_eq!(world.members(), [oldest]);
    });
}

#[test]
fn crashed_member_is_removed_while_others_come_and_go() {
    repeat("while_others_come_and_go", 3, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        world.crash(0);
        let crashed = Instant::now();
        for host in 3..9 {
            let visitor = world.start(host, CLUSTER).await;
            world.run(secs([3, 8, 14][seed as usize % 3])).await;
            world[visitor].cluster().leave().await.unwrap();
        }
        assert!(world[1].removed(0).unwrap() - crashed <= secs(30));

        let mut world = World::formed(seed, 5, CLUSTER).await;
        world.crash(0);
        let crashed = Instant::now();
        for leaving in [1, 2] {
            world.run(secs(1 + 4 * seed)).await;
            world[leaving].cluster().leave().await.unwrap();
        }
        world.until(crashed + secs(30) - Instant::now(), |world| world.agree(&[3, 4])).await;
    });
}

/// Members 1 and 2 may have chosen a view that member 0 does not know. So it must not go on alone.
#[test]
fn restart_of_the_only_link_between_two_members_ends_the_cluster() {
    repeat("restart_of_a_supporter", 2, async |seed| {
        let mut world = World::formed(seed, 3, CLUSTER).await;
        world.set_partition(&[1], &[0], true);
        world.run(secs(40)).await;
        world.set_partition(&[1], &[2], true);
        world.crash(2);
        world.start(2, CLUSTER).await;
        world.until(secs(22), |world| world.members().is_empty()).await;
        world.supervisor = Some(CLUSTER);
        world.set_partition(&[1], &[0, 2], false);
        world.run(secs(3)).await;
        world.settle(secs(20)).await;
    });
}

#[test]
fn operator_downs_a_living_member_even_the_oldest_of_two() {
    repeat("operator_downs", 2, async |seed| {
        let mut world = World::formed(seed, 2, CLUSTER).await;
        assert!(!world[1].cluster().down(&address(7).into()));
        assert!(world[1].cluster().down(&world[0].address()));
        world.until(secs(4), |world| world[1].cluster().is_oldest()).await;
        assert_eq!(world[0].removal(), Some(Removal::Downed));
        assert_eq!(world[0].cluster().leave().await, Err(LeaveError::Removed(Removal::Downed)));
        let refused = world[1].node.tell(&address(0), RemoteTell::new("/user/a", "", ""));
        assert!(refused.is_err(), "it is quarantined");
    });
}

#[test]
fn without_a_strategy_the_operator_decides_and_the_member_learns_it_later() {
    repeat("without_a_strategy", 2, async |seed| {
        let mut world = World::formed(seed, 3, Recipe::Cluster(|it| it.downing(NoSbr))).await;
        world.set_partition(&[2], &[0, 1], true);
        world.run(secs(100)).await;
        assert_eq!(world[0].list().len(), 3);
        assert!(world[0].cluster().down(&world[2].address()));
        // The checks do not apply, because this member has no lease to lose.
        tokio::time::sleep(secs(5)).await;
        assert!(world.agree(&[0, 1]), "{}", world.describe());
        world.set_partition(&[2], &[0, 1], false);
        let removal = tokio::time::timeout(secs(30), world[2].cluster().removed()).await;
        assert_eq!(removal, Ok(Removal::Downed));
        assert!(world.agree(&[0, 1]), "{}", world.describe());
    });
}

/// `advance` stops all tasks, as a pause of the process does.
#[test]
fn resumed_process_is_not_the_oldest_and_learns_of_its_removal() {
    repeat("resumed_process", 1, async |seed| {
        let world = World::formed(seed, 3, CLUSTER).await;
        let cluster = world[0].cluster();
        assert!(cluster.is_oldest());
        // The first poll moves the clock, and lets no task run.
        futures_util::FutureExt::now_or_never(tokio::time::advance(secs(30)));
        assert!(!cluster.is_oldest());
        let resumed = Instant::now();
        assert_eq!(cluster.removed().await, Removal::LeaseExpired);
        assert_eq!(resumed.elapsed(), Duration::ZERO);
    });
}

#[test]
fn members_with_different_leases_are_each_judged_by_their_own() {
    repeat("different_leases", 2, async |seed| {
        let mut world = World::formed(seed, 3, Recipe::Cluster(|it| it.lease(secs(2)))).await;
        let patient = world.start(3, Recipe::Cluster(|it| it.lease(secs(60)))).await;
        world.settle(secs(5)).await;
        world.set_partition(&[3], &[0, 1, 2], true);
        world.run(secs(59)).await;
        assert!(world[0].list().contains(&patient));
        world.until(secs(10), |world| world.agree(&[0, 1, 2])).await;
        world.crash(2);
        world.until(secs(3), |world| world.agree(&[0, 1])).await;
    });
}

#[test]
fn fifty_members_start_at_once_and_survive_two_faults_on_a_lossy_network() {
    repeat("fifty_members", 1, async |seed| {
        let link = Link::new().delay(Duration::from_millis(40)).loss(0.02);
        let mut world = World::on(seed, link, &[0, 1, 2]);
        for host in 0..50 {
            world.start_now(host, CLUSTER).await;
        }
        world.settle(secs(15)).await;
        world.crash(0);
        world.set_partition(&Vec::from_iter(1..20), &Vec::from_iter(20..50), true);
        world.until(secs(30), |world| world.agree(&Vec::from_iter(20..50))).await;
    });
}

#[test]
fn sink_of_the_application_works_beside_the_actors() {
    repeat("sink_of_the_application", 1, async |seed| {
        let world = World::formed(seed, 2, CLUSTER).await;
        let to = world[1].address();
        world[0].node.send_remote(&to, "/user/x".into(), "m".into(), vec![1], None).unwrap();
        world[0].node.flush(&address(1)).await.unwrap();
        assert_eq!(world[1].sink.len(), 1);
    });
}
