//! The in-process network's own faults, under a paused clock: cuts, healing, killed nodes, and the
//! same course of events every time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::{LostReason, PeerState};
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, Event, InProcessNetwork, Incarnation,
    SendError, TellSink,
};
use kit::until;
use tokio::time::{Instant, sleep, timeout};

use crate::node::{Node, tell};

/// A node in its life number `incarnation`.
fn life(network: &InProcessNetwork, host: &str, incarnation: u64) -> Node {
    Node::in_process(Config::builder("test").incarnation(incarnation), network, host)
}

fn node(network: &InProcessNetwork, host: &str) -> Node {
    life(network, host, 1)
}

/// A node without handlers.
fn bare(network: &InProcessNetwork, host: &str, config: ConfigBuilder) -> ClusterTransport {
    ClusterTransport::in_process(config.build().unwrap(), network, host).unwrap()
}

/// Sends a tell, and waits until it is acknowledged.
async fn deliver(from: &Node, to: &Address, n: u64) {
    from.tell(to, tell(n)).unwrap();
    from.flush(to).await.unwrap();
}

/// Waits until a dial fails, and returns the reason. None may succeed.
async fn refused(node: &mut Node) -> AssociationError {
    node.event(|event| match event {
        Event::DialFailed { error, .. } => Some(error.clone()),
        Event::PeerUp { .. } => panic!("it was let in"),
        _ => None,
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_silence_and_healing_brings_everything() {
    let network = InProcessNetwork::new();
    let (mut a, b) = (node(&network, "a"), node(&network, "b"));
    let peer = a.to(&b);
    for n in 0..100 {
        peer.tell(tell(n)).unwrap();
    }
    peer.flush().await.unwrap();
    network.cut(a.address(), b.address());
    for n in 100..200 {
        peer.tell(tell(n)).unwrap();
    }
    a.down().await;
    for _ in 0..3 {
        let error = refused(&mut a).await;
        assert!(matches!(error, AssociationError::NoAnswer(_)), "{error}");
    }
    assert!(peer.stats().unreachable_for.unwrap() > Duration::from_secs(10));
    assert_eq!(b.sink.len(), 100);
    network.heal(a.address(), b.address());
    peer.flush().await.unwrap();
    assert_eq!(b.numbers(&a), Vec::from_iter(0..200));
    assert_eq!(peer.stats().state, PeerState::Connected);
    assert_eq!(peer.stats().unreachable_for, None);
    let tells = peer.stats().tells();
    assert_eq!((tells.acknowledged_frames, tells.lost_in_all().frames), (200, 0));
}

/// Otherwise the sender would report a tell as lost that was handled.
#[tokio::test(start_paused = true)]
async fn a_shutdown_waits_for_a_connection_to_acknowledge_a_tell() {
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a"), bare(&network, "b", Config::builder("test")));
    b.on_tell(|_| sleep(Duration::from_secs(2))).unwrap();
    let peer = a.transport.peer(b.address()).unwrap();
    peer.tell(tell(0)).unwrap();
    sleep(Duration::from_secs(1)).await;
    network.cut(a.address(), b.address());
    sleep(Duration::from_millis(100)).await;
    let heals = async {
        sleep(Duration::from_millis(300)).await;
        network.heal(a.address(), b.address());
    };
    let (report, flushed, ()) =
        tokio::join!(b.shutdown(Duration::from_secs(10)), peer.flush(), heals);
    flushed.unwrap();
    assert!(report.is_clean());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_dials_again_at_once() {
    let network = InProcessNetwork::new();
    let minute = Duration::from_secs(60);
    let config = Config::builder("test").backoff_min(minute).backoff_max(minute);
    let (a, b) = (bare(&network, "a", config), node(&network, "b"));
    network.cut(a.address(), b.address());
    let peer = a.peer(b.address()).unwrap();
    peer.tell(tell(0)).unwrap();
    until("a dial has failed", || peer.stats().last_error.is_some()).await;
    network.heal(a.address(), b.address());
    assert!(a.shutdown(Duration::from_secs(2)).await.is_clean());
}

/// Nothing is queued for such a peer, so the node dials it only while a call waits.
#[tokio::test(start_paused = true)]
async fn a_peer_that_only_gets_calls_is_unreachable_for_as_long_as_they_fail() {
    let a = node(&InProcessNetwork::new(), "a");
    let peer = a.transport.peer(&"akka.quic://test@nobody:1".parse().unwrap()).unwrap();
    for _ in 0..12 {
        peer.call::<()>("any", &()).await.unwrap_err();
        sleep(Duration::from_secs(2)).await;
    }
    assert!(peer.stats().unreachable_for.unwrap() > Duration::from_secs(138));
    // The last backoff, and five seconds more.
    sleep(Duration::from_secs(14)).await;
    assert_eq!(peer.stats().unreachable_for, None, "nobody wants it any more");
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_isolated_and_its_address_is_free() {
    let network = InProcessNetwork::new();
    let (a, mut b) = (node(&network, "a"), node(&network, "b"));
    let address = b.address().clone();
    let config = Config::builder("test").build().unwrap();
    assert!(ClusterTransport::in_process(config, &network, "b").is_err());
    deliver(&a, &address, 0).await;
    network.kill(&address);
    // The old process still runs, but reaches nobody.
    let failed = b.event(|event| (*event == Event::SocketFailed).then_some(()));
    timeout(Duration::from_secs(1), failed).await.unwrap();
    b.tell(a.address(), tell(0)).unwrap();
    assert!(timeout(Duration::from_secs(20), b.flush(a.address())).await.is_err());
    let reborn = life(&network, "b", 2);
    deliver(&a, &address, 1).await;
    assert_eq!(reborn.numbers(&a), [1]);
    assert_eq!(a.peer_stats(&address).unwrap().incarnation, Some(Incarnation(2)));
}

/// Where addresses change, dead peers would otherwise fill `max_peers`.
#[tokio::test(start_paused = true)]
async fn a_peer_that_dies_with_gossip_queued_is_forgotten_and_its_successor_gets_none_of_it() {
    let network = InProcessNetwork::new();
    let (mut a, b) = (node(&network, "a"), node(&network, "b"));
    let address = b.address().clone();
    deliver(&a, &address, 0).await;
    network.kill(&address);
    a.down().await;
    a.tell(&address, tell(1)).unwrap();
    a.send_gossip(&address, &1_u64).unwrap();
    let sent = Instant::now();
    let mut last = None;
    while let Some(stats) = a.peer_stats(&address) {
        // `retention`, and the longest wait between two dials.
        assert!(sent.elapsed() < Duration::from_secs(60 + 10 + 1), "still known: {stats:?}");
        last = Some(stats);
        sleep(Duration::from_millis(250)).await;
    }
    let last = last.unwrap();
    assert_eq!((last.gossip.queued, last.gossip.dropped), (0, 1));
    assert_eq!(last.tells().lost(LostReason::Expired).frames, 1, "its figures tell of the loss");

    let mut next = life(&network, "b", 2);
    a.send_gossip(&address, &2_u64).unwrap();
    assert_eq!(next.gossip.recv().await.unwrap().message, 2);
}

#[tokio::test(start_paused = true)]
async fn a_quarantine_refuses_tells_at_once() {
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a"), node(&network, "b"));
    let peer = a.to(&b);
    peer.tell(tell(0)).unwrap();
    peer.flush().await.unwrap();
    peer.quarantine(b.incarnation());
    // Nothing else has run since.
    assert!(matches!(peer.tell(tell(1)), Err(SendError::Quarantined(_))));
    sleep(Duration::from_secs(1)).await;
    let tells = peer.stats().tells();
    assert_eq!((tells.accepted_frames, tells.lost_in_all().frames), (1, 0));
    assert_eq!(b.numbers(&a), [0]);
}

/// A cluster finds out late that a member is dead, and the node may have restarted by then.
#[tokio::test(start_paused = true)]
async fn a_quarantine_of_a_former_life_leaves_the_present_one_alone() {
    let network = InProcessNetwork::new();
    let a = node(&network, "a");
    let b = life(&network, "b", 1);
    let (address, dead) = (b.address().clone(), b.incarnation());
    let peer = a.peer(&address).unwrap();
    peer.connect().await.unwrap();
    network.kill(&address);
    let next = life(&network, "b", 2);
    peer.tell(tell(0)).unwrap();
    peer.flush().await.unwrap();
    peer.quarantine(dead);
    peer.tell(tell(1)).unwrap();
    peer.flush().await.unwrap();
    assert_eq!((next.numbers(&a), peer.stats().quarantined), (vec![0, 1], None));
    assert_eq!(peer.stats().associations, 2, "its connection stands");
}

/// The cluster says of a process that it is dead before this node has met it.
#[tokio::test(start_paused = true)]
async fn a_quarantined_life_is_refused_when_it_comes_for_the_first_time() {
    let network = InProcessNetwork::new();
    let a = node(&network, "a");
    let b = life(&network, "b", 1);
    let address = b.address().clone();
    let peer = a.peer(&address).unwrap();
    peer.connect().await.unwrap();
    peer.quarantine(Incarnation(2));
    peer.quarantine(Incarnation(1));
    assert!(matches!(peer.tell(tell(0)), Err(SendError::Quarantined(_))), "it is an earlier one");
    network.kill(&address);
    let mut b = life(&network, "b", 2);
    b.tell(a.address(), tell(0)).unwrap();
    while refused(&mut b).await != AssociationError::Quarantined {}
    assert_eq!(peer.stats().quarantined, Some(Incarnation(2)));
    network.kill(&address);
    let b = life(&network, "b", 3);
    b.to(&a).connect().await.unwrap();
    peer.tell(tell(0)).unwrap();
    peer.flush().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_older_incarnation_is_refused() {
    let network = InProcessNetwork::new();
    let a = node(&network, "a");
    let b = life(&network, "b", 9);
    let address = b.address().clone();
    deliver(&a, &address, 0).await;
    network.kill(&address);
    let mut old = life(&network, "b", 8);
    old.tell(a.address(), tell(0)).unwrap();
    let text = loop {
        if let AssociationError::Outdated(text) = refused(&mut old).await {
            break text;
        }
    };
    assert!(text.contains("#8 is older than the known #9"), "{text}");
    assert!(old.sink.is_empty());
}

/// A node whose members come and go for years: each that was downed would keep a place, and in the end there
/// would be none.
#[tokio::test(start_paused = true)]
async fn a_quarantined_peer_is_forgotten_and_refused_all_the_same() {
    let network = InProcessNetwork::new();
    let a = Node::in_process(Config::builder("test").max_peers(1), &network, "a");
    let (mut b, c) = (node(&network, "b"), node(&network, "c"));
    let address = b.address().clone();
    deliver(&a, &address, 0).await;
    let forgotten = async || until("it is forgotten", || a.peers().is_empty()).await;
    let dead = b.incarnation();
    a.to(&b).quarantine(dead);
    forgotten().await;
    // There is room for another.
    deliver(&a, c.address(), 0).await;
    c.shutdown(Duration::from_secs(1)).await;
    forgotten().await;
    // Whoever makes it known again: it is refused, and forgotten again.
    for _ in 0..2 {
        b.events = b.transport.events();
        let _ = b.tell(a.address(), tell(1));
        while refused(&mut b).await != AssociationError::Quarantined {}
        let stats = a.peer_stats(&address).unwrap();
        assert_eq!((stats.quarantined, stats.incarnation), (Some(dead), Some(dead)));
        match a.tell(&address, tell(2)) {
            Err(SendError::Quarantined(back)) => assert_eq!(back, tell(2)),
            other => panic!("{other:?}"),
        }
        // Or it would dial on, and be known as long.
        b.to(&a).disconnect();
        network.cut(a.address(), &address);
        forgotten().await;
        network.heal(a.address(), &address);
    }
    assert!(a.sink.is_empty());
    network.kill(&address);
    let reborn = life(&network, "b", 2);
    reborn.to(&a).connect().await.unwrap();
    deliver(&a, &address, 3).await;
    assert_eq!(reborn.numbers(&a), [3]);
    assert_eq!(a.peer_stats(&address).unwrap().quarantined, None);
}

/// The sinks have all blocking threads of the runtime, or the system gives it none.
#[test]
fn lost_tells_come_back_without_a_blocking_thread_of_the_runtime() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    // No system has room for such a thread.
    let runtime = builder.enable_all().start_paused(true).thread_stack_size(1 << 47).build();
    runtime.unwrap().block_on(async {
        let network = InProcessNetwork::new();
        let mut a = node(&network, "a");
        let (sender, letters) = std::sync::mpsc::channel();
        a.on_dead_letter(move |letter| sender.send(letter.tell.to_owned()).unwrap()).unwrap();
        let nobody = Address::new("test", "nobody", 1).unwrap();
        for n in 0..2 {
            a.tell(&nobody, tell(n)).unwrap();
            // The second one, too, is dialled for.
            refused(&mut a).await;
            a.event(|event| matches!(event, Event::TellsLost { .. }).then_some(())).await;
            assert_eq!(letters.recv_timeout(Duration::from_secs(20)).unwrap(), tell(n));
            until("nobody is forgotten", || a.peer_stats(&nobody).is_none()).await;
        }
    });
}

/// What the user gives a node, such as this clock, may panic in the task that drives a peer.
#[tokio::test(start_paused = true)]
async fn a_peer_whose_task_has_panicked_is_met_anew() {
    let network = InProcessNetwork::new();
    let panics = Arc::new(AtomicBool::new(false));
    let now = Arc::clone(&panics);
    let clock = move || {
        assert!(!now.swap(false, Ordering::Relaxed), "on purpose");
        SystemTime::now()
    };
    let a = Node::in_process(Config::builder("test").wall_clock(clock), &network, "a");
    let b = node(&network, "b");
    let peer = a.to(&b);
    peer.connect().await.unwrap();
    panics.store(true, Ordering::Relaxed);
    sleep(Duration::from_secs(1)).await;
    assert!(matches!(peer.tell(tell(0)), Err(SendError::ShuttingDown(_))));
    a.tell(b.address(), tell(1)).unwrap();
    timeout(Duration::from_secs(20), a.flush(b.address())).await.unwrap().unwrap();
    assert_eq!(b.numbers(&a), [1]);
}

/// "As long as it takes."
#[tokio::test(start_paused = true)]
async fn a_deadline_beyond_all_time_is_one() {
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a"), node(&network, "b"));
    a.tell(b.address(), tell(0)).unwrap();
    assert!(a.shutdown(Duration::MAX).await.is_clean());
    assert_eq!(b.numbers(&a), [0]);
}

/// What happens at a node, and when, while the network misbehaves.
async fn course() -> Vec<String> {
    let network = InProcessNetwork::new();
    let (mut a, b) = (node(&network, "a"), node(&network, "b"));
    let begin = Instant::now();
    let peer = a.to(&b);
    for round in 0..20 {
        for n in 0..50 {
            peer.tell(tell(round * 50 + n)).unwrap();
        }
        if round % 3 == 1 {
            network.cut(a.address(), b.address());
        }
        sleep(Duration::from_millis(700)).await;
        network.heal(a.address(), b.address());
    }
    peer.flush().await.unwrap();
    assert_eq!(b.numbers(&a), Vec::from_iter(0..1000));
    let mut log: Vec<_> = a.events_so_far().await.iter().map(|e| format!("{e:?}")).collect();
    log.push(format!("{:?}", begin.elapsed().as_millis()));
    log
}

#[test]
fn the_course_of_events_is_the_same_every_time() {
    let run = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(course())
    };
    let first = run();
    assert!(first.len() > 8, "{first:?}");
    assert_eq!(run(), first);
    assert_eq!(run(), first);
}

/// A runtime waits for its own threads when it ends, so a sink that blocks must have others.
#[test]
fn a_sink_that_blocks_keeps_no_program_from_ending() {
    let begin = std::time::Instant::now();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let network = InProcessNetwork::new();
        let config = Config::builder("test").build().unwrap();
        let a = node(&network, "a");
        let b = ClusterTransport::in_process(config, &network, "b").unwrap();
        let (called, mut calls) = tokio::sync::mpsc::unbounded_channel();
        let sink = move |_: &cluster_quic::Address, _: cluster_quic::raw::RemoteTellRef<'_>| {
            let _ = called.send(());
            std::thread::sleep(Duration::from_secs(60));
        };
        b.on_tell_sink(TellSink::from(Arc::new(sink)).blocking()).unwrap();
        (0..10).for_each(|n| a.tell(b.address(), tell(n)).unwrap());
        calls.recv().await.unwrap();
        b.shutdown(Duration::from_millis(10)).await;
        assert!(calls.try_recv().is_err(), "one call was under way, and no other follows");
    });
    drop(runtime);
    assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
}

/// On several threads, because a subscriber may run at the same moment as the peer's driver.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn after_peer_down_the_lost_association_does_not_count_as_connected() {
    let network = InProcessNetwork::new();
    let ms = Duration::from_millis;
    let node = |host| {
        let config = Config::builder("sys").backoff_min(ms(1)).backoff_max(ms(2)).build().unwrap();
        ClusterTransport::in_process(config, &network, host).unwrap()
    };
    let (a, b) = (node("a"), node("b"));
    let peer = a.peer(b.address()).unwrap();
    let mut events = a.events();
    let mut associations = 0;
    while associations < 300 {
        peer.connect().await.unwrap();
        loop {
            match timeout(ms(20_000), events.recv()).await.expect("an event").expect("a node") {
                Event::PeerUp { .. } => {
                    associations += 1;
                    peer.disconnect();
                }
                Event::PeerDown { .. } => break,
                _ => {}
            }
        }
        // It may have connected again already.
        let now = peer.stats();
        assert!(now.state != PeerState::Connected || now.associations > associations);
    }
}
