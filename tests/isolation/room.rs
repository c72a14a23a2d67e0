//! Blocked lanes and unreachable peers do not use up the budgets that other lanes and peers need.

use std::future::Future;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use kit::until;
use tokio::runtime::Builder;
use tokio::time::{Instant, timeout};

use crate::cluster::{NEVER, Nowhere, ProbedCluster, fill, narrow, targets, tell};
use crate::gate::Gate;

/// The smallest budget that a peer or a node can have.
const BUDGET: usize = (16 << 20) + (64 << 10);

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test in simulated time on a thread of its own, so that a call which never yields fails the test
/// instead of hanging it.
fn watched<F: Future<Output = ()>>(test: impl FnOnce() -> F + Send + 'static) {
    let (ended, end) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        runtime.unwrap().block_on(test());
        ended.send(())
    });
    let hangs = end.recv_timeout(3 * NEVER) == Err(mpsc::RecvTimeoutError::Timeout);
    assert!(!hangs, "the test's thread never yields");
    thread.join().unwrap().unwrap();
}

#[test]
fn a_call_that_waits_for_the_node_s_budget_can_time_out() {
    watched(|| async {
        let world = ProbedCluster::new();
        let a = world.node(|c| c.node_budget(BUDGET), Arc::new(Nowhere));
        let gone = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
        let [first, second] = gone.each_ref().map(|node| {
            world.join(&a, node, &Pipe { cut: true, ..narrow() });
            a.peer(node)
        });
        let target = [String::from("/user/t")];
        fill(&first, &target, 16 * 1024);
        fill(&second, &target, 16 * 1024);
        let begin = Instant::now();
        let call = second.tell_when_ready(tell(&target[0], &[0x5a; 16 * 1024]));
        assert!(timeout(SECOND, call).await.is_err(), "there is no room");
        assert!(begin.elapsed() < SECOND * 11 / 10, "{:?}", begin.elapsed());
    });
}

/// Seven lanes always have more to send than their peer's budget allows, and the sink blocks for them.
#[tokio::test]
async fn a_small_tell_on_an_idle_lane_is_always_taken() {
    let world = ProbedCluster::new();
    let (sink, mut hold) = Gate::closed(None);
    let a = world.node(|c| c.peer_budget(BUDGET), Arc::new(Nowhere));
    let b = world.node(|c| c, sink);
    let peer = a.connect(&b).await;
    let targets = targets(&peer);
    let (idle, busy) = targets.split_first().unwrap();
    for target in busy {
        peer.tell(cluster_quic::raw::RemoteTellRef { manifest: "block", ..tell(target, &[]) })
            .unwrap();
    }
    hold.blocks(busy.len()).await;
    fill(&peer, busy, 1000);
    for n in 0..200 {
        let taken = peer.tell(tell(idle, &[0x5a; 10]));
        assert!(taken.is_ok(), "tell {n}: {taken:?}");
        until("it is acknowledged", || peer.stats().lanes[0].1.pending_frames() == 0).await;
    }
    hold.still_blocks();
}

/// Two of three peers are cut off, and what waits for them takes all that they may have of the node's budget.
#[test]
fn tells_to_a_healthy_peer_go_on_while_others_are_gone() {
    watched(|| async {
        let world = ProbedCluster::new();
        let a = world.node(|c| c.node_budget(BUDGET), Arc::new(Nowhere));
        let nodes = [(); 3].map(|()| world.node(|c| c, Arc::new(Nowhere)));
        let healthy = a.connect(&nodes[0]).await;
        let gone = nodes[1..].iter().map(|node| {
            world.join(&a, node, &Pipe { cut: true, ..narrow() });
            let peer = a.peer(node);
            fill(&peer, &targets(&peer), 16 * 1024);
        });
        gone.for_each(drop);
        assert!((BUDGET * 3 / 4..BUDGET).contains(&a.transport.held_bytes()));
        // Send many times the 64 KiB that a lane may always hold.
        for n in 0..1000 {
            let sent = healthy.tell_when_ready(tell("/user/t", &[0x5a; 1000]));
            let Ok(sent) = timeout(SECOND, sent).await else { panic!("tell {n} waits") };
            sent.unwrap();
        }
        timeout(SECOND, healthy.flush()).await.expect("they arrive").unwrap();
    });
}
