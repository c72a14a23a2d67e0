//! A handle that the application keeps after its stream has ended holds no permit, no memory and no QUIC stream.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{CallError, ClusterTransport, Config, Peer};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::application::Outcome;
use crate::faults::script::{Exit, LEAVES, Reads, ReceiverFate, Script, SenderFate, Side};
use crate::faults::{Kept, Scripted};
use crate::program::{Items, Kind};
use crate::{KIB, MS, SECOND};

const CALLS: usize = 100;
const RESPONSE_BYTES: usize = 200_000;
const TEN_MINUTES: Duration = Duration::from_secs(600);

const KEEPS_SENDER: Side = Side { sender: SenderFate::Kept, ..LEAVES };
const READS_AND_KEEPS_SENDER: Side = Side { reads: Reads::ToEnd, ..KEEPS_SENDER };
const KEEPS_BOTH: Side = Side { receiver: ReceiverFate::Kept, ..KEEPS_SENDER };

struct Pair {
    simulation: Simulation,
    client: ClusterTransport,
    server: ClusterTransport,
    application: Scripted,
    _kept: Arc<Kept>,
}

fn start(simulation: &Simulation, host: &str) -> ClusterTransport {
    simulation.start(Config::builder("test").build().unwrap(), host).unwrap()
}

impl Pair {
    fn new(kind: Kind, caller: Side, handler: Side) -> Self {
        let simulation = Simulation::new(1, Link::new().delay(MS(1)).rate(12_500_000));
        let [client, server] = ["client", "server"].map(|host| start(&simulation, host));
        let kept = Arc::default();
        let script = Script { kind, caller, handler, exit: Exit::Returns, within: None };
        let application = Scripted::new(&[script], &kept);
        application.serve(&server);
        server.on_call_bytes("get", async |_, _| Ok::<_, String>(vec![0; RESPONSE_BYTES])).unwrap();
        Self { simulation, client, server, application, _kept: kept }
    }

    /// A stream is open, and the server's list has the handler's sender. For gRPC, it has the request's stream too.
    async fn with_subscriber(kind: Kind) -> Self {
        let handler = if kind == Kind::GrpcDuplex { KEEPS_BOTH } else { KEEPS_SENDER };
        let pair = Self::new(kind, KEEPS_BOTH, handler);
        pair.open().await.unwrap();
        sleep(SECOND).await;
        pair
    }

    async fn open(&self) -> Outcome {
        self.application.call(&self.client, self.server.address(), 0).await
    }

    fn peer(&self) -> Peer {
        self.client.peer(self.server.address()).unwrap()
    }

    fn start_calls(&self) -> JoinSet<Result<Bytes, CallError>> {
        (0..CALLS).map(|_| self.peer().call_bytes("get", [])).collect()
    }

    async fn restart_client(&mut self) {
        self.simulation.crash(self.client.address());
        self.client = start(&self.simulation, "client");
        self.peer().connect().await.unwrap();
    }
}

async fn large_responses_reach_a_restarted_client(kind: Kind) {
    let mut pair = Pair::with_subscriber(kind).await;
    // This raises the connection's credit, so that the server can write and finish the next responses at once.
    assert_eq!(successes(pair.start_calls()).await, Ok(CALLS));
    let _in_flight = pair.start_calls();
    sleep(MS(100)).await;
    pair.restart_client().await;
    sleep(TEN_MINUTES).await;
    assert_eq!(successes(pair.start_calls()).await, Ok(CALLS));
}

async fn successes(calls: JoinSet<Result<Bytes, CallError>>) -> Result<usize, CallError> {
    calls.join_all().await.into_iter().try_fold(0, |count, response| response.map(|_| count + 1))
}

#[tokio::test(start_paused = true)]
async fn kept_duplex_sender_blocks_no_response_after_a_crash() {
    large_responses_reach_a_restarted_client(Kind::Duplex).await;
}

#[tokio::test(start_paused = true)]
async fn kept_grpc_stream_blocks_no_response_after_a_crash() {
    large_responses_reach_a_restarted_client(Kind::GrpcDuplex).await;
}

#[tokio::test(start_paused = true)]
async fn kept_byte_writer_blocks_no_response_after_a_crash() {
    large_responses_reach_a_restarted_client(Kind::ByteStream).await;
}

async fn shutdown_is_clean_after_a_clients_crash(kind: Kind) {
    let mut pair = Pair::with_subscriber(kind).await;
    pair.restart_client().await;
    sleep(TEN_MINUTES).await;
    let report = pair.server.shutdown(30 * SECOND).await;
    assert!(report.is_clean() && report.took < MS(200), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn kept_duplex_sender_delays_no_shutdown_after_a_crash() {
    shutdown_is_clean_after_a_clients_crash(Kind::Duplex).await;
}

#[tokio::test(start_paused = true)]
async fn kept_grpc_stream_delays_no_shutdown_after_a_crash() {
    shutdown_is_clean_after_a_clients_crash(Kind::GrpcDuplex).await;
}

#[tokio::test(start_paused = true)]
async fn kept_byte_writer_delays_no_shutdown_after_a_crash() {
    shutdown_is_clean_after_a_clients_crash(Kind::ByteStream).await;
}

async fn ended_streams_reach_no_limit(kind: Kind, caller: Side) {
    let pair = Pair::new(kind, caller, LEAVES);
    for number in 1..=2000 {
        assert_eq!(pair.open().await, Ok(()), "stream {number}");
    }
    assert_eq!(pair.peer().call_bytes("get", []).await.unwrap().len(), RESPONSE_BYTES);
    sleep(SECOND).await;
    assert_eq!(pair.peer().stats().calls.in_flight, 0);
}

#[tokio::test(start_paused = true)]
async fn kept_senders_of_ended_duplex_streams_reach_no_limit() {
    ended_streams_reach_no_limit(Kind::Duplex, READS_AND_KEEPS_SENDER).await;
}

#[tokio::test(start_paused = true)]
async fn kept_senders_of_ended_grpc_streams_reach_no_limit() {
    ended_streams_reach_no_limit(Kind::GrpcDuplex, READS_AND_KEEPS_SENDER).await;
    // Reading or dropping the responses also ends the requests, so this caller does neither.
    ended_streams_reach_no_limit(Kind::GrpcDuplex, KEEPS_BOTH).await;
}

#[tokio::test(start_paused = true)]
async fn kept_writers_of_ended_byte_streams_reach_no_limit() {
    ended_streams_reach_no_limit(Kind::ByteStream, READS_AND_KEEPS_SENDER).await;
}

#[tokio::test(start_paused = true)]
async fn unread_items_in_a_kept_receiver_hold_no_permit_and_no_shutdown() {
    let sends = Items { count: 3, len: KIB };
    let caller = Side { sends, sender: SenderFate::Finished, ..LEAVES };
    let pair = Pair::new(Kind::Duplex, caller, KEEPS_BOTH);
    pair.open().await.unwrap();
    sleep(TEN_MINUTES).await;
    assert_eq!(pair.server.peer(pair.client.address()).unwrap().stats().calls.in_flight, 0);
    let report = pair.server.shutdown(30 * SECOND).await;
    assert!(report.is_clean() && report.took < SECOND, "{report:?}");
}
