//! Runs one random path twice, with large packets and without. They must break nothing that survives without them.
//!
//! ```text
//! CLUSTER_QUIC_SEEDS=100 cargo test --all-features --test isolation differential -- --nocapture
//! ```

mod batches;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::bench_support::large_packets_from;
use cluster_quic::observability::LargePackets;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Event, Peer};
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::{Nowhere, ProbedCluster};

const SECOND: Duration = Duration::from_secs(1);

/// Bytes per second. Here that is fast, because simulating more takes long.
const RATE: f64 = 4e6;

#[derive(Debug, Clone, Copy)]
enum Change {
    Loss(f64),
    Mtu(usize),
    /// Bytes per second, and the queue's length in bytes.
    Rate(f64, u64),
    /// The UDP flow between the listening ports is dropped.
    Filter,
}

#[derive(Debug, Clone)]
struct Episode {
    change: Change,
    /// Indexes of the two directions.
    directions: Range<usize>,
    after: Duration,
    lasts: Duration,
}

fn episodes(seed: u64) -> Vec<Episode> {
    let mut random = Random::new(seed);
    let episode = |_| Episode {
        change: match random.below(8) {
            0..4 => Change::Loss(random.pick(&[0.02, 0.05, 0.1, 0.1, 0.15, 0.2])),
            4..6 => Change::Mtu(random.between(1200, 1450) as usize),
            6 => Change::Rate(RATE / random.between(2, 8) as f64, random.pick(&[30_000, 500_000])),
            _ => Change::Filter,
        },
        directions: [0..2, 0..2, 0..1, 1..2][random.below(4)].clone(),
        after: random.millis(1200, 1600),
        lasts: random.millis(1500, 3000),
    };
    (0..2).map(episode).collect()
}

#[derive(Debug, Default, PartialEq)]
struct Harm {
    broken: bool,
    replaced: bool,
    alarms: usize,
    had_large_packets: bool,
    /// Whether either node still had them at the end of the last episode.
    kept_large_packets: bool,
}

fn is_large(peer: &Peer) -> bool {
    peer.stats().link.is_some_and(|link| link.large_packets == LargePackets::InUse)
}

/// A byte stream fills each direction.
async fn run(seed: u64, clean: &Pipe, episodes: Vec<Episode>, large_packets: bool) -> Harm {
    let (world, mut harm) = (ProbedCluster::with_seed(seed), Harm::default());
    let network = world.simulation.network();
    network.enable_offload();
    let config = |config| large_packets_from(config, RATE / 4.0).large_packets(large_packets);
    let [a, b] = [(); 2].map(|()| world.node(config, Arc::new(Nowhere)));
    let pipes = world.join(&a, &b, clean);
    let (peers, mut streams) = ([a.connect(&b).await, b.peer(&a)], JoinSet::new());
    let mut events = [&a, &b].map(|node| node.transport.events());
    for (node, peer) in [&b, &a].into_iter().zip(&peers) {
        let read = async |mut stream| copy(&mut stream, &mut sink()).await.map(drop);
        node.transport.on_stream("bulk", read).unwrap();
        let mut stream = peer.open_stream("bulk").await.unwrap();
        streams.spawn(async move { while stream.write_all(&[7; 65_536]).await.is_ok() {} });
    }
    let flow = [&a, &b].map(|node| ([127, 0, 0, 1], node.address().port()).into());
    for Episode { change, directions, after, lasts } in episodes {
        sleep(after).await;
        harm.had_large_packets |= is_large(&peers[0]);
        for n in directions {
            match change {
                Change::Loss(loss) => network.change(pipes[n], |pipe| pipe.loss = loss),
                Change::Mtu(mtu) => network.change(pipes[n], |pipe| pipe.mtu = mtu),
                Change::Rate(rate, queue) => {
                    network.change(pipes[n], |pipe| (pipe.rate, pipe.queue) = (Some(rate), queue))
                }
                Change::Filter => network.drop_flow((flow[n], flow[1 - n]), true),
            }
        }
        sleep(lasts).await;
        harm.kept_large_packets = peers.iter().any(is_large);
        pipes.iter().for_each(|pipe| network.change(*pipe, |pipe| *pipe = clean.clone()));
    }
    sleep(SECOND / 2).await;
    harm.broken = streams.try_join_next().is_some();
    harm.replaced = peers[0].stats().associations > 1;
    for events in &mut events {
        while let Ok(Some(event)) = timeout(Duration::ZERO, events.recv()).await {
            harm.alarms += usize::from(matches!(event, Event::PeerUnreachable { .. }));
        }
    }
    harm
}

#[test]
fn large_packets_do_no_harm() {
    let lan = Pipe { rate: Some(RATE), queue: 500_000, ..Pipe::default() };
    let both = |seed| {
        [true, false].map(|large| simulate(async || run(seed, &lan, episodes(seed), large).await))
    };
    let runs =
        over_seeds("large_packets_do_no_harm", 6, both, |seed| format!("{:?}", episodes(seed)));
    assert!(
        runs.iter().all(|[with, without]| with.had_large_packets && !without.had_large_packets)
    );
    let mut failed = 0;
    for (seed, [with, without]) in (kit::seeds::only().unwrap_or(0)..).zip(&runs) {
        // The manual allows a brief alarm after a sudden slowdown. It also does so above 20 % loss.
        let is_mild =
            |episode: &Episode| matches!(episode.change, Change::Mtu(_) | Change::Loss(..=0.2));
        let has_false_alarm = with.alarms > without.alarms && episodes(seed).iter().all(is_mild);
        if with.broken || without.broken || with.replaced || without.replaced || has_false_alarm {
            println!("seed {seed}: {:?}\n  with {with:?}\n  without {without:?}", episodes(seed));
            failed += 1;
        }
    }
    assert_eq!(failed, 0);
}

/// Checks that one sudden `change` does no harm, whenever it comes.
fn assert_harmless(test: &str, change: Change, directions: Range<usize>, large_packets: bool) {
    let lan = Pipe { rate: Some(RATE), queue: 500_000, ..Pipe::default() };
    let episode = |seed| {
        let after = Random::new(seed).millis(700, 1000);
        Episode { change, directions: directions.clone(), after, lasts: 2 * SECOND }
    };
    let survives = |seed| {
        let harm = simulate(async || run(seed, &lan, vec![episode(seed)], large_packets).await);
        assert_eq!(harm, Harm { had_large_packets: large_packets, ..Harm::default() });
    };
    over_seeds(test, 24, survives, |seed| format!("{:?}", episode(seed)));
}

#[test]
fn sudden_loss_raises_no_alarm() {
    assert_harmless("sudden_loss_raises_no_alarm", Change::Loss(0.1), 0..2, true);
}

#[test]
fn sudden_heavy_loss_raises_no_alarm() {
    assert_harmless("sudden_heavy_loss_raises_no_alarm", Change::Loss(0.2), 0..2, true);
}

#[test]
fn backlogged_dialler_migrates() {
    assert_harmless("backlogged_dialler_migrates", Change::Filter, 1..2, false);
}

#[test]
fn shrinking_mtu_on_a_lan_needs_no_splitting() {
    assert_harmless("shrinking_mtu_on_a_lan_needs_no_splitting", Change::Mtu(1300), 0..2, false);
}

/// A single large packet may overflow such a queue.
#[test]
fn large_packets_end_behind_a_short_queue() {
    let lan = Pipe { rate: Some(RATE), queue: 500_000, ..Pipe::default() };
    let episode = |seed| {
        let mut random = Random::new(seed);
        let change =
            Change::Rate(RATE / random.pick(&[10.0, 16.0, 32.0]), random.between(8_000, 100_000));
        Episode { change, directions: 0..2, after: random.millis(700, 1000), lasts: 6 * SECOND }
    };
    let ends = |seed| {
        let harm = simulate(async || run(seed, &lan, vec![episode(seed)], true).await);
        assert!(harm.had_large_packets && !harm.kept_large_packets && !harm.replaced, "{harm:?}");
    };
    over_seeds("large_packets_end_behind_a_short_queue", 12, ends, |seed| {
        format!("{:?}", episode(seed))
    });
}

/// The dialler takes the queue for a silence, and tries other ports. The acceptor follows, and its first packets there are lost.
#[test]
fn port_trials_behind_a_full_queue_break_nothing() {
    let lan = Pipe { rate: Some(RATE), queue: 500_000, ..Pipe::default() };
    let episode = |seed| {
        let (change, after) = (Change::Rate(62_500.0, 40_000), Random::new(seed).millis(700, 1000));
        Episode { change, directions: 0..2, after, lasts: 6 * SECOND }
    };
    let survives = |seed| {
        let harm = simulate(async || run(seed, &lan, vec![episode(seed)], true).await);
        assert!(!harm.kept_large_packets && !harm.broken && !harm.replaced, "{harm:?}");
    };
    over_seeds("port_trials_behind_a_full_queue_break_nothing", 50, survives, |seed| {
        format!("{:?}", episode(seed))
    });
}

#[test]
fn shrinking_mtu_breaks_no_stream() {
    let path = |seed| {
        let mut random = Random::new(seed);
        let pipe = Pipe {
            rate: Some(RATE / random.pick(&[4.0, 8.0, 32.0])),
            delay: Duration::from_millis(random.pick(&[0, 10, 25, 50, 100])),
            loss: random.pick(&[0.0, 0.0, 0.01, 0.05]),
            queue: 100_000,
            ..Pipe::default()
        };
        let episode = Episode {
            change: Change::Mtu(random.between(1200, 1440) as usize),
            directions: [0..2, 0..2, 0..1, 1..2][random.below(4)].clone(),
            after: random.millis(3000, 4000),
            lasts: 15 * SECOND,
        };
        (pipe, episode)
    };
    let survives = |seed| {
        for large_packets in [true, false] {
            let (pipe, episode) = path(seed);
            let harm = simulate(async || run(seed, &pipe, vec![episode], large_packets).await);
            assert!(!harm.broken && !harm.replaced, "large packets {large_packets}: {harm:?}");
        }
    };
    // Here the peer waits for an ACK, while the probes are still plain ones in full packets.
    survives(273);
    over_seeds("shrinking_mtu_breaks_no_stream", 20, survives, |seed| format!("{:?}", path(seed)));
}

#[tokio::test(start_paused = true)]
async fn path_that_drops_large_packets_is_reported_with_its_cause() {
    for mtu in [600, 1100] {
        let world = ProbedCluster::new();
        let [a, b] = [(); 2].map(|()| world.node(|config| config, Arc::new(Nowhere)));
        let [there, _] = world.join(&a, &b, &Pipe::default());
        b.transport.on_call("len", async |_, bytes: Vec<u8>| bytes.len()).unwrap();
        let peer = a.connect(&b).await;
        sleep(SECOND).await;
        let mut events = a.transport.events();
        world.simulation.network().change(there, |pipe| pipe.mtu = mtu);
        let call = tokio::spawn(peer.call::<usize>("len", &vec![7_u8; 2000]));
        let event = timeout(5 * SECOND, events.recv()).await.unwrap();
        let Some(Event::PeerUnreachable { reason, .. }) = event else { panic!("{event:?}") };
        assert_eq!(reason.kind(), "small_mtu");
        world.simulation.network().change(there, |pipe| pipe.mtu = 1472);
        assert_eq!(call.await.unwrap(), Ok(2000));
        let event = timeout(SECOND, events.recv()).await.unwrap();
        assert!(matches!(event, Some(Event::PeerReachable { .. })), "{event:?}");
    }
}
