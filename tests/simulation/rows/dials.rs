//! Row 12: both nodes dial at once.

use super::strangers::{hello, lone};
use super::{MS, SECS, pair};
use crate::cluster::{CheckedCluster, socket_address};
use cluster_quic::ConfigBuilder;
use cluster_quic::simulation::unstable::Pipe;
use kit::Random;
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, Hello};
use kit::seeds::{over_seeds, simulate};
use tokio::time::{Instant, sleep};

/// Lets both nodes dial within 30 ms of each other. Returns the number of associations on each side.
async fn race(world: &mut CheckedCluster, random: &mut Random) -> [u64; 2] {
    let first = random.below(2);
    world.tell(first, 1 - first, 5, 100);
    sleep(random.millis(0, 30)).await;
    world.tell(1 - first, first, 5, 100);
    sleep(SECS(3)).await;
    world.quiet(SECS(30)).await;
    assert_eq!(world.all_acknowledged(), 10);
    // One connection is left. It carries the next tells, and no other one is made.
    let before = [world.associations(0, 1), world.associations(1, 0)];
    world.tell(0, 1, 5, 100);
    world.tell(1, 0, 5, 100);
    world.quiet(SECS(30)).await;
    assert!(world.is_connected(0, 1) && world.is_connected(1, 0));
    assert_eq!([world.associations(0, 1), world.associations(1, 0)], before);
    before
}

fn summary(backend: &str, runs: &[[u64; 2]]) {
    let once = runs.iter().filter(|run| **run == [1, 1]).count();
    let most = runs.iter().flatten().max().copied().unwrap_or(0);
    println!(
        "row 12: {backend}: {} races, {once} with one association on both sides, at most {most}",
        runs.len()
    );
    assert!(most <= 2, "superseded at most once");
}

const NAME: &str = "row_12_of_two_dials_at_once_one_association_survives";

#[test]
fn row_12_of_two_dials_at_once_one_association_survives() {
    let runs = over_seeds(
        NAME,
        1_000,
        |seed| {
            simulate(async || {
                let mut random = Random::new(seed);
                let mut world = pair(seed, Pipe::default());
                for (from, to) in [(0, 1), (1, 0)] {
                    let delay = random.millis(0, 20);
                    world.change(from, to, |pipe| pipe.delay = delay);
                }
                race(&mut world, &mut random).await
            })
        },
        |_| "QUIC".into(),
    );
    summary("QUIC", &runs);
}

#[test]
fn row_12_in_process_as_well() {
    let name = "row_12_in_process_as_well";
    let same: fn(ConfigBuilder) -> ConfigBuilder = super::defaults;
    let run = |seed| {
        simulate(async || {
            let mut world = CheckedCluster::in_process(2, same);
            let mut random = Random::new(seed);
            let _ = MS;
            race(&mut world, &mut random).await
        })
    };
    let runs = over_seeds(name, 1_000, run, |_| "in process".into());
    summary("in process", &runs);
}

/// A peer behind a firewall can dial the node, and the node cannot dial it back. When its connection ends, the node
/// begins to dial, and does not let the peer's next connection wait for that.
#[test]
fn row_12_a_peer_that_cannot_be_dialled_is_accepted_at_once() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let certificate = ca.issue(&Claims::default());
        let (from, to) = (socket_address(1), socket_address(0));
        assert!(world.nodes[0].address < world.nodes[1].address, "the node prefers its own dial");
        for attempt in 1..=3 {
            let (_endpoint, connected) =
                raw::dial(world.network(), from, to, &ca, Some(&certificate), ALPN).await;
            let connection = connected.unwrap();
            let begin = Instant::now();
            raw::greet(&connection, &Hello { attempt, ..hello(&world) }).await;
            let _answer = connection.accept_uni().await.unwrap();
            let took = begin.elapsed();
            println!("row 12: connection {attempt} was accepted after {took:?}");
            assert!(took < MS(100), "{took:?}");
            connection.close(3_u32.into(), b"");
            sleep(SECS(1)).await;
        }
    });
}
