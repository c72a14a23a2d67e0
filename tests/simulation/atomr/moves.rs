//! Entities whose owners join, leave, crash and are cut off.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_quic::atomr::{Entities, EntityKind, EntityRef};
use cluster_quic::simulation::Link;
use cluster_quic::{CallError, SendError};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::accounts::{self, Job, ledger};
use super::world::{CLUSTER, World};
use super::{repeat, secs};

const MS: Duration = Duration::from_millis(1);

/// A cluster whose members all host accounts, and report their dead letters to the ledger.
pub(super) async fn bank(seed: u64, size: usize) -> (World, Vec<Entities<Job>>) {
    let mut world = formed(seed, size, Link::new()).await;
    let all =
        Vec::from_iter((0..size).map(|process| accounts::declare(&world, process, "account")));
    world.run(secs(2)).await;
    (world, all)
}

pub(super) async fn formed(seed: u64, size: usize, link: Link) -> World {
    accounts::reset();
    let mut world = World::on(seed, link, &[0, 1, 2]);
    world.prepare = |node| node.on_dead_letter(|letter| accounts::on_dead_letter(&letter)).unwrap();
    world.form(size, CLUSTER).await
}

/// The owner of each of the keys `0..count`.
async fn owners(accounts: &Entities<Job>, count: usize) -> Vec<usize> {
    let ask = |key: usize| Job::new(0, Duration::ZERO).ask(&accounts.get(key.to_string()).unwrap());
    join_all((0..count).map(ask)).await.into_iter().map(Option::unwrap).collect()
}

async fn owned_by(accounts: &Entities<Job>, owner: usize) -> Vec<EntityRef<Job>> {
    let keys =
        owners(accounts, 60).await.into_iter().enumerate().filter(|(_, of_key)| *of_key == owner);
    keys.map(|(key, _)| accounts.get(key.to_string()).unwrap()).collect()
}

/// Sends 100 tells a second.
fn flood(world: &mut World, sender: usize, to: EntityRef<Job>, time: Duration) {
    world.processes[sender].tasks.spawn(async move {
        for _ in 0..time.as_millis() / 10 {
            to.tell(Job::new(sender, Duration::ZERO));
            sleep(10 * MS).await;
        }
    });
}

/// Returns the longest that a message has waited.
fn assert_all_handled(world: &World) -> Duration {
    accounts::check(world);
    ledger(|ledger| {
        let lost = ledger.messages.iter().find(|fate| fate.handled.is_none() || fate.is_reported);
        assert!(lost.is_none(), "{lost:?}\n{}", world.describe());
        let dropped = ledger.lives.iter().filter(|life| life.instance.is_none());
        assert_eq!(dropped.filter(|life| !life.has_run_hook).count(), 0);
        ledger.messages.iter().map(|fate| fate.taken[0] - fate.sent).max().unwrap()
    })
}

#[test]
fn joins_leaves_and_shutdowns_lose_nothing() {
    repeat("joins_leaves_and_shutdowns", 6, async |seed| {
        let link = Link::new().delay(MS * [1, 5, 40][seed as usize % 3]);
        let mut world = formed(seed, 4, link).await;
        (0..4).for_each(|process| _ = accounts::start(&mut world, process, 20 * MS));
        world.run(secs(2)).await;
        for host in 4..8 {
            let process = world.start(host, CLUSTER).await;
            world.settle(secs(10)).await;
            accounts::start(&mut world, process, 20 * MS);
            let pause = world.random.millis(0, 1000);
            world.run(pause).await;
            // The first is the seed.
            let victim = world.random.pick(&world.running()[1..]);
            if world.random.chance(0.5) {
                world[victim].cluster().leave().await.unwrap();
            }
            world.processes[victim].tasks.abort_all();
            let report = world[victim].node.shutdown(secs(10)).await;
            assert!(report.is_clean() && report.took < secs(4), "{report:?}");
            world.shut_down(victim).await;
        }
        accounts::stop_sending();
        world.run(secs(5)).await;
        accounts::check(&world);
        ledger(|ledger| {
            // An ask of a node that shuts down may miss its reply.
            let is_lost = |fate: &&accounts::Fate| {
                fate.handled.is_none() || (fate.is_reported && world[fate.sender].ended.is_none())
            };
            assert_eq!(ledger.messages.iter().find(is_lost).map(|fate| format!("{fate:?}")), None);
            assert!(ledger.lives.iter().all(|life| life.has_run_hook || life.instance.is_some()));
        });
    });
}

#[test]
fn an_ask_that_waits_behind_a_backlog_in_a_move_does_not_blame_the_connection() {
    repeat("an_ask_that_waits_behind_a_backlog", 2, async |seed| {
        let (world, all) = bank(seed, 3).await;
        let busy = owned_by(&all[0], 1).await.remove(0);
        (0..200).for_each(|_| busy.tell(Job::new(0, 100 * MS)));
        world[2].cluster().leave().await.unwrap();
        sleep(secs(1)).await;
        let job = |reply| Job { reply: Some(reply), ..Job::new(0, Duration::ZERO) };
        assert_eq!(busy.ask(job, secs(2)).await, Err(CallError::Expired));
    });
}

#[test]
fn a_move_pauses_for_less_than_a_second() {
    repeat("a_move_pauses", 4, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        for owner in 0..3 {
            let to = owned_by(&all[0], owner).await.remove(0);
            flood(&mut world, 0, to, secs(15));
        }
        let joiner = world.start(3, CLUSTER).await;
        accounts::declare(&world, joiner, "account");
        world.run(secs(5)).await;
        world[1].cluster().leave().await.unwrap();
        world.shut_down(2).await;
        world.run(secs(15)).await;
        let pause = assert_all_handled(&world);
        assert!(pause < 200 * MS, "{pause:?}");
    });
}

#[test]
fn a_long_job_delays_only_its_own_key_and_never_overlaps() {
    repeat("a_long_job", 2, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let keys = owned_by(&all[0], 2).await;
        (0..3).for_each(|_| keys[0].tell(Job::new(0, secs(4))));
        world.run(secs(1)).await;
        let (cluster, began) = (world[2].cluster().clone(), Instant::now());
        let others = async {
            sleep(100 * MS).await;
            for key in &keys[1..] {
                assert_ne!(Job::new(0, Duration::ZERO).ask(key).await, Some(2));
            }
            assert!(began.elapsed() < secs(1));
        };
        tokio::join!(cluster.leave(), others).0.unwrap();
        world.run(secs(12)).await;
        assert_all_handled(&world);
        let jobs = ledger(|ledger| {
            Vec::from_iter(
                ledger.messages[60..63].iter().map(|it| (it.taken[0], it.handled.unwrap())),
            )
        });
        assert!(jobs[0].1.0 == 2 && jobs[1].1.0 != 2 && jobs[1].0 >= jobs[0].1.1, "{jobs:?}");
    });
}

#[test]
fn a_backlog_moves_with_its_entity() {
    repeat("a_backlog_moves", 1, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        // More than the window.
        (0..20_000).for_each(|_| to.tell(Job::new(0, MS)));
        world.run(secs(1)).await;
        let report = world[2].node.shutdown(secs(10)).await;
        assert!(report.is_clean() && report.took < secs(2), "{report:?}");
        world.shut_down(2).await;
        world.run(secs(45)).await;
        assert_all_handled(&world);
    });
}

#[test]
fn a_dead_owner_is_replaced_within_eight_seconds() {
    repeat("a_dead_owner", 8, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let (victim, sender) = (seed as usize % 2, 2);
        let to = owned_by(&all[sender], victim).await.remove(0);
        flood(&mut world, sender, to, secs(12));
        let pause = world.random.millis(1000, 2000);
        world.run(pause).await;
        let killed = Instant::now();
        if seed % 4 < 2 {
            world.simulation.kill(world[victim].node.address());
        }
        world.crash(victim);
        world.run(secs(40)).await;
        accounts::check(&world);
        ledger(|ledger| {
            let resumed =
                ledger.lives.iter().find(|life| life.began > killed).unwrap().began - killed;
            assert!((secs(4)..secs(8)).contains(&resumed), "{resumed:?}");
            for fate in ledger.messages.iter().filter(|fate| fate.handled.is_none()) {
                assert!(!fate.is_unhandled && fate.sent < killed + secs(1), "{fate:?}");
            }
        });
    });
}

#[test]
fn what_a_dead_owner_cannot_have_had_goes_to_the_next() {
    repeat("what_a_dead_owner", 1, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        world.crash(2);
        // They fill QUIC's window, the lane and the outbox.
        (0..40_000).for_each(|_| to.tell(Job::new(0, Duration::ZERO)));
        world.run(secs(40)).await;
        accounts::check(&world);
        let lost = ledger(|ledger| {
            assert!(
                !ledger
                    .messages
                    .iter()
                    .any(|fate| fate.is_unhandled || (fate.is_reported && fate.handled.is_some()))
            );
            ledger.messages.iter().filter(|fate| fate.is_reported).count()
        });
        let counted =
            world[0].node.peer_stats(world[2].node.address()).unwrap().tells().lost_in_all();
        assert!(lost < 10_000 && counted.frames == lost as u64, "{lost} {counted:?}");
    });
}

#[test]
fn only_the_majority_serves_in_a_partition() {
    repeat("only_the_majority_serves", 3, async |seed| {
        let (mut world, all) = bank(seed, 5).await;
        let keys = [owned_by(&all[0], 0).await.remove(0), owned_by(&all[0], 4).await.remove(0)];
        for (sender, key) in
            [0, 4].into_iter().flat_map(|sender| keys.iter().map(move |key| (sender, key)))
        {
            flood(&mut world, sender, all[sender].get(key.key()).unwrap(), secs(25));
        }
        world.run(secs(1)).await;
        let cut = Instant::now();
        world.set_partition(&[0, 1, 2], &[3, 4], true);
        world.run(secs(80)).await;
        accounts::check(&world);
        ledger(|ledger| {
            for fate in ledger.messages.iter().filter(|fate| fate.sent > cut + secs(5)) {
                assert_eq!(
                    fate.handled.is_some_and(|(by, _)| by < 3),
                    fate.sender == 0,
                    "{fate:?}"
                );
                assert_eq!(fate.is_unhandled, fate.sender == 4, "{fate:?}");
            }
            assert!(ledger.lives.iter().all(|life| life.process < 3 || (life.instance.is_none() && !life.has_run_hook)));
        });
    });
}

#[test]
fn a_member_that_was_paused_starts_its_entities_anew() {
    repeat("a_member_that_was_paused", 4, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        flood(&mut world, 2, all[2].get(to.key()).unwrap(), secs(20));
        flood(&mut world, 0, to.clone(), secs(20));
        world.run(secs(1)).await;
        world.suspend(2, secs(10));
        world.run(secs(30)).await;
        accounts::check(&world);
        ledger(|ledger| {
            let lives = Vec::from_iter(
                ledger.lives.iter().filter(|life| life.path == to.path()).map(|life| life.process),
            );
            assert!(matches!(lives[..], [2, 0 | 1, 2]), "{lives:?}");
            assert!(ledger.messages.iter().all(|fate| fate.sender == 0 || fate.handled.is_some()));
        });
    });
}

#[test]
fn a_short_pause_moves_and_loses_nothing() {
    repeat("a_short_pause", 3, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        flood(&mut world, 0, to, secs(10));
        world.run(secs(1)).await;
        world.suspend(2, secs(3));
        world.run(secs(15)).await;
        assert_all_handled(&world);
        assert_eq!(ledger(|ledger| ledger.lives.len()), 60);
    });
}

#[test]
fn a_newcomer_takes_only_its_share_and_only_of_the_kinds_that_it_declares() {
    repeat("a_newcomer_takes", 1, async |seed| {
        let (mut world, all) = bank(seed, 4).await;
        let before = owners(&all[0], 1000).await;
        let joiner = world.start(4, CLUSTER).await;
        let new_kind = accounts::declare(&world, joiner, "savings");
        world.settle(secs(10)).await;
        assert_eq!(BTreeSet::from_iter(owners(&new_kind, 50).await), [joiner].into());
        assert_eq!(owners(&all[0], 1000).await, before);

        accounts::declare(&world, joiner, "account");
        world.run(secs(1)).await;
        let after = owners(&all[0], 1000).await;
        assert!(
            before.iter().zip(&after).all(|(before, after)| after == before || *after == joiner)
        );
        for member in 0..5 {
            assert!((140..=260).contains(&after.iter().filter(|owner| **owner == member).count()));
        }
        let moved = after.iter().filter(|owner| **owner == joiner).count();
        assert_eq!(ledger(|ledger| ledger.lives.len()), 1050 + moved);
    });
}

#[test]
fn the_last_member_finishes_its_messages_before_it_shuts_down() {
    repeat("the_last_member", 2, async |seed| {
        let (mut world, all) = bank(seed, 1 + 2 * seed as usize).await;
        for key in 0..20 {
            (0..5).for_each(|_| all[0].get(key.to_string()).unwrap().tell(Job::new(0, 100 * MS)));
        }
        for report in join_all(world.processes.iter().map(|it| it.node.shutdown(secs(10)))).await {
            assert!(report.took < secs(5), "{report:?}");
        }
        world.run(MS).await;
        match seed {
            0 => _ = assert_all_handled(&world),
            // A member that is quicker to leave may have returned some.
            _ => accounts::check(&world),
        }
    });
}

async fn two_crash_and_one_leaves(seed: u64, size: usize) {
    let mut world = formed(seed, 3, Link::new()).await;
    for host in 3..size {
        world.start_now(host, CLUSTER).await;
    }
    (0..size).for_each(|process| _ = accounts::start(&mut world, process, 200 * MS));
    world.settle(secs(20)).await;
    world.run(secs(3)).await;
    let owners = ledger(|ledger| {
        Vec::from_iter(ledger.lives.iter().filter(|it| it.instance.is_some()).map(|it| it.process))
    });
    let [first, second, third, ..] = Vec::from_iter(BTreeSet::from_iter(owners))[..] else {
        panic!("few owners")
    };
    world.crash(first);
    world.crash(second);
    let _ = world[third].cluster().leave().await;
    world.shut_down(third).await;
    world.run(secs(8)).await;
    accounts::stop_sending();
    // Fifty senders overload the accounts, which then have to catch up.
    world.run(secs(22 + size as u64)).await;
    accounts::check(&world);
    accounts::check_all_are_served(&world).await;
}

#[test]
fn two_owners_crash_while_a_third_leaves() {
    repeat("two_owners_crash", 4, async |seed| two_crash_and_one_leaves(seed, 8).await);
}

#[test]
#[ignore = "takes minutes"]
fn two_of_fifty_owners_crash_while_a_third_leaves() {
    repeat("two_of_fifty", 1, async |seed| two_crash_and_one_leaves(seed, 50).await);
}

#[test]
fn order_holds_when_an_entity_with_a_backlog_moves_in_the_second_of_two_changes() {
    repeat("order_holds", 2, async |seed| {
        let mut world = formed(seed, 4, Link::new().delay(5 * MS)).await;
        let all = [0, 1, 2, 3].map(|process| accounts::declare(&world, process, "account"));
        world.run(secs(2)).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        world.processes[0].tasks.spawn(async move {
            for _ in 0..1000 {
                to.tell(Job::new(0, 10 * MS));
                sleep(2 * MS).await;
            }
        });
        world.run(secs(1)).await;
        accounts::declare(&world, 3, "other");
        world.run(secs(2)).await;
        world[2].cluster().leave().await.unwrap();
        world.run(secs(15)).await;
        assert_all_handled(&world);
    });
}

#[test]
fn messages_outlast_a_backlog_that_is_longer_than_retention() {
    repeat("messages_outlast", 2, async |seed| {
        let mut world = formed(seed, 3, Link::new()).await;
        let kind = EntityKind::new("account").hook_timeout(secs(90));
        let all = [0, 1, 2].map(|process| accounts::declare(&world, process, kind.clone()));
        world.run(secs(2)).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        to.tell(Job::new(0, secs(70)));
        to.tell(Job::new(0, Duration::ZERO));
        world.run(secs(1)).await;
        // The owner, or another member.
        let leaver = world[1 + seed as usize].cluster().clone();
        let later = async {
            sleep(secs(1)).await;
            to.tell(Job::new(0, Duration::ZERO));
        };
        tokio::join!(leaver.leave(), later).0.unwrap();
        world.run(secs(70)).await;
        assert_all_handled(&world);
    });
}

#[test]
fn a_broken_link_between_two_hosts_holds_up_no_move() {
    repeat("a_broken_link", 1, async |seed| {
        let (mut world, all) = bank(seed, 5).await;
        let keys = owned_by(&all[0], 4).await;
        world.set_partition(&[2], &[3], true);
        world.run(secs(10)).await;
        world[4].cluster().leave().await.unwrap();
        keys.iter().for_each(|to| to.tell(Job::new(0, Duration::ZERO)));
        world.run(secs(2)).await;
        assert_all_handled(&world);
    });
}

#[test]
fn a_sender_that_shuts_down_follows_an_owner_that_does_too() {
    repeat("a_sender_that_shuts_down", 1, async |seed| {
        let (world, all) = bank(seed, 4).await;
        let to = all[3].get(owned_by(&all[0], 2).await[0].key()).unwrap();
        (0..80).for_each(|_| to.tell(Job::new(3, 100 * MS)));
        let owner = async {
            sleep(secs(4)).await;
            world[2].node.shutdown(secs(30)).await
        };
        let reports = tokio::join!(world[3].node.shutdown(secs(30)), owner);
        assert!(reports.0.is_clean() && reports.1.is_clean(), "{reports:?}");
        assert_all_handled(&world);
    });
}

#[test]
fn a_member_that_is_dropped_hands_its_entities_over() {
    repeat("a_member_that_is_dropped", 1, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        let to = owned_by(&all[0], 2).await.remove(0);
        (0..50).for_each(|_| to.tell(Job::new(0, 100 * MS)));
        world.run(secs(1) + 50 * MS).await;
        world.forget(2);
        world.run(secs(6)).await;
        assert_all_handled(&world);
    });
}

#[test]
fn what_no_owner_will_take_is_refused_or_spoils_the_shutdown() {
    repeat("what_no_owner", 1, async |seed| {
        let (mut world, all) = bank(seed, 3).await;
        world[1].cluster().down(&world[1].address());
        world.run(secs(1)).await;
        let refused = all[1].get("a").unwrap().tell_when_ready(Job::new(1, Duration::ZERO)).await;
        assert!(matches!(refused, Err(SendError::ShuttingDown(_))));

        let homeless = accounts::declare(&world, 0, EntityKind::new("x").role("none"));
        homeless.get("a").unwrap().tell(Job::new(0, Duration::ZERO));
        assert_eq!(world[0].node.shutdown(secs(5)).await.interrupted_messages, 1);
    });
}
