//! Sinks that block do not delay gossip or other lanes. Most of these tests run in real time, because the
//! simulated clock would jump while a thread blocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cluster_quic::raw::RemoteTellRef;
use cluster_quic::{Event, Peer, Received, TellSink};
use kit::until;
use tokio::task::JoinSet;
use tokio::time::{Instant, advance, pause, resume, sleep, sleep_until, timeout};

use crate::cluster::{Nowhere, Probe, ProbedCluster, ProbedNode, fill, targets, tell};
use crate::gate::Gate;

const WINDOW: u64 = 64 * 1024;

fn block(target_path: &str) -> RemoteTellRef<'_> {
    RemoteTellRef { target_path, manifest: "block", payload: &[], sender_path: None }
}

/// Waits until the peer accepts nothing more in this lane, because the window is full.
async fn stalled(peer: &Peer, lane: usize) {
    let in_flight = || peer.stats().lanes[lane].1.in_flight_bytes;
    until("a stalled lane", || in_flight() >= WINDOW).await;
}

fn pair(world: &ProbedCluster, sink: TellSink) -> (ProbedNode, ProbedNode) {
    let a = world.node(|c| c.tell_lanes(16).lane_budget(1 << 20), Arc::new(Nowhere));
    let b = world.node(|c| c.tell_lanes(16).stream_window(WINDOW), sink);
    (a, b)
}

/// The runtime has a single thread. A sink that ran on it would block everything.
#[tokio::test]
async fn sinks_that_block_in_every_lane_delay_no_gossip() {
    let world = ProbedCluster::new();
    let (sink, mut hold) = Gate::closed(None);
    let (a, mut b) = pair(&world, sink);
    let peer = a.connect(&b).await;
    let targets = targets(&peer);
    for target in &targets {
        peer.tell(block(target)).unwrap();
    }
    hold.blocks(targets.len()).await;
    fill(&peer, &targets, 1000);
    for lane in 0..targets.len() {
        stalled(&peer, lane).await;
    }
    peer.send_gossip(&Probe::new(1, 200)).unwrap();
    assert_eq!(b.gossip("while every sink blocks").await, 1);
    hold.still_blocks();
}

/// One lane is completely full. Gossip and the other lanes must continue.
#[tokio::test]
async fn a_lane_that_stands_still_delays_no_other() {
    let world = ProbedCluster::new();
    let (sink, mut hold) = Gate::closed(None);
    let (a, mut b) = pair(&world, sink);
    let peer = a.connect(&b).await;
    let targets = targets(&peer);
    peer.tell(block(&targets[0])).unwrap();
    hold.blocks(1).await;
    fill(&peer, &targets[..1], 1000);
    stalled(&peer, 0).await;
    peer.send_gossip(&Probe::new(1, 200)).unwrap();
    assert_eq!(b.gossip("while a lane stands still").await, 1);
    for (lane, target) in targets.iter().enumerate().skip(1) {
        let acknowledged = || peer.stats().lanes[lane].1.pending_frames() == 0;
        // Send more than the window, so that the receiver has to extend it.
        for _ in 0..3 {
            let payload = vec![0x5a; WINDOW as usize];
            peer.tell(tell(target, &payload)).unwrap();
        }
        until("another lane's tells are acknowledged", acknowledged).await;
    }
    hold.still_blocks();
}

/// The runtime's only blocking thread is taken, and a sink blocks too.
#[test]
fn gossip_needs_no_blocking_thread() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let world = ProbedCluster::new();
        let (sink, mut hold) = Gate::closed(None);
        let (a, mut b) = pair(&world, sink);
        let peer = a.connect(&b).await;
        let targets = targets(&peer);
        peer.tell(block(&targets[0])).unwrap();
        hold.blocks(1).await;
        // Sinks block on threads of their own, so the test takes the runtime's.
        let (_release, held) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv());
        peer.send_gossip(&Probe::new(1, 200)).unwrap();
        assert_eq!(b.gossip("while the only blocking thread is held").await, 1);
        hold.still_blocks();
    });
}

/// Advances the simulated clock in small steps until the result is dropped. Otherwise the clock would jump to the next timer
/// whenever all tasks wait, although threads still work.
fn keep_time_going() -> JoinSet<()> {
    let mut clock = JoinSet::new();
    clock.spawn(async {
        loop {
            // All tasks that are ready run once in each step.
            advance(Duration::from_millis(10)).await;
        }
    });
    clock
}

/// A peer that ignores tells is given up after 30 s. A peer whose sinks block for 70 s must not be.
#[tokio::test(start_paused = true)]
async fn sinks_that_block_for_longer_than_a_silence_cost_nothing() {
    const BUDGET: u64 = 256 * 1024;
    let world = ProbedCluster::new();
    let (sink, mut hold) = Gate::closed(None);
    let a = world.node(|c| c.tell_lanes(4).lane_budget(BUDGET as usize), Arc::new(Nowhere));
    let mut b = world.node(|c| c.tell_lanes(4).stream_window(WINDOW), sink);
    let (mut events, mut b_events) = (a.transport.events(), b.transport.events());
    let peer = a.connect(&b).await;
    let targets = targets(&peer);
    for target in &targets {
        peer.tell(block(target)).unwrap();
    }
    // Threads do not keep simulated time from passing.
    resume();
    hold.blocks(targets.len()).await;
    pause();
    let clock = keep_time_going();
    fill(&peer, &targets, 1000);
    for lane in 0..targets.len() {
        stalled(&peer, lane).await;
    }
    let accepted = peer.stats().tells().accepted_frames;
    let begin = Instant::now();
    let mut slowest = Duration::ZERO;
    for second in 1..=70 {
        sleep_until(begin + Duration::from_secs(second)).await;
        let sent = Instant::now();
        peer.send_gossip(&Probe::new(second as usize, 200)).unwrap();
        assert_eq!(b.gossip("while every sink blocks").await, second as usize);
        slowest = slowest.max(sent.elapsed());
        // Each lane stays full, but never holds more than its budget.
        fill(&peer, &targets, 1000);
        for (lane, figures) in peer.stats().lanes {
            let held = figures.queued_bytes + figures.in_flight_bytes;
            assert!((BUDGET - 2048..=BUDGET).contains(&held), "{lane}: {held} bytes");
        }
    }
    hold.still_blocks();
    assert_eq!(peer.stats().tells().accepted_frames, accepted, "no room for another");
    println!("row 15: sinks blocked for 70 s: gossip took {slowest:?} at most");
    assert!(slowest < Duration::from_millis(500), "{slowest:?}");
    drop((hold, clock));
    resume();
    timeout(Duration::from_secs(60), peer.flush()).await.expect("acknowledgements").unwrap();
    let stats = peer.stats();
    let tells = stats.tells();
    assert_eq!((tells.acknowledged_frames, tells.lost_in_all().frames), (accepted, 0));
    assert_eq!(stats.associations, 1);
    for events in [&mut events, &mut b_events] {
        while let Ok(event) = timeout(Duration::ZERO, events.recv()).await {
            let over = matches!(event, Some(Event::PeerDown { .. } | Event::TellsLost { .. }));
            assert!(!over, "{event:?}");
        }
    }
}

/// A handler that waits for a minute delays only its own lane, although all lanes and gossip share one thread.
#[tokio::test(start_paused = true)]
async fn a_handler_that_waits_delays_its_own_lane_alone() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c.tell_lanes(4), Arc::new(Nowhere));
    let mut b = world.silent(|c| c);
    let handled = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&handled);
    b.transport
        .on_tell(move |tell: Received| {
            let count = Arc::clone(&count);
            async move {
                if tell.manifest() == "block" {
                    sleep(Duration::from_secs(60)).await;
                }
                count.fetch_add(tell.payload().len(), Ordering::Relaxed);
            }
        })
        .unwrap();
    let peer = a.connect(&b).await;
    let targets = targets(&peer);
    let begin = Instant::now();
    peer.tell(block(&targets[0])).unwrap();
    for target in &targets[1..] {
        (0..10).for_each(|_| peer.tell(tell(target, &[0x5a])).unwrap());
    }
    peer.send_gossip(&Probe::new(1, 200)).unwrap();
    assert_eq!(b.gossip("while a handler waits").await, 1);
    until("the other lanes' tells are handled", || handled.load(Ordering::Relaxed) == 30).await;
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
    peer.flush().await.unwrap();
    assert!(begin.elapsed() >= Duration::from_secs(60), "{:?}", begin.elapsed());
}
