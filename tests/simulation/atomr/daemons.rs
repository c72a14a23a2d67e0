//! Programs that run atomr's daemon.

use atomr_cluster::{
    GossipPdu, GossipTransport, Member, MemberStatus, MembershipState, VectorClock,
};
use cluster_quic::Config;
use cluster_quic::atomr::join_through;
use cluster_quic::simulation::{Link, Simulation};

use super::world::{Recipe, World};
use super::{repeat, secs};

fn removals(world: &World, process: usize, of: usize) -> usize {
    world[process].events_about(of).into_iter().filter(|name| *name == "removed").count()
}

/// All running processes must list each other, and go on doing so.
async fn assert_stable(world: &mut World) {
    for _ in 0..90 {
        assert!(world.agree(&world.running()), "{}", world.describe());
        world.run(secs(1)).await;
    }
}

#[test]
fn crashed_member_is_removed_once_and_stays_after_its_restart() {
    repeat("daemons::crashed_member", 10, async |seed| {
        let mut world = World::formed(seed, 5, Recipe::Daemon).await;
        let crashed = seed as usize % 5;
        world.crash(crashed);
        world.run(secs(120)).await;
        for survivor in world.running() {
            assert_eq!(removals(&world, survivor, crashed), 1, "on {survivor}");
        }
        world.start(crashed, Recipe::Daemon).await;
        world.settle(secs(15)).await;
        assert_stable(&mut world).await;
    });
}

#[test]
fn member_stays_after_a_restart_close_to_its_downing() {
    repeat("daemons::member_stays", 20, async |seed| {
        let mut world = World::formed(seed, 5, Recipe::Daemon).await;
        world.crash(4);
        // The connections end after 10 s.
        world.run(secs(66) + secs(seed) / 2).await;
        world.start(4, Recipe::Daemon).await;
        world.run(secs(15)).await;
        assert_stable(&mut world).await;
    });
}

#[test]
fn rolling_restart_with_leave_misses_nobody() {
    repeat("daemons::rolling_restart", 12, async |seed| {
        let mut world = World::formed(seed, 5, Recipe::Daemon).await;
        for old in 0..5 {
            world[old].daemon().leave(world[old].address());
            world.until(secs(3), |world| world[old].events_about(old).contains(&"exited")).await;
            world.run(secs(seed % 3)).await;
            world.shut_down(old).await;
            world.start(if seed % 2 == 0 { old } else { old + 5 }, Recipe::Daemon).await;
            world.settle(secs(15)).await;
        }
        assert_stable(&mut world).await;
    });
}

#[test]
fn operator_downs_a_living_member_which_may_join_again() {
    repeat("daemons::operator_downs", 12, async |seed| {
        let size = 2 + seed as usize % 4;
        let mut world = World::formed(seed, size, Recipe::Daemon).await;
        let downed = size - 1;
        let rest = Vec::from_iter(0..downed);
        // It hears of it late if it cannot be reached.
        let is_isolated = seed % 3 == 0;
        world.set_partition(&[downed], &rest, is_isolated);
        world.run(secs(20)).await;
        world[0].daemon().down(world[downed].address());
        world.run(secs(5)).await;
        world.set_partition(&[downed], &rest, false);
        world.run(secs(30)).await;
        assert_eq!(world.members(), rest, "{}", world.describe());
        assert!(world.agree(&rest), "{}", world.describe());

        let (again, roles) = (&world[downed], vec![downed.to_string()]);
        join_through(&again.node, again.daemon(), roles, &world[0].address(), secs(30))
            .await
            .unwrap();
        world.settle(secs(15)).await;
        assert_stable(&mut world).await;
    });
}

#[test]
fn running_member_comes_back_with_any_join() {
    repeat("daemons::running_member_comes_back", 18, async |seed| {
        let mut world = World::formed(seed, [2, 3, 5][seed as usize / 6 % 3], Recipe::Daemon).await;
        let roles = vec!["1".to_owned()];
        let member = Member::new(world[1].address(), roles.clone());
        if seed % 2 == 0 {
            world[1].daemon().leave(world[1].address());
        } else {
            world[0].daemon().down(world[1].address());
        }
        let pause = if seed % 3 == 0 { world.random.millis(0, 1500) } else { secs(10) };
        world.run(pause).await;
        match seed % 3 {
            0 if seed % 2 == 0 => {
                join_through(
                    &world[1].node,
                    world[1].daemon(),
                    roles,
                    &world[0].address(),
                    secs(30),
                )
                .await
                .unwrap();
            }
            1 => world[1].daemon().join(member),
            _ => world[0].daemon().join(member),
        }
        world.run(secs(15)).await;
        assert_stable(&mut world).await;
    });
}

#[test]
fn member_that_was_cut_off_hears_of_a_departure_later() {
    repeat("daemons::hears_of_a_departure", 4, async |seed| {
        let mut world = World::new(seed, &[0]);
        world.down_after = secs(3600);
        for host in 0..5 {
            world.start(host, Recipe::Daemon).await;
            world.run(secs(10)).await;
        }
        world.set_partition(&[3], &[0, 1, 2, 4], true);
        world.run(secs(15)).await;
        world.crash(4);
        world[0].daemon().down(world[4].address());
        world.run(secs(5)).await;
        world.set_partition(&[3], &[0, 1, 2, 4], false);
        world.settle(secs(30)).await;
        assert!((0..4).all(|process| removals(&world, process, 4) == 1));
    });
}

#[test]
fn cluster_of_two_downs_nobody() {
    repeat("daemons::cluster_of_two", 2, async |seed| {
        let mut world = World::formed(seed, 2, Recipe::Daemon).await;
        world.crash(0);
        world.run(secs(90)).await;
        assert_eq!(world[1].list().len(), 2);
    });
}

#[test]
fn tie_that_heals_link_by_link_downs_nobody() {
    repeat("daemons::tie_that_heals", 2, async |seed| {
        let mut world = World::formed(seed, 4, Recipe::Daemon).await;
        world.set_partition(&[0, 1], &[2, 3], true);
        world.run(secs(90)).await;
        world.set_partition(&[0], &[2], false);
        world.run(secs(20)).await;
        world.set_partition(&[0, 1], &[2, 3], false);
        assert_stable(&mut world).await;
    });
}

#[test]
fn only_the_majority_downs_the_other_side() {
    repeat("daemons::only_the_majority", 6, async |seed| {
        let mut world = World::formed(seed, 5, Recipe::Daemon).await;
        world.set_partition(&[0, 1], &[2, 3, 4], true);
        // With the odd seeds it heals as soon as the first node has downed both.
        world.until(secs(90), |world| (2..5).any(|it| world[it].list().len() == 3)).await;
        world.run(secs(if seed % 2 == 0 { 20 } else { 0 })).await;
        world.set_partition(&[0, 1], &[2, 3, 4], false);
        for time in [secs(10), secs(600)] {
            world.run(time).await;
            assert!(world.agree(&[2, 3, 4]), "{}", world.describe());
            assert_eq!([0, 1].map(|process| world[process].list().len()), [5; 2]);
        }
    });
}

#[tokio::test(start_paused = true)]
async fn inbox_without_a_daemon_gets_gossip_unchanged() {
    let simulation = Simulation::new(1, Link::new());
    let [a, b] = ["a", "b"]
        .map(|host| simulation.start(Config::builder("sys").build().unwrap(), host).unwrap());
    let [_at_a, mut at_b] = [&a, &b].map(|node| {
        let (inbox, received) = tokio::sync::mpsc::unbounded_channel::<GossipPdu>();
        node.on_gossip(inbox).unwrap();
        received
    });
    for status in [MemberStatus::Up, MemberStatus::Down, MemberStatus::Down, MemberStatus::Up] {
        let mut state = MembershipState::new();
        state.add_or_update(Member::new(a.address().into(), vec![]).copy_with_status(status));
        let pdu = GossipPdu::Envelope {
            from: a.address().to_string(),
            version: VectorClock::new(),
            state,
        };
        a.send(&b.address().into(), pdu.clone());
        assert_eq!(format!("{:?}", at_b.recv().await.unwrap()), format!("{pdu:?}"));
    }
}
