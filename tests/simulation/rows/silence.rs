//! Row 19, members that do not handle tells. A member that never acknowledges is given up. A member that is slow,
//! or whose application is not ready yet, is not.

use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::LostReason;
use cluster_quic::options::CustomSocket;
use cluster_quic::raw::gossip_inbox;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Event, Runtime};
use kit::HOST;
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, Flow, Hello, Link};
use kit::seeds::simulate;
use quinn::Endpoint;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::strangers::{hello, lone};
use super::{MS, SECS, associated, pair};
use crate::cluster::{CheckedCluster, socket_address};
use crate::sink::{Record, Sink, TARGETS, tell};

const TELLS: u64 = 100;

/// What a member does with the tells that it gets.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Member {
    ReadsNothing,
    ReadsAndAcknowledgesNothing,
    /// Reads nothing, and closes the connection before it would be given up.
    Leaves,
}

/// How long a member that leaves keeps its connection.
const STAYS: Duration = Duration::from_secs(20);

/// Connects as the member, and again whenever the connection ends, `times` times in all.
async fn come_again(world: &CheckedCluster, ca: &Ca, member: Member, times: u64) {
    let (from, to) = (socket_address(1), socket_address(0));
    let certificate = ca.issue(&Claims::default());
    let network = world.network().clone();
    for attempt in 1..=times {
        let (endpoint, connected) =
            raw::dial(&network, from, to, ca, Some(&certificate), ALPN).await;
        let connection = connected.unwrap();
        let hello = Hello { incarnation: 100, attempt: attempt * 100, ..hello(world) };
        raw::greet(&connection, &hello).await;
        match member {
            Member::ReadsNothing => drop(connection.closed().await),
            Member::Leaves => {
                let _ = timeout(STAYS, connection.closed()).await;
                connection.close(3_u32.into(), b"");
                endpoint.wait_idle().await;
            }
            Member::ReadsAndAcknowledgesNothing => {
                while let Ok(mut stream) = connection.accept_uni().await {
                    let connection = connection.clone();
                    tokio::spawn(async move {
                        while let Ok(Some(chunk)) = stream.read_chunk(64 * 1024, true).await {
                            let end = chunk.offset + chunk.bytes.len() as u64;
                            connection.send_flow(Flow::Consumed, stream.id(), end).await;
                        }
                    });
                }
            }
        }
        drop(endpoint);
        network.unplug(from);
        sleep(MS(100)).await;
    }
}

/// Returns how long after sending a node gave the member up each time, and how long until it reported the tells as
/// lost.
async fn given_up(member: Member, times: u64) -> (Vec<Duration>, Duration) {
    let ca = Ca::new();
    let mut world = lone(&ca);
    let mut events = world.nodes[0].life().transport().events();
    let peer = world.nodes[0].life().peer(1).clone();
    let node = async {
        peer.connect().await.unwrap();
        let begin = Instant::now();
        for n in 0..TELLS {
            let record = Record { from: 0, incarnation: 1, target: n % TARGETS, number: n };
            peer.tell(tell(record, 1_000)).unwrap();
        }
        let mut downs = Vec::new();
        loop {
            match events.recv().await.expect("the node lives") {
                Event::PeerDown { reason, .. } => {
                    match member {
                        Member::ReadsNothing | Member::ReadsAndAcknowledgesNothing => {
                            assert!(
                                matches!(reason, AssociationError::Unresponsive(_)),
                                "{reason}"
                            );
                        }
                        Member::Leaves => {
                            assert_eq!(reason, AssociationError::Disconnected);
                        }
                    }
                    downs.push(begin.elapsed());
                }
                Event::TellsLost { frames, reason, .. } => {
                    assert_eq!(reason, LostReason::Expired);
                    assert!(frames > 0);
                    return (downs, begin.elapsed());
                }
                _ => {}
            }
        }
    };
    let result = tokio::select! {
        biased;
        heard = timeout(SECS(300), node) => heard.expect("it is given up"),
        () = async {
            come_again(&world, &ca, member, times).await;
            std::future::pending().await
        } => unreachable!(),
    };
    let tells = peer.stats().tells();
    assert!(tells.is_balanced());
    assert_eq!(tells.lost(LostReason::Expired).frames, TELLS, "all lanes at once: {tells:?}");
    assert_eq!(world.nodes[0].life().transport().held_bytes(), 0);
    world.kill(0);
    result
}

#[test]
fn row_19_a_member_that_takes_no_notice_of_tells_is_given_up_and_they_are_reported() {
    for member in [Member::ReadsNothing, Member::ReadsAndAcknowledgesNothing] {
        // The member connects once, or comes back again and again.
        for times in [1, 10] {
            simulate(async || {
                let (downs, lost) = given_up(member, times).await;
                println!("row 19: {member:?}, {times} times: given up {downs:?}, lost {lost:?}");
                assert!(downs[0] >= SECS(30) && downs[0] <= SECS(32), "{downs:?}");
                // Not before `retention` (60 s), and at most one association later.
                assert!(lost >= SECS(60) && lost <= SECS(95), "{lost:?}");
                assert_eq!(downs.len() > 1, times > 1);
            });
        }
    }
}

/// The member leaves before it is given up. Its tells must still expire.
#[test]
fn row_19_a_member_that_leaves_over_and_over_holds_its_tells_no_longer() {
    simulate(async || {
        let (downs, lost) = given_up(Member::Leaves, 10_000).await;
        println!("row 19: gone {downs:?}, lost {lost:?}");
        // `retention` (60 s) after the end of the first association, and at most one association later.
        let after = lost - downs[0];
        assert!(after >= SECS(60) && after <= SECS(66) + STAYS, "{after:?}");
        assert!(downs.len() > 1);
    });
}

/// Starts three nodes, and replaces the second one by a member whose messages the test writes itself. It has
/// greeted.
async fn beside_a_member(
    adapt: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static,
) -> (CheckedCluster, Endpoint, Link) {
    let ca = Ca::new();
    let pipe = Pipe { delay: MS(5), ..Pipe::default() };
    let mut world = CheckedCluster::quic_with(19, 3, pipe, ca.identity(), adapt);
    world.kill(1);
    let certificate = ca.issue(&Claims::default());
    let (from, to) = (socket_address(1), socket_address(0));
    let network = world.network().clone();
    let (endpoint, connected) = raw::dial(&network, from, to, &ca, Some(&certificate), ALPN).await;
    let connection = connected.unwrap();
    raw::greet(&connection, &hello(&world)).await;
    // Dropping the stream would stop the node's control lane.
    std::mem::forget(connection.accept_uni().await.unwrap());
    (world, endpoint, connection)
}

/// Checks that the third node's tells, small and large, are not delayed.
async fn others_are_untouched(world: &mut CheckedCluster) {
    let before = world.nodes[2].life().stats(0).tells().acknowledged_frames;
    world.tell(2, 0, 10, 100);
    world.tell(2, 0, 1, 4 << 20);
    let done = |world: &CheckedCluster| {
        let tells = world.nodes[2].life().stats(0).tells();
        tells.acknowledged_frames == before + 11
    };
    world.until("another peer's tells", SECS(5), done).await;
    assert_eq!((world.associations(2, 0), world.associations(0, 2)), (1, 1));
}

/// The member sends a tell byte by byte. The tell arrives when it is complete.
#[test]
fn row_19_a_tell_that_comes_a_byte_a_second_costs_nobody_anything() {
    simulate(async || {
        let (mut world, _endpoint, connection) = beside_a_member(|config| config).await;
        let record = Record { from: 1, incarnation: 5, target: 0, number: 0 };
        let bytes = raw::stream(raw::TELL, &raw::tell_frame(tell(record, 32)));
        let mut stream = connection.open_uni().await.unwrap();
        for (second, byte) in bytes.iter().enumerate() {
            assert_eq!(world.nodes[0].life().sink.count(1, 5), 0, "not whole yet");
            stream.write_all(&[*byte]).await.unwrap();
            if second % 30 == 0 {
                others_are_untouched(&mut world).await;
            }
            sleep(SECS(1)).await;
        }
        let whole = |world: &CheckedCluster| world.nodes[0].life().sink.count(1, 5) == 1;
        world.until("its tell", SECS(1), whole).await;
        assert_eq!(world.associations(0, 1), 1);
        println!("row 19: a tell of {} bytes, one a second, arrived", bytes.len());
        world.kill(0);
    });
}

/// Begins to send a frame of 15 MiB, and stops after `most` bytes or when the window stays closed for 5 s.
/// Returns how many bytes it has sent.
async fn half_a_frame(connection: &Link, lane: u8, most: usize) -> usize {
    let mut stream = connection.open_uni().await.unwrap();
    let head = raw::stream(lane, &(15_u32 << 20).to_be_bytes());
    stream.write_all(&head).await.unwrap();
    let (mut sent, mut consumed) = (0, 0);
    loop {
        let limit = most.min(consumed + Link::BASE_WINDOW - head.len());
        stream.write_all(&vec![0x5a; limit - sent]).await.unwrap();
        sent = limit;
        match timeout(SECS(5), connection.consumed(stream.id())).await {
            Ok(offset) => consumed = offset as usize,
            Err(_) => break,
        }
    }
    std::mem::forget(stream);
    sent
}

#[test]
fn row_19_half_frames_that_stand_hold_no_more_than_large_frames_may() {
    const BUDGET: usize = 20 << 20;
    const WINDOW: usize = 256 * 1024;
    simulate(async || {
        let adapt =
            |config: ConfigBuilder| config.large_budget(BUDGET).stream_window(WINDOW as u64);
        let (mut world, _endpoint, connection) = beside_a_member(adapt).await;
        // The first frame reserves its 15 MiB, and uses half of that. There is no room for a second one.
        let first = half_a_frame(&connection, raw::TELL, 8 << 20).await;
        assert_eq!(first, 8 << 20);
        let mut others = Vec::new();
        for lane in 1..4 {
            others.push(half_a_frame(&connection, raw::TELL + lane, 8 << 20).await);
        }
        let all = first + others.iter().sum::<usize>();
        println!("row 19: half frames in four lanes: {first} and {others:?} bytes taken");
        assert!(others.iter().all(|sent| (1..=WINDOW).contains(sent)), "{others:?}");
        assert!(all <= BUDGET);
        others_are_untouched(&mut world).await;
        sleep(SECS(60)).await;
        others_are_untouched(&mut world).await;
        assert!(connection.close_reason().is_none());
        assert_eq!(world.associations(0, 1), 1);
        world.kill(0);
    });
}

/// The node is alive, but its application has not set a handler yet.
#[test]
fn row_19_a_node_that_is_not_started_yet_is_waited_for() {
    simulate(async || {
        let ca = Ca::new();
        let mut world = lone(&ca);
        let config = Config::builder("sim")
            .runtime(Runtime::Simulated)
            .incarnation(100)
            .advertise_host(HOST)
            .build()
            .unwrap();
        let socket = world.network().socket(socket_address(1));
        let socket = CustomSocket { socket, seed: None };
        let node = ClusterTransport::bind_socket(config, &ca.identity(), socket).unwrap();
        let begin = Instant::now();
        assert_eq!(world.tell(0, 1, TELLS, 1_000), TELLS);
        for second in 1..=180 {
            sleep_until(begin + SECS(second)).await;
            world.check();
        }
        assert_eq!((world.associations(0, 1), world.nodes[0].life().downs.len()), (1, 0));
        assert!(world.is_connected(0, 1));
        node.start(gossip_inbox::<u64>(16).0, std::sync::Arc::new(Sink::default())).unwrap();
        let peer = world.nodes[0].life().peer(1).clone();
        timeout(SECS(5), peer.flush()).await.expect("acknowledged").unwrap();
        node.shutdown(SECS(1)).await;
    });
}

/// A tell that takes minutes must not be taken for silence, nor the connection for idle.
#[test]
fn row_19_a_large_tell_over_a_slow_link_is_waited_for() {
    simulate(async || {
        let pipe = Pipe { delay: MS(10), rate: Some(20_000.0), ..Pipe::default() };
        let mut world = pair(19, pipe);
        associated(&mut world).await;
        assert_eq!(world.tell(0, 1, 1, 7 << 20), 1);
        let took = world.quiet(SECS(600)).await;
        println!("row 19: 7 MiB in {took:?}");
        assert!(took >= SECS(350), "{took:?}");
        assert_eq!(world.associations(0, 1), 1);
        assert_eq!(world.all_acknowledged(), 2);
    });
}
