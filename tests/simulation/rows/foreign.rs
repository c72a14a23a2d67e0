//! Row 20: peers with another implementation of the protocol, which makes honest mistakes. The node says what is
//! wrong. What is not wrong it tolerates.

use cluster_quic::Event;
use cluster_quic::errors::AssociationError;
use cluster_quic::observability::Events;
use kit::ed25519::{Ca, Claims};
use kit::raw::{self, ALPN, Hello, Link};
use kit::seeds::simulate;
use quinn::{Connection, ConnectionError, Endpoint, TransportConfig};
use tokio::time::{sleep, timeout};

use super::strangers::{hello, lone};
use super::{IDLE, MS, SECS};
use crate::cluster::{CheckedCluster, socket_address};
use crate::sink::{Record, tell};

/// Dials node 0 from node 1's socket, and permits `streams` unidirectional streams.
async fn dial(world: &CheckedCluster, ca: &Ca, streams: u32) -> (Endpoint, Link) {
    let certificate = ca.issue(&Claims::default());
    let mut transport = TransportConfig::default();
    transport.max_concurrent_uni_streams(streams.into()).keep_alive_interval(Some(SECS(2)));
    let path = [socket_address(1), socket_address(0)];
    let (endpoint, connected) =
        raw::dial_with(world.network(), path, ca, Some(&certificate), ALPN, transport).await;
    (endpoint, connected.unwrap())
}

/// Dials, greets with the number `attempt`, and is accepted.
async fn connect(world: &CheckedCluster, ca: &Ca, attempt: u64, streams: u32) -> (Endpoint, Link) {
    let (endpoint, connection) = dial(world, ca, streams).await;
    raw::greet(&connection, &Hello { attempt, ..hello(world) }).await;
    let accepted = timeout(SECS(1), connection.accept_uni()).await;
    // Dropping the stream would stop the node's control lane.
    std::mem::forget(accepted.expect("accepted").unwrap());
    (endpoint, connection)
}

/// Waits for the end of the connection, and returns the reason.
async fn end(events: &mut Events) -> AssociationError {
    let end = async {
        loop {
            if let Event::PeerDown { reason, .. } = events.recv().await.expect("the node lives") {
                return reason;
            }
        }
    };
    timeout(SECS(30), end).await.expect("it ends")
}

/// Waits until the node closes the connection, and returns the code and the reason that it gives.
async fn told(connection: &Connection) -> (u64, String) {
    match timeout(SECS(30), connection.closed()).await.expect("it is closed") {
        ConnectionError::ApplicationClosed(close) => {
            (close.error_code.into_inner(), String::from_utf8_lossy(&close.reason).into_owned())
        }
        other => panic!("{other}"),
    }
}

fn first_tell() -> cluster_quic::RemoteTell {
    tell(Record { from: 1, incarnation: 5, target: 0, number: 0 }, 100)
}

/// If the node did not notice, it would take the new tells for old ones, and acknowledge them unhandled.
#[test]
fn row_20_a_lane_that_begins_before_the_number_asked_for_is_refused() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let (_endpoint, connection) = connect(&world, &ca, 1, 11).await;
        raw::tell(&connection, first_tell()).await;
        let handled = |world: &CheckedCluster| world.nodes[0].life().sink.total() == 1;
        world.until("its tell", SECS(1), handled).await;
        connection.close(3_u32.into(), b"");
        assert_eq!(end(&mut events).await, AssociationError::Disconnected);

        let (_endpoint, connection) = connect(&world, &ca, 2, 11).await;
        raw::tell(&connection, first_tell()).await;
        let reason = end(&mut events).await;
        let says = "the tell 0 lane begins at 0, but this node asked for 1";
        assert_eq!(reason, AssociationError::Protocol(says.into()));
    });
}

#[test]
fn row_20_an_acceptor_that_begins_a_lane_before_the_number_asked_for_is_refused() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let certificate = ca.issue(&Claims::default());
        let acceptor = raw::server(world.network(), socket_address(1), &ca, &certificate, ALPN);
        let peer = world.nodes[0].life().transport().peer(&world.nodes[1].address).unwrap();
        peer.send_gossip(&1_u8).unwrap();
        let connection = raw::accept(&acceptor, &hello(&world)).await;
        raw::tell(&connection, first_tell()).await;
        let handled = |world: &CheckedCluster| world.nodes[0].life().sink.total() == 1;
        world.until("its tell", SECS(1), handled).await;
        connection.close(3_u32.into(), b"");
        assert_eq!(end(&mut events).await, AssociationError::Disconnected);

        peer.send_gossip(&1_u8).unwrap();
        let connection = raw::accept(&acceptor, &hello(&world)).await;
        raw::tell(&connection, first_tell()).await;
        let says = "the tell 0 lane begins at 0, but this node asked for 1";
        assert_eq!(end(&mut events).await, AssociationError::Protocol(says.into()));
    });
}

#[test]
fn row_20_a_timestamp_is_answered_and_other_datagrams_are_ignored() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let (_endpoint, connection) = connect(&world, &ca, 1, 11).await;
        let mut clocks = Vec::new();
        for ours in [[7; 8], [9; 8]] {
            connection.send_datagram(b"something else".as_slice().into()).unwrap();
            connection.send_datagram(ours.to_vec().into()).unwrap();
            let answer = async {
                loop {
                    let datagram = connection.read_datagram().await.unwrap();
                    // The node sends timestamps of its own.
                    if datagram.len() != 8 {
                        return datagram;
                    }
                }
            };
            let answer = timeout(SECS(1), answer).await.unwrap();
            assert_eq!((answer.len(), &answer[..8]), (16, &ours[..]));
            clocks.push(u64::from_be_bytes(answer[8..].try_into().unwrap()));
            sleep(MS(250)).await;
        }
        assert!((250_000..300_000).contains(&(clocks[1] - clocks[0])), "{clocks:?}");
    });
}

#[test]
fn row_20_a_peer_that_permits_fewer_streams_than_there_are_lanes_is_told_so() {
    simulate(async || {
        let ca = Ca::new();
        let mut world = lone(&ca);
        let mut events = world.nodes[0].life().transport().events();
        let (_endpoint, _connection) = connect(&world, &ca, 1, 4).await;
        world.tell(0, 1, 100, 100);
        let reason = end(&mut events).await;
        let says = "the peer permits fewer streams than this node has lanes";
        assert_eq!(reason, AssociationError::Protocol(says.into()));
        world.kill(0);
    });
}

/// Packets may be lost for some seconds, and the rest of the header with them.
#[test]
fn row_20_a_lane_s_header_may_come_in_parts() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let (_endpoint, connection) = connect(&world, &ca, 1, 11).await;
        let bytes = raw::stream(raw::TELL, &raw::tell_frame(first_tell()));
        let mut stream = connection.open_uni().await.unwrap();
        stream.write_all(&bytes[..4]).await.unwrap();
        sleep(IDLE - MS(100)).await;
        stream.write_all(&bytes[4..]).await.unwrap();
        let handled = |world: &CheckedCluster| world.nodes[0].life().sink.total() == 1;
        world.until("its tell", SECS(1), handled).await;
        assert_eq!(world.associations(0, 1), 1);
    });
}

#[test]
fn row_20_a_dialler_that_does_not_greet_or_repeats_its_attempt_reads_why_it_is_refused() {
    simulate(async || {
        let ca = Ca::new();
        let world = lone(&ca);
        let (_first, _connection) = connect(&world, &ca, 7, 11).await;
        let (_second, again) = dial(&world, &ca, 11).await;
        raw::greet(&again, &Hello { attempt: 7, ..hello(&world) }).await;
        let (code, reason) = told(&again).await;
        assert!(code == 2 && reason.contains("`attempt` was not greater"), "{code}: {reason}");
        let (_third, silent) = dial(&world, &ca, 11).await;
        assert_eq!(told(&silent).await, (4, "hello exchange timed out after 5s".into()));
    });
}
