//! Calls in random schedules of cuts, lost packets and callers that give up.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{CallError, Peer};
use kit::Random;
use kit::seeds::{over_seeds, simulate};
use tokio::sync::Barrier;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{MS, SECS};
use crate::cluster::CheckedCluster;

const CALLS: usize = 100;

/// How many calls may be under way in each direction.
const PLACES: u32 = 8;

/// What the handlers have seen.
#[derive(Default)]
struct Seen {
    /// How often each call was handled.
    handled: Vec<u32>,
    /// How many handlers run now.
    running: u32,
}

/// Counts a running handler.
struct Running(Arc<Mutex<Seen>>);

impl Running {
    fn start(seen: &Arc<Mutex<Seen>>, call: usize) -> Self {
        let mut now = seen.lock().unwrap();
        now.handled[call] += 1;
        now.running += 1;
        Self(Arc::clone(seen))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.lock().unwrap().running -= 1;
    }
}

fn world(seed: u64, random: &mut Random) -> CheckedCluster {
    let adapt = |config: cluster_quic::ConfigBuilder| {
        let config = config.idle_timeout(MS(1_000)).keep_alive(MS(300)).dial_timeout(MS(1_000));
        config.backoff_min(MS(1)).backoff_max(MS(200)).max_calls(PLACES)
    };
    if seed.is_multiple_of(4) {
        return CheckedCluster::in_process(2, adapt);
    }
    let loss = random.unit() * 0.05;
    CheckedCluster::quic(
        seed,
        2,
        Pipe { delay: random.millis(0, 20), loss, ..Pipe::default() },
        adapt,
    )
}

/// Sets the handlers of both nodes.
fn answer(world: &CheckedCluster, seen: &Arc<Mutex<Seen>>) {
    for node in &world.nodes {
        let (node, seen) = (node.life().transport(), Arc::clone(seen));
        node.on_call("work", move |_: Peer, (call, pause, bytes): (usize, Duration, Vec<u8>)| {
            let running = Running::start(&seen, call);
            async move {
                sleep(pause).await;
                drop(running);
                (call, bytes)
            }
        })
        .unwrap();
        let all = Arc::new(Barrier::new(PLACES as usize));
        node.on_call("meet", move |_: Peer, (): ()| {
            let all = Arc::clone(&all);
            async move {
                all.wait().await;
            }
        })
        .unwrap();
    }
}

/// Returns how many calls were answered.
fn run(seed: u64) -> usize {
    simulate(async || {
        let mut random = Random::new(seed);
        let world = world(seed, &mut random);
        let seen = Arc::new(Mutex::new(Seen { handled: vec![0; CALLS], running: 0 }));
        answer(&world, &seen);
        let mut calls = JoinSet::new();
        for n in 0..CALLS {
            let (from, to) = random.pair(2);
            let bytes = vec![n as u8; random.pick(&[0, 100, 100, 5_000, 5_000, 300_000])];
            let question = (n, random.millis(0, 100), bytes);
            let peer = world.nodes[from].life().peer(to);
            let call = peer.call("work", &question).within(random.millis(1, 3_000));
            let gives_up = random.chance(0.1).then(|| random.millis(0, 200));
            calls.spawn(async move {
                let answer = timeout(gives_up.unwrap_or(SECS(60)), call).await;
                let right = |answer: &(usize, Vec<u8>)| *answer == (question.0, question.2.clone());
                assert!(!matches!(&answer, Ok(Ok(answer)) if !right(answer)), "another's answer");
                (n, answer.ok().map(|answer| answer.map(drop)))
            });
            sleep(random.millis(0, 20)).await;
            if random.chance(0.05) {
                world.nodes[from].life().peer(to).disconnect();
            }
            if random.chance(0.01) {
                world.cut_both(0, 1, true);
                sleep(random.millis(0, 1_500)).await;
                world.cut_both(0, 1, false);
            }
        }
        let mut answered = 0;
        while let Some(ended) = calls.join_next().await {
            let (n, answer): (usize, Option<Result<(), CallError>>) = ended.unwrap();
            let handled = seen.lock().unwrap().handled[n];
            match answer {
                Some(Ok(())) => {
                    assert_eq!(handled, 1, "call {n}");
                    answered += 1;
                }
                Some(Err(error)) if error.is_unhandled() => assert_eq!(handled, 0, "{n}: {error}"),
                _ => assert!(handled <= 1, "call {n}"),
            }
        }
        // Nothing is left behind: no handler runs, and all places are free on both sides.
        world.until("the last handler", SECS(10), |_| seen.lock().unwrap().running == 0).await;
        assert!(seen.lock().unwrap().handled.iter().all(|&times| times <= 1));
        for (from, to) in [(0, 1), (1, 0)] {
            let peer = world.nodes[from].life().peer(to);
            let mut all = JoinSet::new();
            for _ in 0..PLACES {
                all.spawn(peer.call::<()>("meet", &()));
            }
            while let Some(met) = all.join_next().await {
                assert_eq!(met.unwrap(), Ok(()), "from {from}");
            }
        }
        answered
    })
}

#[test]
fn calls_are_answered_or_fail_and_are_never_handled_twice() {
    let name = "calls_are_answered_or_fail_and_are_never_handled_twice";
    let answered: usize = over_seeds(name, 12, run, |_| String::new()).iter().sum();
    println!("{answered} of {} calls were answered", 12 * CALLS);
    assert!(answered > 0);
}
