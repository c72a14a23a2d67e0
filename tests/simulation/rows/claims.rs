//! Row 19, members that lie: about their receive window, about what they have received, and about their address.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{Event, Peer};
use kit::HOST;
use kit::ed25519::{Ca, Claims};
use kit::pki::Leaf;
use kit::raw::{self, ALPN, Flow, Hello, Link};
use kit::seeds::simulate;
use quinn::{ConnectionError, Endpoint, TransportConfig, VarInt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::strangers::hello;
use super::{MS, SECS};
use crate::cluster::{CheckedCluster, socket_address};
use crate::sink::{Record, TARGETS, tell};

/// A member whose windows have no limit.
struct Liar {
    _endpoint: Endpoint,
    /// How many bytes it has read in tell lanes.
    tells: Arc<AtomicU64>,
    /// When each chunk arrived in the gossip lane.
    gossip: mpsc::UnboundedReceiver<Instant>,
}

impl Liar {
    /// Greets node 0 as if it was node 1. If `acknowledges` is set, it acknowledges every tell as soon as node 0
    /// has handed it to QUIC, without having received it.
    async fn greet(
        world: &CheckedCluster,
        ca: &Ca,
        stream_window: u64,
        acknowledges: bool,
    ) -> Self {
        let mut transport = TransportConfig::default();
        transport.stream_receive_window(VarInt::MAX).receive_window(VarInt::MAX);
        let certificate = ca.issue(&Claims::default());
        let way = [socket_address(1), socket_address(0)];
        let (endpoint, connected) =
            raw::dial_with(world.network(), way, ca, Some(&certificate), ALPN, transport).await;
        let connection = connected.unwrap();
        connection.send_flow(Flow::MaxWindow, 0_u64, u64::MAX).await;
        let mut control = connection.open_uni().await.unwrap();
        let hello = Hello { stream_window, ..hello(world) };
        control.write_all(&raw::greeting(&hello)).await.unwrap();
        let peer = world.nodes[0].life().peer(1).clone();
        tokio::spawn(async move {
            if !acknowledges {
                std::future::pending::<()>().await;
            }
            loop {
                for (n, (_, lane)) in (raw::TELL..).zip(peer.stats().lanes) {
                    let sent = lane.accepted_frames - lane.queued_frames;
                    control.write_all(&raw::ack(n, sent)).await.unwrap();
                }
                sleep(MS(1)).await;
            }
        });
        let (tells, (heard, gossip)) = (Arc::<AtomicU64>::default(), mpsc::unbounded_channel());
        tokio::spawn(read(connection, Arc::clone(&tells), heard));
        let up = |world: &CheckedCluster| world.is_connected(0, 1);
        world.until("the member is accepted", SECS(5), up).await;
        Self { _endpoint: endpoint, tells, gossip }
    }
}

async fn read(connection: Link, tells: Arc<AtomicU64>, heard: mpsc::UnboundedSender<Instant>) {
    while let Ok(mut stream) = connection.accept_uni().await {
        // It claims to have read all that will ever come.
        connection.send_flow(Flow::Consumed, stream.id(), u64::MAX).await;
        let (tells, heard) = (Arc::clone(&tells), heard.clone());
        tokio::spawn(async move {
            let mut lane = [0; 9];
            stream.read_exact(&mut lane).await.unwrap();
            while let Ok(Some(chunk)) = stream.read_chunk(1 << 20, true).await {
                match lane[0] {
                    0 => {}
                    1 => drop(heard.send(Instant::now())),
                    _ => drop(tells.fetch_add(chunk.bytes.len() as u64, Ordering::Relaxed)),
                }
            }
        });
    }
}

/// Starts one node, and leaves a place for a member behind a slow link.
fn beside_a_slow_link(ca: &Ca, rate: f64) -> CheckedCluster {
    let pipe = Pipe { delay: MS(10), rate: Some(rate), queue: 1 << 20, ..Pipe::default() };
    let mut world = CheckedCluster::quic_with(19, 2, pipe, ca.identity(), super::defaults);
    world.kill(1);
    world
}

/// Sends tells to all targets until their lanes are full.
fn fill(peer: &Peer, size: usize) {
    for target in 0..TARGETS {
        let tell = tell(Record { from: 0, incarnation: 0, target, number: 0 }, size);
        while peer.tell(&tell).is_ok() {}
    }
}

/// Acknowledged tells leave the queues, but QUIC still holds them if they were not sent yet. So QUIC needs a limit
/// of its own.
#[test]
fn row_19_a_member_that_acknowledges_what_it_has_not_got_makes_a_node_hold_no_more() {
    // The limit from `Config::memory_limit` for the default `stream_window`, plus one chunk.
    const LANE: u64 = (256 + 160 + 80) * 1024;
    simulate(async || {
        let ca = Ca::new();
        let mut world = beside_a_slow_link(&ca, 100_000.0);
        let liar = Liar::greet(&world, &ca, 8 << 20, true).await;
        let peer = world.nodes[0].life().peer(1).clone();
        let mut most = 0;
        for _ in 0..200 {
            fill(&peer, 10_000);
            sleep(MS(10)).await;
            let tells = peer.stats().tells();
            let given = tells.accepted_bytes - tells.queued_bytes;
            most = most.max(given - liar.tells.load(Ordering::Relaxed));
        }
        let bound = peer.stats().lanes.len() as u64 * LANE;
        println!("row 19: QUIC held {} KiB of at most {} for a liar", most / 1024, bound / 1024);
        assert!(most <= bound, "{most} of {bound}");
        world.kill(0);
    });
}

/// The member's greeting names a small window, but its windows have no limit.
#[test]
fn row_19_a_member_with_boundless_windows_gets_gossip_in_time() {
    for acknowledges in [false, true] {
        simulate(async || {
            let ca = Ca::new();
            let mut world = beside_a_slow_link(&ca, 1_250_000.0);
            let mut liar = Liar::greet(&world, &ca, 64 << 10, acknowledges).await;
            let peer = world.nodes[0].life().peer(1).clone();
            fill(&peer, 15 << 20);
            sleep(SECS(1)).await;
            let mut delays = Vec::new();
            for n in 0..50_u64 {
                fill(&peer, 15 << 20);
                let begin = Instant::now();
                peer.send_gossip(&n).unwrap();
                let came = timeout(SECS(10), liar.gossip.recv()).await.expect("gossip in 10 s");
                delays.push(came.unwrap() - begin);
                sleep(MS(100)).await;
            }
            delays.sort();
            let (middle, last) = (delays[25], delays[49]);
            println!("row 19: gossip beside boundless lanes took {middle:?}, at most {last:?}");
            assert!(middle <= MS(20) && last <= MS(60), "{delays:?}");
            world.kill(0);
        });
    }
}

/// Greets node 0 from a socket of its own, with an address that has this port. The sockets have twelve IP addresses.
async fn greet_as(
    world: &CheckedCluster,
    ca: &Ca,
    certificate: &Leaf,
    port: u16,
) -> (Endpoint, Link) {
    let (from, to) = (([127, 0, 0, 1 + (port % 12) as u8], port).into(), socket_address(0));
    let (endpoint, connected) =
        raw::dial(world.network(), from, to, ca, Some(certificate), ALPN).await;
    let connection = connected.unwrap();
    let address = format!("akka.quic://sim@{HOST}:{port}");
    raw::greet(&connection, &Hello { address, ..hello(world) }).await;
    (endpoint, connection)
}

#[test]
fn row_19_one_certificate_under_200_addresses_keeps_nobody_out() {
    const MAX: usize = 20;
    const RETENTION: Duration = SECS_2;
    simulate(async || {
        let ca = Ca::new();
        let adapt =
            |config: cluster_quic::ConfigBuilder| config.max_peers(MAX).retention(RETENTION);
        let mut world = CheckedCluster::quic_with(19, 2, Pipe::default(), ca.identity(), adapt);
        world.kill(1);
        let transport = world.nodes[0].life().transport().clone();
        let hostile = ca.issue(&Claims::default());
        let mut connections = Vec::new();
        for port in 2_000..2_200 {
            connections.push(greet_as(&world, &ca, &hostile, port).await);
        }
        sleep(SECS(1)).await;
        let known = transport.peers().len();
        println!("row 19: {known} of {MAX} places went to one certificate");
        assert!(known <= MAX / 2 + 1, "{known}");
        // The refusal names the setting to change.
        match connections[199].1.closed().await {
            ConnectionError::ApplicationClosed(close) => {
                let reason = String::from_utf8_lossy(&close.reason).into_owned();
                assert_eq!(close.error_code, VarInt::from_u32(10));
                assert!(reason.contains("max_peers (20)"), "{reason}");
            }
            other => panic!("{other}"),
        }
        let mut events = transport.events();
        let newcomer = greet_as(&world, &ca, &ca.issue(&Claims::default()), 3_000).await;
        let up = async { while !matches!(events.recv().await, Some(Event::PeerUp { .. })) {} };
        timeout(SECS(5), up).await.expect("another certificate finds a place");
        // Places become free when the connections end, for the same certificate too.
        connections.iter().for_each(|(_, connection)| connection.close(0_u32.into(), b""));
        newcomer.1.close(0_u32.into(), b"");
        // One peer is left, because the test itself has a handle for it.
        world.until("all are forgotten", SECS(90), |_| transport.peers().len() == 1).await;
        let _again = greet_as(&world, &ca, &hostile, 4_000).await;
        world.until("it is known again", SECS(5), |_| transport.peers().len() == 2).await;
        drop(transport);
        world.kill(0);
    });
}

const SECS_2: Duration = Duration::from_secs(2);
