//! A connection sends control messages first, then gossip, then calls, then tells.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Feed, Peer};
use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{
    NEVER, Nowhere, Probe, ProbedCluster, ProbedNode, keep_full, narrow, targets, tell,
};
use crate::delays::{Delays, Probes, SMALL};

/// Each gossip message has ten packets. If it took turns with the tells of 16 lanes, each packet would wait for 16
/// others, which takes 20 ms.
#[tokio::test(start_paused = true)]
async fn gossip_goes_before_the_tells_of_all_lanes() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    let mut b = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    let peer = a.connect(&b).await;
    let _tells = keep_full(&peer, &targets(&peer), 16 * 1024);
    let probes = Probes { size: 14_000, every: Duration::from_millis(50), count: 40 };
    Delays::of(probes, &peer, &mut b).await.within(40, 120);
}

/// Without fairness among streams, quinn would continue with the present stream until it has sent everything,
/// whatever its priority is.
#[tokio::test(start_paused = true)]
async fn gossip_goes_before_the_rest_of_a_tell() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let mut b = world.node(|c| c, Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    let peer = a.connect(&b).await;
    let _tells = keep_full(&peer, &targets(&peer)[..1], 1 << 20);
    Delays::of(SMALL, &peer, &mut b).await.within(20, 120);
}

/// The gossip lane is opened when all tell lanes are already full. At 1 Mbit/s a packet takes 12 ms, and a round
/// of 16 lanes 190 ms. It takes 36 to 72 ms with the rule, and 230 to 260 ms without.
#[tokio::test(start_paused = true)]
async fn the_first_gossip_goes_before_what_was_written_earlier() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    let mut b = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    world.join(&a, &b, &Pipe { rate: Some(125_000.0), ..narrow() });
    let peer = a.connect(&b).await;
    let _tells = keep_full(&peer, &targets(&peer), 16 * 1024);
    // Wait until the connection has reached its speed.
    sleep(Duration::from_secs(10)).await;
    assert_eq!(peer.stats().gossip.accepted, 0);
    let first = Probes { size: 200, every: Duration::from_millis(20), count: 1 };
    Delays::of(first, &peer, &mut b).await.within(140, 140);
}

/// The question has two packets. If they took turns with the tells of 16 lanes, they would wait for 32 others.
#[tokio::test(start_paused = true)]
async fn calls_go_before_the_tells_of_all_lanes() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    let b = world.node(|c| c.tell_lanes(16), Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    b.transport.on_call("len", |_: Peer, text: String| async move { text.len() }).unwrap();
    let peer = a.connect(&b).await;
    let _tells = keep_full(&peer, &targets(&peer), 16 * 1024);
    // Wait until the connection has reached its speed.
    sleep(Duration::from_secs(2)).await;
    let mut delays = Vec::new();
    for _ in 0..40 {
        let begin = Instant::now();
        assert_eq!(peer.call::<usize>("len", &"x".repeat(2_000)).await, Ok(2_000));
        delays.push(begin.elapsed());
    }
    delays.sort();
    let (median, longest) = (delays[20], delays[39]);
    assert!(median < Duration::from_millis(35), "{median:?}, at most {longest:?}");
}

/// Two nodes at the ends of a narrow link, which calls from the first one fill until the last value is dropped.
async fn full_of_calls() -> (ProbedNode, ProbedNode, Peer, JoinSet<()>) {
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let b = world.node(|c| c, Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    b.transport.on_call("len", |_: Peer, text: String| async move { text.len() }).unwrap();
    let peer = a.connect(&b).await;
    let mut calls = JoinSet::new();
    for _ in 0..256 {
        let peer = peer.clone();
        calls.spawn(async move {
            let question = "x".repeat(16 * 1024);
            while peer.call::<usize>("len", &question).within(10 * NEVER).await.is_ok() {}
        });
    }
    (a, b, peer, calls)
}

/// Calls fill the link, and gossip arrives as fast as beside tells.
#[tokio::test(start_paused = true)]
async fn gossip_goes_before_calls() {
    let (_a, mut b, peer, _calls) = full_of_calls().await;
    Delays::of(SMALL, &peer, &mut b).await.within(20, 120);
}

/// Calls fill the link for so long that the first tell cannot even open its lane. The peer still gives signs of life, so
/// the connection is not given up.
#[tokio::test(start_paused = true)]
async fn calls_that_fill_the_link_do_not_end_the_connection_of_a_waiting_tell() {
    let (_a, _b, peer, _calls) = full_of_calls().await;
    sleep(Duration::from_secs(2)).await;
    peer.tell(tell("/one", &[])).unwrap();
    sleep(Duration::from_secs(40)).await;
    let stats = peer.stats();
    assert_eq!((stats.associations, stats.last_error), (1, None));
}

/// Acknowledgements to a peer are sent before gossip to it.
#[tokio::test(start_paused = true)]
async fn acknowledgements_go_before_gossip() {
    let world = ProbedCluster::new();
    let a = world.node(|c| c, Arc::new(Nowhere));
    let b = world.node(|c| c.gossip_budget(8 << 20), Arc::new(Nowhere));
    world.join(&a, &b, &narrow());
    let (ab, ba) = (a.connect(&b).await, b.connect(&a).await);
    // This gossip takes three seconds to send.
    for n in 0..400 {
        ba.send_gossip(&Probe::new(n, 10_000)).unwrap();
    }
    for _ in 0..20 {
        let begin = Instant::now();
        ab.tell(tell("/user/t", &[])).unwrap();
        ab.flush().await.unwrap();
        let took = begin.elapsed();
        assert!(took < Duration::from_millis(100), "acknowledged after {took:?}");
    }
    assert!(ba.stats().gossip.queued > 0 || a.gossip.len() < 400, "gossip is still under way");
}

/// Sixteen items of 0.2 s each are queued at any time.
#[tokio::test(start_paused = true)]
async fn a_new_subscription_overtakes_the_items_of_others() {
    const BLOBS: Feed<usize, String> = Feed::new("blobs");
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.node(|c| c, Arc::new(Nowhere)));
    world.join(&a, &b, &narrow());
    BLOBS.serve(&b.transport, |_, len| async move { Ok(stream::repeat("x".repeat(len))) }).unwrap();
    let (to, mut readers) = (b.transport.address(), JoinSet::new());
    for _ in 0..16 {
        readers.spawn(BLOBS.subscribe(&a.transport, to, &250_000).await.unwrap().count());
    }
    sleep(Duration::from_secs(2)).await;
    let begin = Instant::now();
    let _new = BLOBS.subscribe(&a.transport, to, &1).await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(1), "{:?}", begin.elapsed());
}
