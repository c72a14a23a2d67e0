//! A busy target has a lane of its own, and its tells keep their order whichever lanes they take.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::bench_support::{lane_of, present_lane};
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{ClusterTransport, Config, Received, RemoteTell, Topic};
use futures_util::future::join_all;
use kit::seeds::{over_seeds, simulate};
use kit::{Log, Random};
use tokio::time::{Instant, sleep};

use crate::node::in_process;

const MS: fn(u64) -> Duration = Duration::from_millis;

/// Paths that all prefer the same lane.
fn colliding(count: usize) -> Vec<String> {
    (0..).map(|n| format!("/{n}")).filter(|path| lane_of(path, 8) == 0).take(count).collect()
}

fn numbered(target: &str, number: u64, handler_millis: u64) -> RemoteTell {
    RemoteTell::new(target, "", [number, handler_millis].map(u64::to_le_bytes).concat())
}

/// What the handlers of [`numbered`] tells have seen.
#[derive(Default)]
struct Seen {
    numbers: BTreeMap<String, Vec<u64>>,
    running: BTreeSet<String>,
    overlaps: usize,
}

impl Seen {
    fn at(node: &ClusterTransport) -> Arc<Mutex<Self>> {
        let seen = Arc::<Mutex<Self>>::default();
        let shared = Arc::clone(&seen);
        let handler = move |tell: Received| {
            let [number, millis] =
                [0, 1].map(|n| u64::from_le_bytes(tell.payload().as_chunks().0[n]));
            let (seen, mut now) = (Arc::clone(&shared), shared.lock().unwrap());
            now.numbers.entry(tell.target_path().into()).or_default().push(number);
            now.overlaps += usize::from(!now.running.insert(tell.target_path().into()));
            async move {
                if millis > 0 {
                    sleep(MS(millis)).await;
                }
                seen.lock().unwrap().running.remove(tell.target_path());
            }
        };
        node.on_tell(handler).unwrap();
        seen
    }

    /// Returns how many tells were handled.
    fn assert_in_order(&self) -> usize {
        assert_eq!(self.overlaps, 0, "one target was in two handlers at once");
        for (target, numbers) in &self.numbers {
            assert!(numbers.is_sorted_by(|a, b| a < b), "{target}: {numbers:?}");
        }
        self.numbers.values().map(Vec::len).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_topic_delays_no_other() {
    const AUDIT: Topic<u32> = Topic::new("audit/log");
    const EVICT: Topic<u32> = Topic::new("cache/evict");
    assert_eq!(lane_of(AUDIT.name(), 8), lane_of(EVICT.name(), 8));
    let [a, b] = in_process(|config| config);
    AUDIT.serve(&b, |_, _| sleep(MS(10))).and(EVICT.serve(&b, async |_, _| {})).unwrap();
    (0..2000).for_each(|n| AUDIT.tell(&a, b.address(), &n).unwrap());
    let begun = Instant::now();
    assert_eq!(EVICT.broadcast(&a, [b.address()], &7).await, []);
    assert!(begun.elapsed() < MS(50));
}

#[tokio::test(start_paused = true)]
async fn seven_full_lanes_refuse_and_delay_no_other_target() {
    let (log, _guard) = Log::begin(tracing::Level::WARN);
    let [a, b] = in_process(|config| config);
    let (peer, seen, stuck) = (a.peer(b.address()).unwrap(), Seen::at(&b), colliding(7));
    for target in &stuck {
        b.on_tell_at(target, |_| pending::<()>()).unwrap();
        let tell = RemoteTell::new(target, "", vec![0; 60_000]);
        while peer.tell(&tell).is_ok() {}
    }
    for n in 0..20 {
        peer.tell(RemoteTell::new(format!("quick/{n}"), "", vec![0; 1 << 20])).unwrap();
    }
    sleep(MS(100)).await;
    assert_eq!(seen.lock().unwrap().assert_in_order(), 20);
    sleep(MS(60_000)).await;
    assert!(log.text().contains(&format!("target_path={:?}", stuck[3])), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn many_targets_avoid_a_lane_with_one_stuck_tell() {
    for (targets, most_delayed) in [(100, 0), (20_000, 2 * 20_000 / 512)] {
        let [a, b] = in_process(|config| config);
        let (peer, seen) = (a.peer(b.address()).unwrap(), Seen::at(&b));
        peer.tell(numbered("stuck", 0, 1_000_000)).unwrap();
        sleep(MS(100)).await;
        (0..targets).for_each(|n| peer.tell(numbered(&format!("/{n}"), 0, 0)).unwrap());
        sleep(MS(100)).await;
        let delayed = targets + 1 - seen.lock().unwrap().assert_in_order();
        assert!(delayed <= most_delayed, "{delayed} of {targets}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_lane_orders_all_targets() {
    let [a, b] = in_process(|config| config.tell_lanes(1));
    let (sender, mut tells) = tokio::sync::mpsc::unbounded_channel();
    b.on_tell(move |tell| std::future::ready(sender.send(tell))).unwrap();
    (0..2000).for_each(|n| a.tell(b.address(), numbered(&n.to_string(), n, 0)).unwrap());
    for n in 0..2000 {
        assert_eq!(tells.recv().await.unwrap().target_path(), n.to_string());
    }
}

/// The lane runs empty while a sender still waits for it, so a later sender could take another one.
#[tokio::test(start_paused = true)]
async fn a_waiting_sender_is_not_overtaken() {
    let [a, b] = in_process(|config| config.lane_budget(64 * 1024));
    let (peer, seen) = (a.peer(b.address()).unwrap(), Seen::at(&b));
    peer.tell(RemoteTell::new("t", "", vec![0; 64 * 1024])).unwrap();
    let [mut first, second] = [1, 2].map(|n| Box::pin(peer.tell_when_ready(numbered("t", n, 0))));
    assert!(futures_util::FutureExt::now_or_never(&mut first).is_none());
    peer.flush().await.unwrap();
    let (second, first) = tokio::join!(second, async {
        sleep(MS(100)).await;
        first.await
    });
    first.and(second).unwrap();
    peer.flush().await.unwrap();
    assert_eq!(seen.lock().unwrap().numbers["t"], [0, 1, 2]);
}

/// Threads take turns with each target, while they race with the other targets for the lanes and the entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn threads_keep_the_order_of_each_target() {
    const TELLS_PER_THREAD: usize = 10_000;
    for targets in [6, 1000] {
        let [a, b] = in_process(|config| config);
        let (peer, seen) = (a.peer(b.address()).unwrap(), Seen::at(&b));
        let targets: Arc<[_]> =
            colliding(targets).into_iter().map(|path| (path, Mutex::new(0..))).collect();
        let send = |seed| {
            let (peer, targets, mut random) =
                (peer.clone(), Arc::clone(&targets), Random::new(seed));
            tokio::spawn(async move {
                for _ in 0..TELLS_PER_THREAD {
                    tokio::task::yield_now().await;
                    let (path, numbers) = &targets[random.below(targets.len())];
                    let mut numbers = numbers.lock().unwrap();
                    peer.tell(numbered(path, numbers.next().unwrap(), 0)).unwrap();
                }
            })
        };
        join_all((0..4).map(send)).await;
        peer.flush().await.unwrap();
        assert_eq!(seen.lock().unwrap().assert_in_order(), 4 * TELLS_PER_THREAD);
    }
}

fn start(simulation: &Simulation, host: &str) -> ClusterTransport {
    let config = Config::builder("test").retention(MS(2000));
    simulation.start(config.build().unwrap(), host).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_restarted_sender_waits_only_for_the_same_target() {
    let simulation = Simulation::new(1, Link::new());
    let [a, b] = ["a", "b"].map(|host| start(&simulation, host));
    let (seen, paths) = (Seen::at(&b), colliding(2));
    // The second path has to leave the lane that it prefers.
    a.tell(b.address(), numbered(&paths[0], 0, 0)).unwrap();
    a.tell(b.address(), numbered(&paths[1], 0, 10_000)).unwrap();
    sleep(MS(1000)).await;
    // This one gets the lane whose handler is stuck.
    let stuck = present_lane(&a.peer(b.address()).unwrap(), &paths[1]);
    let other = (0..).map(|n| format!("other/{n}")).find(|path| lane_of(path, 8) == stuck).unwrap();
    simulation.crash(a.address());
    let a = start(&simulation, "a");
    [&paths[1], &other].iter().for_each(|path| a.tell(b.address(), numbered(path, 1, 0)).unwrap());
    sleep(MS(1000)).await;
    assert_eq!(seen.lock().unwrap().numbers[&other], [1]);
    a.flush(b.address()).await.unwrap();
    assert_eq!(seen.lock().unwrap().assert_in_order(), 4);
}

/// Each process leaves one handler stuck.
#[tokio::test(start_paused = true)]
async fn restarts_keep_the_order_of_one_lane_and_pile_up_no_handlers() {
    for (lanes, handlers) in [(1, 1), (8, 2)] {
        let simulation = Simulation::new(1, Link::new());
        let b = start(&simulation, "b");
        let seen = Seen::at(&b);
        for path in colliding(4) {
            let config = Config::builder("test").tell_lanes(lanes).build().unwrap();
            let a = simulation.start(config, "a").unwrap();
            a.tell(b.address(), numbered(&path, 0, 100_000)).unwrap();
            sleep(MS(1000)).await;
            simulation.crash(a.address());
        }
        assert_eq!(seen.lock().unwrap().running.len(), handlers, "{lanes} lanes");
    }
}

/// Both send more than once in a round trip, so neither is ever without an unacknowledged tell.
#[tokio::test(start_paused = true)]
async fn steady_targets_stop_sharing_a_lane() {
    let simulation = Simulation::new(1, Link::new().delay(MS(10)));
    let [a, b] = ["a", "b"].map(|host| start(&simulation, host));
    let (peer, seen, steady) = (a.peer(b.address()).unwrap(), Seen::at(&b), colliding(2));
    peer.tell(numbered(&steady[0], 0, 0)).unwrap();
    (0..7).for_each(|n| peer.tell(numbered(&format!("only-once/{n}"), 0, 0)).unwrap());
    let mut shared = Vec::new();
    for n in 1..40 {
        // The old lane has a backlog, which the new one must not overtake.
        steady.iter().rev().for_each(|target| peer.tell(numbered(target, n, 8)).unwrap());
        shared.push(present_lane(&peer, &steady[0]) == present_lane(&peer, &steady[1]));
        sleep(MS(10)).await;
    }
    shared.dedup();
    assert_eq!(shared, [true, false]);
    peer.flush().await.unwrap();
    assert_eq!(seen.lock().unwrap().assert_in_order(), 8 + 2 * 39);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_lane_is_avoided_after_its_tell_has_expired() {
    for lost_on_the_way in [0, 7] {
        let simulation = Simulation::new(1, Link::new());
        let [a, b] = ["a", "b"].map(|host| start(&simulation, host));
        let (peer, seen) = (a.peer(b.address()).unwrap(), Seen::at(&b));
        peer.tell(numbered("stuck", 0, 1_000_000)).unwrap();
        sleep(MS(500)).await;
        simulation.partition(a.address(), b.address());
        (0..lost_on_the_way).for_each(|n| peer.tell(numbered(&format!("lost/{n}"), 0, 0)).unwrap());
        sleep(MS(60_000)).await;
        simulation.heal(a.address(), b.address());
        sleep(MS(10_000)).await;
        peer.connect().await.unwrap();
        (0..20).for_each(|n| peer.tell(numbered(&format!("quick/{n}"), 0, 0)).unwrap());
        sleep(MS(500)).await;
        assert_eq!(seen.lock().unwrap().assert_in_order(), 21);
    }
}

/// Sends to targets with slow and quick handlers, between random faults. Returns how often a target has changed its lane.
async fn send_through_faults(seed: u64) -> usize {
    let (simulation, mut random) =
        (Simulation::new(seed, Link::new().loss(0.02)), Random::new(seed));
    let [mut a, mut b] = ["a", "b"].map(|host| start(&simulation, host));
    let (mut lives, targets) = (vec![Seen::at(&b)], colliding(random.pick(&[3, 6, 20])));
    let (mut lanes, mut moves, mut numbers) = (BTreeMap::new(), 0, 0..);
    // The tells that their sender has neither reported lost, nor taken into a crash.
    let mut acknowledged = 0;
    let mut peer = a.peer(b.address()).unwrap();
    for _ in 0..25 {
        for number in numbers.by_ref().take(random.below(12)) {
            let target = &targets[random.below(targets.len())];
            // The longest handler outlasts the expiry of its tell.
            let millis = if random.chance(0.03) { 30_000 } else { random.pick(&[0, 0, 0, 5, 100]) };
            peer.tell(numbered(target, number, millis)).unwrap();
            let lane = present_lane(&peer, target);
            moves += usize::from(lanes.insert(target, lane).is_some_and(|last| last != lane));
        }
        sleep(MS(random.pick(&[0, 2, 30, 1000]))).await;
        match random.below(16) {
            0 | 1 => peer.disconnect(),
            2 | 3 => {
                simulation.partition(a.address(), b.address());
                sleep(MS(random.pick(&[500, 15_000]))).await;
                simulation.heal(a.address(), b.address());
            }
            4 => {
                acknowledged += peer.stats().tells().acknowledged_frames;
                simulation.crash(a.address());
                a = start(&simulation, "a");
                peer = a.peer(b.address()).unwrap();
            }
            5 => {
                simulation.crash(b.address());
                b = start(&simulation, "b");
                lives.push(Seen::at(&b));
            }
            _ => {}
        }
    }
    let _ = peer.flush().await;
    acknowledged += peer.stats().tells().acknowledged_frames;
    let mut all = Seen::default();
    for life in lives.iter().map(|life| life.lock().unwrap()) {
        all.overlaps += life.overlaps;
        for (target, numbers) in &life.numbers {
            all.numbers.entry(target.clone()).or_default().extend(numbers);
        }
    }
    assert!(all.assert_in_order() as u64 >= acknowledged && peer.stats().is_balanced());
    moves
}

#[test]
fn order_holds_through_reconnects_restarts_and_expiry() {
    let run = |seed| simulate(async || send_through_faults(seed).await);
    let moves = over_seeds("order_holds_through", 60, run, |_| String::new());
    assert!(moves.iter().sum::<usize>() > moves.len(), "{moves:?}");
}
