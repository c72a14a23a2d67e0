//! Under `total_memory` peers share the node's buffers, and neither starve nor deadlock each other.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::errors::PeerError;
use cluster_quic::raw::MAX_FRAME;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{ByteStream, CallError, Peer, Received};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cluster::{NEVER, Probe, ProbedCluster, ProbedNode, fill, keep_full, targets, tell};

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

fn smallest(world: &ProbedCluster) -> ProbedNode {
    world.silent(|config| config.total_memory(256 << 20))
}

/// Leaves no holder a share of more than about a mebibyte, with tells to absent peers.
fn fill_memory(node: &ProbedNode) -> Vec<Peer> {
    let absent = (1..=60).map(|port| node.transport.peer_at(&format!("127.0.0.1:{port}")).unwrap());
    absent.inspect(|peer| fill(peer, &targets(peer), 100_000)).collect()
}

async fn clients(
    world: &ProbedCluster,
    node: &ProbedNode,
    count: usize,
) -> Vec<(ProbedNode, Peer)> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let client = world.silent(|config| config);
        let peer = client.connect(node).await;
        clients.push((client, peer));
    }
    clients
}

/// Counts the bytes of tells. If `stall`, the handler finishes only those to `/healthy`.
fn count_tells(node: &ProbedNode, stall: bool) -> Arc<AtomicUsize> {
    let bytes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&bytes);
    let handler = move |tell: Received| {
        counter.fetch_add(tell.payload().len(), Relaxed);
        async move {
            if stall && tell.target_path() != "/healthy" {
                pending::<()>().await;
            }
        }
    };
    node.transport.on_tell(handler).unwrap();
    bytes
}

#[tokio::test(start_paused = true)]
async fn stalled_peers_share_one_bound_and_starve_nobody() {
    let world = ProbedCluster::new();
    let mut node = smallest(&world);
    let held = count_tells(&node, true);
    let clients = clients(&world, &node, 6).await;
    for (_, peer) in &clients[1..] {
        targets(peer).iter().for_each(|target| peer.tell(tell(target, &vec![0; 5 * MIB])).unwrap());
    }
    sleep(5 * SECOND).await;
    assert!((85..=150).contains(&(held.load(Relaxed) / MIB)), "{held:?} of 200 MiB");
    for size in [100, 500_000] {
        clients[0].1.tell(tell("/healthy", &vec![0; size])).unwrap();
        timeout(SECOND, clients[0].1.flush()).await.unwrap().unwrap();
    }
    for size in [100, 2 * MIB] {
        clients[1].1.send_gossip(&Probe::new(size, size)).unwrap();
        assert_eq!(node.gossip("from a stalled peer").await, size);
    }
}

#[tokio::test(start_paused = true)]
async fn the_largest_tells_take_turns() {
    let world = ProbedCluster::new();
    let node = smallest(&world);
    let received = count_tells(&node, false);
    let _ballast = fill_memory(&node);
    let (clients, payload) = (clients(&world, &node, 2).await, vec![0; MAX_FRAME - 11]);
    clients.iter().for_each(|(_, peer)| peer.tell(tell("/a", &payload)).unwrap());
    for (_, peer) in &clients {
        timeout(NEVER, peer.flush()).await.unwrap().unwrap();
    }
    assert_eq!(received.load(Relaxed), 2 * payload.len());
}

#[tokio::test(start_paused = true)]
async fn unreachable_peers_leave_send_queues_for_others() {
    let world = ProbedCluster::new();
    let node = smallest(&world);
    for port in 1..=5 {
        let peer = node.transport.peer_at(&format!("127.0.0.1:{port}")).unwrap();
        peer.tell(tell("/first", &vec![0; MIB])).unwrap();
        fill(&peer, &targets(&peer), 100_000);
    }
    assert!(node.transport.held_bytes() < 192 * MIB);
}

#[tokio::test(start_paused = true)]
async fn peers_beyond_the_capacity_are_refused() {
    let node = smallest(&ProbedCluster::new());
    let peer = |port| node.transport.peer_at(&format!("127.0.0.1:{port}"));
    let refusal = (1..200).find_map(|port| peer(port).err());
    assert!(matches!(refusal, Some(PeerError::TooMany { limit: 178, .. })), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn nested_calls_finish_while_memory_is_full() {
    let world = ProbedCluster::new();
    let nodes = [smallest(&world), smallest(&world)];
    let _ballast = nodes.each_ref().map(fill_memory);
    let bounce = |from: Peer, request: Bytes| async move {
        match request[0] {
            0 => Ok(request),
            depth => from.call_bytes("bounce", vec![depth - 1; request.len()]).await,
        }
    };
    nodes.iter().for_each(|node| node.transport.on_call_bytes("bounce", bounce).unwrap());
    let call = |n: usize| nodes[n].peer(&nodes[1 - n]).call_bytes("bounce", vec![1; 9 * MIB]);
    for response in (0..2).map(call).collect::<JoinSet<_>>().join_all().await {
        assert_eq!(response.unwrap().len(), 9 * MIB);
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_calls_is_shed_and_a_quiet_peer_is_served() {
    let world = ProbedCluster::new();
    let node = smallest(&world);
    node.transport.on_call_bytes("stall", |_, _| pending::<Result<Bytes, String>>()).unwrap();
    node.transport.on_call("ping", |_, (): ()| async {}).unwrap();
    let clients = clients(&world, &node, 11).await;
    let _ballast = fill_memory(&node);
    // The second round shows that cancelled calls have returned their memory.
    for _ in 0..2 {
        let call = |n: usize| clients[1 + n % 10].1.call_bytes("stall", [0; 32 * 1024]);
        let mut calls: JoinSet<_> = (0..1000).map(call).collect();
        sleep(SECOND).await;
        while let Some(result) = calls.try_join_next() {
            assert!(matches!(result.unwrap(), Err(CallError::TooMany)));
        }
        assert!((100..700).contains(&calls.len()), "{} were admitted", calls.len());
        clients[0].1.call::<()>("ping", &()).await.unwrap();
        drop(calls);
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn unsent_responses_keep_further_handlers_from_starting() {
    let world = ProbedCluster::new();
    let node = smallest(&world);
    let responses = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&responses);
    let respond = move |_, _| {
        counter.fetch_add(1, Relaxed);
        async { Ok::<_, String>(vec![0; 6 * MIB]) }
    };
    node.transport.on_call_bytes("get", respond).unwrap();
    let clients = clients(&world, &node, 7).await;
    let _ballast = fill_memory(&node);
    let slow = Pipe { rate: Some(100_000.0), ..Pipe::default() };
    let pipes: Vec<_> =
        clients.iter().map(|(client, _)| world.join(&node, client, &slow)[0]).collect();
    let calls: JoinSet<_> =
        clients.iter().cycle().take(14).map(|(_, peer)| peer.call_bytes("get", [])).collect();
    sleep(SECOND).await;
    assert!((1..=7).contains(&responses.load(Relaxed)), "at most one for each peer: {responses:?}");
    for pipe in pipes {
        world.simulation.network().change(pipe, |pipe| pipe.rate = None);
    }
    assert!(calls.join_all().await.iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_byte_streams_is_shed() {
    let world = ProbedCluster::new();
    let node = smallest(&world);
    let stall = |stream: ByteStream| async move { stream.closed().await };
    node.transport.on_stream("stall", stall).unwrap();
    let (clients, mut admitted) = (clients(&world, &node, 10).await, Vec::new());
    let _ballast = fill_memory(&node);
    // Each client may have about 180 streams beyond its share.
    for n in 0..2500 {
        let mut stream = clients[n % 10].1.open_stream("stall").await.unwrap();
        match stream.shutdown().await {
            Ok(()) => admitted.push(stream),
            Err(error) => assert!(error.to_string().contains("too many"), "{error}"),
        }
    }
    assert!((1..2200).contains(&admitted.len()), "{}", admitted.len());
    assert!(node.transport.used_memory() < node.transport.total_memory() / 100 * 91);
}

#[tokio::test(start_paused = true)]
async fn a_pair_fills_a_long_link() {
    let world = ProbedCluster::new();
    let [a, b] = [(); 2].map(|()| world.silent(|config| config.total_memory(1 << 30)));
    world.join(&a, &b, &Pipe { rate: Some(25e6), delay: SECOND * 3 / 100, ..Pipe::default() });
    let received = count_tells(&b, false);
    let _tells = keep_full(&a.peer(&b), &["/one".into()], 16 * 1024);
    sleep(2 * SECOND).await;
    received.store(0, Relaxed);
    sleep(SECOND).await;
    assert!(received.load(Relaxed) > 21_250_000, "{received:?} of 25 MB");
}
