//! The failure detector reports a silent peer at once, and no busy one.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use cluster_quic::simulation::unstable::{Jitter, Pipe};
use cluster_quic::{CallError, Event, Peer};
use kit::until;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Nowhere, ProbedCluster, ProbedNode, keep_full, narrow, targets, tell};

const SECOND: Duration = Duration::from_secs(1);

fn pair(world: &ProbedCluster) -> [ProbedNode; 2] {
    [(); 2].map(|()| {
        let node = world.node(|config| config, Arc::new(Nowhere));
        node.transport.on_call("echo", |_, n: u8| async move { n }).unwrap();
        node.transport.on_call("hang", |_, (): ()| pending::<()>()).unwrap();
        node
    })
}

async fn drain(events: &mut Events) -> Vec<Event> {
    let mut all = Vec::new();
    while let Ok(Some(event)) = timeout(Duration::ZERO, events.recv()).await {
        all.push(event);
    }
    all
}

async fn fails_fast(peer: &Peer, name: &str) -> (AssociationError, bool, Duration) {
    let begin = Instant::now();
    let error = peer.call::<()>(name, &()).fail_fast().await.unwrap_err();
    let CallError::Unreachable { reason, .. } = &error else { panic!("{error}") };
    (reason.clone(), error.is_unhandled(), begin.elapsed())
}

#[tokio::test(start_paused = true)]
async fn a_silent_peer_is_reported_within_a_second_and_nothing_is_closed_or_lost() {
    // Both directions or one, with a backlog or with a single tell, at different times between two ticks.
    for (ways, busy, phase) in
        [(0..2, true, 0), (0..1, true, 70), (1..2, false, 140), (0..2, false, 240)]
    {
        let world = ProbedCluster::new();
        let [a, b] = pair(&world);
        let pipes = world.join(&a, &b, &Pipe { delay: SECOND / 1000, ..narrow() });
        let peer = a.connect(&b).await;
        let load = busy.then(|| keep_full(&peer, &targets(&peer)[..1], 1000));
        sleep(SECOND + Duration::from_millis(phase)).await;
        let mut events = a.transport.events();
        let partition = |on| {
            for pipe in &pipes[ways.clone()] {
                world.simulation.network().change(*pipe, |pipe| pipe.cut = on);
            }
        };
        partition(true);
        peer.tell(tell("/one", b"")).unwrap();
        let took = until("unreachable", || !peer.is_reachable()).await;
        assert!(took < SECOND, "{took:?}");
        sleep(SECOND).await;
        partition(false);
        drop(load);
        peer.flush().await.unwrap();
        until("reachable", || peer.is_reachable()).await;
        let events = drain(&mut events).await;
        let expected = matches!(
            events[..],
            [
                Event::PeerUnreachable { reason: AssociationError::Silent(_), .. },
                Event::PeerReachable { .. }
            ]
        );
        assert!(expected, "{events:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_earlier_stall_does_not_delay_the_alarm() {
    for stall in [400, 3000, 8000].map(Duration::from_millis) {
        let world = ProbedCluster::new();
        let [a, b] = pair(&world);
        let [there, _] = world.join(&a, &b, &Pipe::default());
        let network = world.simulation.network();
        let peer = a.connect(&b).await;
        sleep(SECOND).await;
        // One packet waits in the peer's socket, which drops the others.
        network.change(there, |pipe| pipe.delay = stall);
        peer.tell(tell("/one", b"")).unwrap();
        sleep(SECOND / 1000).await;
        network.change(there, |pipe| pipe.cut = true);
        sleep(stall).await;
        network.change(there, |pipe| *pipe = Pipe::default());
        peer.flush().await.unwrap();
        sleep(2 * SECOND).await;
        assert!(peer.is_reachable());
        network.change(there, |pipe| pipe.cut = true);
        peer.tell(tell("/two", b"")).unwrap();
        let took = until("unreachable", || !peer.is_reachable()).await;
        assert!(took < SECOND, "{took:?} after a stall of {stall:?}");
    }
}

/// `CLUSTER_QUIC_MINUTES=60` runs each link for an hour.
#[tokio::test(start_paused = true)]
async fn saturation_raises_no_alarm() {
    let minutes =
        std::env::var("CLUSTER_QUIC_MINUTES").map(|minutes| minutes.parse::<u32>().unwrap());
    let ms = Duration::from_millis;
    let slow = Pipe { rate: Some(125_000.0), ..narrow() };
    for pipe in [
        Pipe { loss: 0.01, ..narrow() },
        Pipe { loss: 0.05, ..slow.clone() },
        Pipe { delay: ms(300), loss: 0.01, ..slow.clone() },
        Pipe { jitter: Jitter::Steps(ms(55), ms(100)), ..slow.clone() },
    ] {
        let world = ProbedCluster::new();
        let [a, b] = pair(&world);
        world.join(&a, &b, &pipe);
        let peers = [a.connect(&b).await, b.connect(&a).await];
        // From here on, because at an RTT of 600 ms one lost handshake packet can cost a dial.
        let mut events = [a.transport.events(), b.transport.events()];
        let _load = peers.each_ref().map(|peer| keep_full(peer, &targets(peer)[..2], 1000));
        sleep(minutes.clone().map_or(10, |minutes| 60 * minutes) * SECOND).await;
        for events in &mut events {
            let events = drain(events).await;
            assert!(
                events.iter().all(|e| matches!(e, Event::PeerUp { .. })),
                "{pipe:?}: {events:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_fails_fast_only_if_it_chooses_and_says_whether_it_was_sent() {
    let world = ProbedCluster::new();
    let [a, b] = pair(&world);
    let [there, _] = world.join(&a, &b, &Pipe::default());
    let peer = a.connect(&b).await;
    let slow = peer.call::<()>("hang", &()).fail_fast().await;
    assert_eq!(slow, Err(CallError::DeadlinePassed), "a slow handler is no failure");
    world.simulation.network().change(there, |pipe| pipe.cut = true);
    let patient = tokio::spawn(peer.call::<u8>("echo", &7_u8));
    let (reason, unhandled, took) = fails_fast(&peer, "hang").await;
    assert!(reason.kind() == "silent" && !unhandled && took < SECOND, "{reason}, {took:?}");
    assert_eq!(fails_fast(&peer, "hang").await, (reason, true, Duration::ZERO));
    world.simulation.network().change(there, |pipe| pipe.cut = false);
    assert_eq!(patient.await.unwrap(), Ok(7));
    until("reachable", || peer.is_reachable()).await;
    assert_eq!(peer.call("echo", &8_u8).fail_fast().await, Ok(8_u8));
}

#[tokio::test(start_paused = true)]
async fn a_goodbye_and_a_quarantine_are_named_until_the_peer_is_back() {
    for reason in [AssociationError::Goodbye, AssociationError::Quarantined] {
        let world = ProbedCluster::new();
        let [a, b] = pair(&world);
        let peer = a.connect(&b).await;
        if reason == AssociationError::Quarantined {
            peer.quarantine(b.transport.incarnation());
        }
        b.transport.shutdown(SECOND).await;
        sleep(SECOND).await;
        assert_eq!(fails_fast(&peer, "echo").await, (reason.clone(), true, Duration::ZERO));
        let begin = Instant::now();
        let patient = peer.call::<u8>("echo", &7_u8).await;
        assert_eq!(patient, Err(CallError::NotConnected(Some(reason))));
        assert_eq!(begin.elapsed(), 10 * SECOND);

        let back = world.restart(2);
        back.on_call("echo", |_, n: u8| async move { n }).unwrap();
        let retried = async {
            while peer.call::<u8>("echo", &7_u8).fail_fast().await.is_err() {
                sleep(SECOND / 10).await;
            }
        };
        timeout(15 * SECOND, retried).await.expect("calls that fail fast have the peer dialled");
    }
}

#[tokio::test(start_paused = true)]
async fn a_response_that_comes_with_a_goodbye_is_not_discarded() {
    let world = ProbedCluster::new();
    let [a, b] = pair(&world);
    b.transport.on_call("slow", |_, (): ()| sleep(SECOND / 10)).unwrap();
    let peer = a.connect(&b).await;
    let mut call = peer.call::<()>("slow", &()).fail_fast();
    timeout(SECOND / 20, &mut call).await.unwrap_err();
    b.transport.shutdown(SECOND).await;
    until("unreachable", || !peer.is_reachable()).await;
    assert_eq!(call.await, Ok(()));

    a.transport.shutdown(SECOND).await;
    assert_eq!(peer.call::<()>("slow", &()).fail_fast().await, Err(CallError::ShuttingDown));
}

#[tokio::test(start_paused = true)]
async fn who_has_found_a_peer_unreachable_notices_its_return() {
    let world = ProbedCluster::new();
    let [a, b] = pair(&world);
    let peer = a.connect(&b).await;
    b.transport.shutdown(SECOND).await;
    sleep(3600 * SECOND).await;
    assert!(!peer.is_reachable());
    sleep(20 * SECOND).await;
    let _back = world.restart(2);
    sleep(20 * SECOND).await;
    assert!(peer.is_reachable());
}

#[tokio::test(start_paused = true)]
async fn idle_streams_fail_fast() {
    use cluster_quic::{Duplex, Feed, MethodError, Upload};
    const FEED: Feed<(), ()> = Feed::new("feed");
    const UPLOAD: Upload<(), (), ()> = Upload::new("upload");
    const DUPLEX: Duplex<(), (), ()> = Duplex::new("duplex");
    let world = ProbedCluster::new();
    let [a, b] = pair(&world);
    let [there, _] = world.join(&a, &b, &Pipe::default());
    let (node, to) = (&a.transport, b.address());
    FEED.serve(&b.transport, |_, ()| async { Ok(futures_util::stream::pending()) }).unwrap();
    UPLOAD.serve(&b.transport, |_, (), _| pending()).unwrap();
    DUPLEX.serve(&b.transport, |_, (), _, _| pending()).unwrap();
    let mut items = FEED.subscribe(node, to, &()).fail_fast().await.unwrap();
    let upload = UPLOAD.open(node, to, &()).fail_fast().await.unwrap();
    let (_sender, mut receiver) = DUPLEX.open(node, to, &()).fail_fast().await.unwrap();
    let mut patient = FEED.subscribe(node, to, &()).await.unwrap();
    sleep(4 * SECOND + SECOND / 10).await;
    world.simulation.network().change(there, |pipe| pipe.cut = true);
    let begin = Instant::now();
    let (item, received, response) = tokio::join!(items.recv(), receiver.recv(), upload.finish());
    let late = UPLOAD.open(node, to, &()).fail_fast().await.map(drop);
    for (result, sent) in
        [(item.unwrap(), true), (received.unwrap(), true), (response, true), (late, false)]
    {
        let Err(MethodError::Call { error, .. }) = result else { panic!("{result:?}") };
        assert_eq!((error.kind(), error.is_unhandled()), ("unreachable", !sent));
    }
    assert!(begin.elapsed() <= SECOND + SECOND / 10, "{:?}", begin.elapsed());
    assert!(timeout(SECOND, patient.recv()).await.is_err());
}
