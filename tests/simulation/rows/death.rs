//! Row 10: a node dies without saying goodbye, and a new process starts at its address.

use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::LostReason;
use cluster_quic::simulation::unstable::Pipe;
use kit::ed25519::Ca;
use kit::seeds::{over_seeds, simulate};
use tokio::time::{Instant, sleep};

use super::{MS, SECS, associated, defaults, pair};
use crate::cluster::CheckedCluster;

/// Kills node 1 under load, and starts it again after `away`. Returns how long node 0 took to notice, the reason
/// that it reports, and how many tells were lost.
async fn restart(world: &mut CheckedCluster, away: Duration) -> (Duration, AssociationError, u64) {
    associated(world).await;
    world.tell(0, 1, 200, 1_000);
    sleep(MS(15)).await;
    world.kill(1);
    sleep(away).await;
    world.start(1);
    let begin = Instant::now();
    world.tell(0, 1, 200, 1_000);
    let noticed = loop {
        world.check();
        if let Some((at, _, reason)) = world.nodes[0].life().downs.first() {
            break (*at - begin, reason.clone());
        }
        assert!(begin.elapsed() < SECS(15), "never noticed");
        sleep(MS(10)).await;
    };
    world.quiet(SECS(60)).await;
    (noticed.0, noticed.1, world.lost(LostReason::PeerRestarted))
}

#[test]
fn row_10_a_restart_is_noticed_within_a_second_and_the_new_life_gets_nothing_old() {
    // Keep these times short, because a node that is away for longer is probed less often.
    let away = |seed: u64| MS(50 + seed % 20 * 20);
    let run = |seed| {
        simulate(async || {
            let mut world = pair(seed, Pipe { delay: MS(10), ..Pipe::default() });
            restart(&mut world, away(seed)).await
        })
    };
    let name = "row_10_a_restart_is_noticed_within_a_second_and_the_new_life_gets_nothing_old";
    let runs = over_seeds(name, 20, run, |seed| format!("{:?} away", away(seed)));
    let worst = runs.iter().map(|(noticed, _, _)| *noticed).max().unwrap_or_default();
    let lost: u64 = runs.iter().map(|(_, _, lost)| lost).sum();
    println!("row 10: noticed after {worst:?} at worst; {lost} of 8000 reported lost with the old");
    assert!(worst <= SECS(1), "{worst:?}");
    for (_, reason, _) in runs {
        assert_eq!(reason, AssociationError::Reset);
    }
}

/// What is sent after the node is back.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Sent {
    Nothing,
    /// Gossip to the node every 100 ms, also while it is away.
    Gossip,
    /// Some tells to the node, once.
    Tells,
    /// One tell from the node.
    ItsOwn,
}

/// Kills node 1 while tells to it are in flight, and starts it again after `away` with the identity that `world`
/// has then. Returns how long node 0 took to know the new life.
async fn back_after(world: &mut CheckedCluster, away: Duration, sent: Sent) -> Duration {
    associated(world).await;
    world.tell(0, 1, 20, 100);
    sleep(MS(15)).await;
    world.kill(1);
    let died = Instant::now();
    let mut ticks = 0;
    while died.elapsed() < away {
        if sent == Sent::Gossip && ticks % 10 == 0 {
            world.gossip(0, 1);
        }
        ticks += 1;
        sleep(MS(10)).await;
    }
    world.start(1);
    let begin = Instant::now();
    match sent {
        Sent::Nothing | Sent::Gossip => {}
        Sent::Tells => drop(world.tell(0, 1, 20, 100)),
        Sent::ItsOwn => drop(world.tell(1, 0, 1, 100)),
    }
    let new = world.nodes[1].life().incarnation;
    let known =
        |world: &CheckedCluster| world.nodes[0].life().stats(1).incarnation.map(|life| life.0);
    while known(world) != Some(new) {
        if sent == Sent::Gossip && ticks % 10 == 0 {
            world.gossip(0, 1);
        }
        ticks += 1;
        world.check();
        assert!(begin.elapsed() < SECS(20), "never noticed");
        sleep(MS(10)).await;
    }
    let noticed = begin.elapsed();
    world.quiet(SECS(60)).await;
    noticed
}

/// The new process answers the next packet with a reset. If there is nothing to send, the next packet is a
/// keep-alive probe.
#[test]
fn row_10_who_was_away_for_seconds_is_noticed_with_what_is_sent_next() {
    for sent in [Sent::Tells, Sent::Gossip, Sent::Nothing] {
        for seconds in [1, 3, 5, 8] {
            let noticed = simulate(async || {
                let mut world = pair(10, Pipe { delay: MS(10), ..Pipe::default() });
                back_after(&mut world, SECS(seconds), sent).await
            });
            println!("row 10: {seconds} s away, then {sent:?}: known after {noticed:?}");
            // A keep-alive probe is sent every two seconds.
            let limit = if sent == Sent::Nothing { MS(2_500) } else { MS(1_000) };
            assert!(noticed <= limit, "{noticed:?}");
        }
    }
}

/// If the new process has another key, node 0 does not recognise its resets. It notices the restart when either
/// of them dials.
#[test]
fn row_10_a_restart_with_another_key_is_noticed_by_a_dial() {
    for sent in [Sent::ItsOwn, Sent::Tells, Sent::Gossip, Sent::Nothing] {
        let noticed = simulate(async || {
            let ca = Ca::new();
            let pipe = Pipe { delay: MS(10), ..Pipe::default() };
            let mut world = CheckedCluster::quic_with(10, 2, pipe, ca.identity(), defaults);
            world.renew(ca.identity());
            back_after(&mut world, MS(200), sent).await
        });
        println!("row 10: another key, then {sent:?}: known after {noticed:?}");
        // An idle connection is silent only after its next keep-alive.
        let limit = if sent == Sent::Nothing { SECS(3) } else { SECS(1) };
        assert!(noticed <= limit, "{noticed:?}");
    }
}

/// Nothing is sent when the node comes back. The next keep-alive probe, at most two seconds later, is answered
/// with a reset.
#[test]
fn row_10_an_idle_association_notices_with_its_next_probe() {
    simulate(async || {
        let mut world = pair(10, Pipe { delay: MS(10), ..Pipe::default() });
        associated(&mut world).await;
        world.kill(1);
        world.start(1);
        let begin = Instant::now();
        loop {
            world.check();
            if let Some((at, _, reason)) = world.nodes[0].life().downs.first() {
                let took = *at - begin;
                println!("row 10: idle: noticed after {took:?}: {reason}");
                assert!(took <= SECS(2) + MS(500), "{took:?}");
                break;
            }
            assert!(begin.elapsed() < SECS(15), "never noticed");
            sleep(MS(10)).await;
        }
        world.tell(0, 1, 10, 100);
        world.quiet(SECS(60)).await;
        world.all_acknowledged();
    });
}

#[test]
fn row_10_a_sender_that_dies_and_comes_back_is_not_taken_for_its_old_life() {
    let run = |seed| {
        simulate(async || {
            let mut world = pair(seed, Pipe { delay: MS(10), ..Pipe::default() });
            associated(&mut world).await;
            world.tell(0, 1, 200, 1_000);
            sleep(MS(5 + seed)).await;
            world.kill(0);
            world.start(0);
            world.tell(0, 1, 200, 1_000);
            world.quiet(SECS(60)).await;
            world.nodes[1].life().sink.count(0, 1)
        })
    };
    let name = "row_10_a_sender_that_dies_and_comes_back_is_not_taken_for_its_old_life";
    let runs = over_seeds(name, 30, run, |_| String::new());
    let cut = runs.iter().filter(|count| **count < 201).count();
    println!("row 10: sender died: in {cut} of {} runs before all had arrived", runs.len());
}
