//! Undocumented behaviour of quinn that this crate relies on. Each test says what a change would cost.
//! `.ci/newest-dependencies` runs them without the lock file.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Instant;

use bytes::Bytes;
use quinn::congestion::{Controller, ControllerFactory};
use quinn::{Connection, Runtime, TokioRuntime};
use quinn_proto::RttEstimator;

use super::*;
use crate::backend::quic::settings::with_quic_flow_control;

const LIMIT: Duration = Duration::from_secs(30);
const MTU: u64 = 1200;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Seen {
    Window { in_turn: bool },
    Sent(u64),
    Acked(u64),
    Dropped(u64),
}

/// A congestion controller with a fixed window that records quinn's calls.
#[derive(Clone, Default)]
struct Spy(Arc<Mutex<Vec<Seen>>>);

impl Spy {
    fn note(&self, seen: Seen) {
        self.0.lock().unwrap().push(seen);
    }

    fn take(&self) -> Vec<Seen> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl ControllerFactory for Spy {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        self.clone_box()
    }
}

impl Controller for Spy {
    fn on_sent(&mut self, _: Instant, bytes: u64, _: u64) {
        self.note(Seen::Sent(bytes));
    }

    fn on_ack(&mut self, _: Instant, _: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        self.note(Seen::Acked(bytes));
    }

    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        self.note(Seen::Window { in_turn: tasks::turn_began().is_some() });
        self.initial_window()
    }

    fn initial_window(&self) -> u64 {
        40 * MTU
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Both ends of a connection with a node's settings.
struct Pair {
    client: Connection,
    server: Connection,
}

impl Pair {
    async fn new(runtime: impl Runtime, spy: Option<&Spy>, lossy: bool) -> Self {
        let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
        let config = Config::builder("test").build().unwrap();
        let Parts { settings, mut server, mut client } =
            parts(&config, &identity, 0, None).unwrap();
        server.transport_config(Arc::new(with_quic_flow_control(&config)));
        if let Some(spy) = spy {
            let mut transport = with_quic_flow_control(&config);
            transport
                .congestion_controller_factory(Arc::new(spy.clone()))
                .mtu_discovery_config(None);
            client.transport_config(Arc::new(transport));
        }
        let socket = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let ours = Endpoint::new(settings.clone(), None, socket(), Arc::new(runtime)).unwrap();
        let theirs =
            Endpoint::new(settings, Some(server), socket(), Arc::new(TokioRuntime)).unwrap();
        let mut to = theirs.local_addr().unwrap();
        if lossy {
            to = lossy_relay(ours.local_addr().unwrap(), to).await;
        }
        let dialled = ours.connect_with(client, to, "127.0.0.1").unwrap();
        let accepted = async { theirs.accept().await.unwrap().await };
        let (client, server) = tokio::try_join!(dialled, accepted).unwrap();
        Self { client, server }
    }

    async fn spied(lossy: bool) -> (Self, Spy) {
        let spy = Spy::default();
        let pair = Self::new(Tasks::default(), Some(&spy), lossy).await;
        until(|| pair.client.stats().frame_rx.handshake_done > 0).await;
        spy.take();
        (pair, spy)
    }
}

/// Drops every seventh packet of the client.
async fn lossy_relay(client: SocketAddr, server: SocketAddr) -> SocketAddr {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut packet, mut count) = (vec![0; 1 << 16], 0);
        while let Ok((len, from)) = socket.recv_from(&mut packet).await {
            let to = if from == client { server } else { client };
            count += u32::from(to == server);
            if to == client || count % 7 != 0 {
                let _ = socket.send_to(&packet[..len], to).await;
            }
        }
    });
    address
}

/// Returns when the pieces have arrived intact and are acknowledged.
async fn transfer(from: &Connection, to: &Connection, mut pieces: Vec<Bytes>) {
    let expected = pieces.concat();
    let write = async {
        let mut stream = from.open_uni().await.unwrap();
        stream.write_all_chunks(&mut pieces).await.unwrap();
        stream.finish().unwrap();
        stream.stopped().await.unwrap();
    };
    let read = async { to.accept_uni().await.unwrap().read_to_end(usize::MAX).await.unwrap() };
    let ((), received) = timeout(LIMIT, async { tokio::join!(write, read) }).await.unwrap();
    assert!(received == expected);
}

fn bulk() -> Vec<Bytes> {
    (0..200).map(|n| vec![n; 1200].into()).collect()
}

/// Otherwise a connection is not paced, or receiving waits for other tasks.
#[tokio::test]
async fn an_endpoint_spawns_its_own_task_first_and_then_one_per_connection() {
    let alive = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let parts = parts(&Config::builder("test").build().unwrap(), &identity, 0, None).unwrap();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let endpoint = Endpoint::new(parts.settings, None, socket, Arc::new(Tasks::default())).unwrap();
    assert_eq!(alive(), 1);
    let _dial = endpoint.connect_with(parts.client, endpoint.local_addr().unwrap(), "127.0.0.1");
    assert_eq!(alive(), 2);
}

#[tokio::test]
async fn data_still_arrives_if_tasks_are_mistaken_for_each_other() {
    let all_wrapped = Tasks::default();
    all_wrapped.spawn(Box::pin(async {}));
    // Without the wrapper, quinn also reads the window outside a turn.
    for pair in
        [Pair::new(all_wrapped, None, false).await, Pair::new(TokioRuntime, None, false).await]
    {
        for _ in 0..5 {
            transfer(&pair.client, &pair.server, bulk()).await;
        }
    }
}

/// Otherwise packets bypass the pacer, and only the window limits them.
#[tokio::test]
async fn the_window_is_read_in_the_connections_task_before_each_data_packet() {
    let (pair, spy) = Pair::spied(false).await;
    transfer(&pair.client, &pair.server, bulk()).await;
    let (mut reads, mut packets) = (0, 0);
    for seen in spy.take() {
        match seen {
            Seen::Window { in_turn } => reads += u64::from(in_turn),
            Seen::Sent(bytes) => {
                // Loss probes skip the window, so they do not count here.
                packets += std::mem::take(&mut reads).min(bytes.div_ceil(MTU));
            }
            _ => {}
        }
    }
    assert!(packets >= 180, "{packets} of over 200 packets");
}

/// Otherwise the bypass of quinn's pacer lets packets past the window, up to a batch.
#[tokio::test]
async fn the_window_is_read_twice_for_each_packet_that_fits() {
    let (pair, spy) = Pair::spied(false).await;
    transfer(&pair.client, &pair.server, bulk()).await;
    let reads = spy.take().into_iter().filter(|seen| *seen == Seen::Window { in_turn: true });
    assert!(reads.count() >= 2 * 190);
}

#[tokio::test(start_paused = true)]
async fn a_paced_packet_still_leaves_if_the_window_is_not_read_again_after_a_send() {
    let tasks = Tasks::default();
    tasks.spawn(Box::pin(async {}));
    let (polled, mut polls) = tokio::sync::mpsc::unbounded_channel();
    tasks.spawn(Box::pin(std::future::poll_fn(move |_| {
        let now = TokioRuntime.now();
        let path = path::Path::new(path::Port::Listening, large::Policy::new(1452, 1e9, false));
        let mut controller =
            congestion::Factory::new(&Config::builder("sys").build().unwrap(), path)
                .build(now, MTU as u16);
        while controller.window() > MTU {
            controller.on_sent(now, MTU, 0);
        }
        // An acknowledgement leaves without the refused packet.
        controller.on_sent(now, 30, 0);
        let _ = polled.send(());
        std::task::Poll::Pending
    })));
    polls.recv().await.unwrap();
    timeout(LIMIT, polls.recv()).await.expect("the pacer wakes the task").unwrap();
}

/// Otherwise acknowledgements use up the pacer's allowance.
#[tokio::test]
async fn the_window_is_not_read_for_a_bare_acknowledgement() {
    let (pair, spy) = Pair::spied(false).await;
    transfer(&pair.server, &pair.client, bulk()).await;
    let seen = spy.take();
    let mut reads = 0;
    let unasked = seen.iter().any(|seen| {
        reads += u32::from(matches!(seen, Seen::Window { .. }));
        matches!(seen, Seen::Sent(_)) && std::mem::take(&mut reads) == 0
    });
    assert!(unasked, "{seen:?}");
}

/// Otherwise bursts may be longer. The pacer makes up for them afterwards.
#[tokio::test]
async fn the_controller_hears_of_packets_in_batches_of_at_most_ten() {
    let (pair, spy) = Pair::spied(false).await;
    transfer(&pair.client, &pair.server, bulk()).await;
    let sent = |seen| if let Seen::Sent(bytes) = seen { Some(bytes) } else { None };
    let largest = spy.take().into_iter().filter_map(sent).max().unwrap();
    assert!(largest <= congestion::BATCH * MTU, "{largest} bytes");
}

/// Larger batches of large packets would exceed what the kernel takes in one call.
#[tokio::test]
async fn the_socket_limits_batches_if_quinn_does_not() {
    let socket =
        wrap_socket(std::net::UdpSocket::bind("127.0.0.1:0").unwrap(), &Default::default())
            .unwrap();
    assert!(
        Ports::new(socket, None, 1472).unwrap().max_transmit_segments() as u64 <= congestion::BATCH
    );
}

/// Otherwise the shares of traffic classes are inexact, and only the peer's window limits the send buffer.
#[tokio::test]
async fn written_pieces_are_dropped_in_order_once_acknowledged() {
    struct Piece {
        bytes: Vec<u8>,
        end: u64,
        spy: Spy,
    }
    impl AsRef<[u8]> for Piece {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    impl Drop for Piece {
        fn drop(&mut self) {
            self.spy.note(Seen::Dropped(self.end));
        }
    }

    let (pair, spy) = Pair::spied(true).await;
    let mut stream = pair.client.open_uni().await.unwrap();
    let mut ends = Vec::new();
    for len in [10, 1000, 9000].repeat(10) {
        let end = ends.last().unwrap_or(&0) + len as u64;
        ends.push(end);
        let piece = Piece { bytes: vec![0; len], end, spy: spy.clone() };
        stream.write_chunk(Bytes::from_owner(piece)).await.unwrap();
    }
    // The stream stays open and unread, so only acknowledgements can free the pieces.
    until(|| spy.0.lock().unwrap().contains(&Seen::Dropped(*ends.last().unwrap()))).await;
    let (mut acked, mut dropped) = (0, Vec::new());
    for seen in spy.take() {
        match seen {
            Seen::Acked(bytes) => acked += bytes,
            Seen::Dropped(end) => {
                assert!(end <= acked, "dropped up to {end} with {acked} bytes acknowledged");
                dropped.push(end);
            }
            _ => {}
        }
    }
    assert_eq!(dropped, ends);
    assert!(pair.client.stats().path.lost_packets > 0);
}

/// Otherwise a blocked write or `ByteStream::closed` would miss the end of its stream.
#[tokio::test]
async fn a_stop_and_a_last_acknowledgement_show_without_awaiting_stopped() {
    let pair = Pair::new(TokioRuntime, None, false).await;
    let mut stream = pair.client.open_uni().await.unwrap();
    stream.write_all(b"x").await.unwrap();
    let mut reader = pair.server.accept_uni().await.unwrap();
    assert_eq!(stream.write(&[]).await, Ok(0));
    reader.stop(7_u32.into()).unwrap();
    until(|| pair.client.stats().frame_rx.stop_sending > 0).await;
    assert_eq!(stream.write(&[]).await, Err(quinn::WriteError::Stopped(7_u32.into())));
    assert_eq!([stream.finish(), stream.finish()], [Ok(()), Ok(())]);

    let mut stream = pair.client.open_uni().await.unwrap();
    stream.finish().unwrap();
    assert!(stream.finish().is_err() && stream.priority().is_ok());
    until(|| stream.priority().is_err()).await;
}

/// If it applied later, a traffic class would exceed its share by up to a send buffer.
#[tokio::test]
async fn a_priority_change_applies_after_the_streams_next_packet() {
    for (before, after, expected) in [(1, -1, 1..=MTU as usize), (-1, 1, 0..=0)] {
        let (pair, _) = Pair::spied(false).await;
        let mut changed = pair.client.open_uni().await.unwrap();
        let mut other = pair.client.open_uni().await.unwrap();
        changed.set_priority(before).unwrap();
        for stream in [&mut changed, &mut other] {
            stream.write_all_chunks(&mut bulk()).await.unwrap();
        }
        changed.set_priority(after).unwrap();

        let mut changed = pair.server.accept_uni().await.unwrap();
        let mut other = pair.server.accept_uni().await.unwrap();
        other.read_exact(&mut [0; 10_000]).await.unwrap();
        let mut buf = [0; 10_000];
        let ahead = tokio::select! {
            biased;
            read = changed.read(&mut buf) => read.unwrap().unwrap(),
            () = async {} => 0,
        };
        assert!(expected.contains(&ahead), "{ahead} bytes after a change from {before} to {after}");
    }
}

/// A process that was killed leaves packets on the way. They look like the first packet of a new connection, and
/// have the keys of the old one. With another text they would be reported as refused connections.
#[tokio::test]
async fn a_packet_for_an_earlier_process_fails_with_the_text_authentication_failed() {
    let identity = DevCa::new("test").unwrap().identity(&["127.0.0.1"]).unwrap();
    let config = Config::builder("test").bind(([127, 0, 0, 1], 0).into()).build().unwrap();
    let (backend, own) = QuicBackend::bind(&config, &identity).unwrap();
    // An Initial packet of QUIC version 1 with an id of 8 bytes, without a token, and 1182 bytes long after that.
    let mut packet = vec![0xc0, 0, 0, 0, 1, 8, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0x44, 0x9e];
    packet.resize(1200, 0x5a);
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    // quinn drops three of four, because the keys give two bits at random that must be 0.
    for id in 0..32 {
        packet[6] = id;
        socket.send_to(&packet, ("127.0.0.1", own.port())).unwrap();
    }
    let incoming = timeout(Duration::from_secs(10), backend.accept()).await.unwrap().unwrap();
    assert_eq!(incoming.complete().await.err(), Some(AssociationError::Reset));
}
