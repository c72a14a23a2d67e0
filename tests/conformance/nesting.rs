//! Calls and byte streams that the handlers of others begin.

use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{ByteStream, CallError, ClusterTransport, HandlerId, Peer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::harness::Net;

/// Long enough for a busy machine.
const DEADLINE: Duration = Duration::from_secs(50);

/// Three nodes with these `max_calls`, each with its handle for the next.
fn ring(net: &impl Net, max_calls: [u32; 3]) -> [(ClusterTransport, Peer); 3] {
    let nodes = [0, 1, 2].map(|n| net.node(&format!("n{n}"), |c| c.max_calls(max_calls[n])));
    [0, 1, 2].map(|n| (nodes[n].clone(), nodes[n].peer(nodes[(n + 1) % 3].address()).unwrap()))
}

/// Makes `calls` calls of `len` bytes from each node at once, which are forwarded `hops` times.
async fn forward(
    ring: &[(ClusterTransport, Peer)],
    calls: usize,
    len: usize,
    hops: u8,
) -> Vec<Result<usize, CallError>> {
    for (node, next) in ring {
        let next = next.clone();
        node.remove_handler(HandlerId::Call("forward"));
        node.on_call_bytes("forward", move |_, request: Bytes| {
            let next = next.clone();
            async move {
                match request[0] {
                    0 => Ok(request.slice(..1)),
                    hops => next.call_bytes("forward", vec![hops - 1; len]).within(DEADLINE).await,
                }
            }
        })
        .unwrap();
    }
    let callers = ring.iter().cycle().take(3 * calls);
    let calls: JoinSet<_> = callers
        .map(|(_, next)| next.call_bytes("forward", vec![hops; len]).within(DEADLINE))
        .collect();
    calls.join_all().await.into_iter().map(|response| Ok(response?.len())).collect()
}

pub(crate) async fn calls_around_a_ring_are_all_answered(net: impl Net) {
    let ring = ring(&net, [256, 256, 8]);
    assert_eq!(forward(&ring, 1000, 10, 1).await, vec![Ok(1); 3000]);
    assert_eq!(forward(&ring, 300, 10, 4).await, vec![Ok(1); 900]);
}

pub(crate) async fn large_calls_around_a_ring_are_all_answered(net: impl Net) {
    assert_eq!(forward(&ring(&net, [256; 3]), 1, 9 << 20, 2).await, vec![Ok(1); 3]);
}

pub(crate) async fn a_call_that_is_nested_too_deep_fails_at_once(net: impl Net) {
    let ring = ring(&net, [1; 3]);
    assert_eq!(forward(&ring, 2, 1, 16).await, vec![Ok(1); 6]);
    for result in forward(&ring, 1, 1, 17).await {
        let error = result.unwrap_err().to_string();
        assert!(error.ends_with("nested in more than 16 handlers"), "{error}");
    }
}

/// The node cannot see that these are nested, but they have another name.
pub(crate) async fn calls_from_a_handler_s_other_task_are_all_answered(net: impl Net) {
    let (ring, mut calls) = (ring(&net, [256; 3]), JoinSet::new());
    for (node, next) in &ring {
        calls.extend((0..400).map(|_| next.call::<()>("put", &()).within(DEADLINE)));
        let next = next.clone();
        node.on_call("copy", |_: Peer, (): ()| async {}).unwrap();
        node.on_fallible_call("put", move |_: Peer, (): ()| {
            let next = next.clone();
            tokio::spawn(
                async move { next.call::<()>("copy", &()).within(DEADLINE).await.unwrap() },
            )
        })
        .unwrap();
    }
    assert_eq!(calls.join_all().await, vec![Ok(()); 1200]);
}

pub(crate) async fn a_chain_of_spawned_calls_has_no_depth(net: impl Net) {
    let ring = ring(&net, [256; 3]);
    let (seen, mut tokens) = mpsc::unbounded_channel();
    for (node, next) in &ring {
        let (next, seen) = (next.clone(), seen.clone());
        node.on_call("token", move |_: Peer, n: u32| {
            if seen.send(n).is_ok() {
                tokio::spawn(next.call::<()>("token", &(n + 1)));
            }
            async {}
        })
        .unwrap();
    }
    ring[0].1.call::<()>("token", &0_u32).await.unwrap();
    for n in 0..50 {
        assert_eq!(tokens.recv().await, Some(n));
    }
}

pub(crate) async fn streams_around_a_ring_all_arrive(net: impl Net) {
    async fn replicate(to: Peer, hops: u8) -> std::io::Result<u8> {
        let mut stream = to.open_stream("chain").await?;
        stream.write_u8(hops).await?;
        stream.read_u8().await
    }

    let (ring, mut chains) = (ring(&net, [256; 3]), JoinSet::new());
    for (node, next) in &ring {
        chains.extend((0..40).map(|_| replicate(next.clone(), 2)));
        let next = next.clone();
        node.on_stream("chain", move |mut stream: ByteStream| {
            let next = next.clone();
            async move {
                let copies = match stream.read_u8().await? {
                    0 => 0,
                    hops => replicate(next, hops - 1).await?,
                };
                stream.write_u8(copies + 1).await?;
                stream.shutdown().await
            }
        })
        .unwrap();
    }
    for copies in chains.join_all().await {
        assert_eq!(copies.unwrap(), 3);
    }
}
