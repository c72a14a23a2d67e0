//! Small calls that are made together may share a stream. Each still succeeds, fails and ends by itself.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use cluster_quic::{CallError, ClusterTransport, ConfigBuilder, Peer};
use futures_util::future::{join_all, poll_immediate};
use kit::until;
use tokio::sync::mpsc;
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::harness::Net;

/// Longer than a test may take.
const NEVER: Duration = Duration::from_secs(3600);

/// Reports the number of a `wait` call when its handler is dropped.
struct Ended(u8, mpsc::UnboundedSender<u8>);

impl Drop for Ended {
    fn drop(&mut self) {
        let _ = self.1.send(self.0);
    }
}

struct Pair {
    nodes: [ClusterTransport; 2],
    peer: Peer,
    started: mpsc::UnboundedReceiver<u8>,
    ended: mpsc::UnboundedReceiver<u8>,
}

/// The callee responds to `fill` with as many bytes as the request says, never responds to `wait`, and panics for `panic`.
async fn pair(net: &impl Net, name: &str, adapt: fn(ConfigBuilder) -> ConfigBuilder) -> Pair {
    let nodes = ["a", "b"].map(|side| net.node(&format!("{name}-{side}"), adapt));
    let ((start, started), (end, ended)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let fill = |_, request: Bytes| async move {
        let len = usize::from_le_bytes(*request.first_chunk().unwrap());
        Ok::<_, String>(vec![len as u8; len])
    };
    let wait = move |_, number: u8| {
        let (ended, _) = (Ended(number, end.clone()), start.send(number));
        async move {
            let _ended = ended;
            pending::<()>().await;
        }
    };
    nodes[1].on_call_bytes("fill", fill).unwrap();
    nodes[1].on_call("wait", wait).unwrap();
    nodes[1]
        .on_call("panic", |_, fails: bool| async move { assert!(!fails, "on purpose") })
        .unwrap();
    let peer = nodes[0].peer(nodes[1].address()).unwrap();
    // After the first calls the callee permits more streams.
    join_all([1; 4].map(|len| self::fill(&peer, len))).await;
    Pair { nodes, peer, started, ended }
}

async fn fill(peer: &Peer, len: usize) {
    let response = peer.call_bytes("fill", len.to_le_bytes()).within(NEVER).await.unwrap();
    assert!(response == vec![len as u8; len], "a wrong response of {len} bytes");
}

async fn sorted(numbers: &mut mpsc::UnboundedReceiver<u8>, count: usize) -> Vec<u8> {
    let mut all = Vec::new();
    while all.len() < count {
        all.push(numbers.recv().await.unwrap());
    }
    all.sort_unstable();
    all
}

pub(crate) async fn calls_made_together_have_their_own_outcomes(net: impl Net) {
    let Pair { nodes: _nodes, peer, .. } = pair(&net, "own", |config| config).await;
    let mut slow = [0_u8, 1].map(|number| peer.call::<()>("wait", &number).within(NEVER));
    let (waiting, panicked, unknown, undecodable, _) = tokio::join!(
        biased;
        poll_immediate(join_all(&mut slow)),
        peer.call::<()>("panic", &true),
        peer.call::<()>("unknown", &()),
        peer.call::<()>("panic", &7_u8),
        join_all([0, 1, 4094, 4095, 4096, 70_000, 3_000_000, 5].map(|len| fill(&peer, len))),
    );
    assert_eq!((waiting, unknown), (None, Err(CallError::NoHandler)));
    assert!(matches!(panicked, Err(CallError::Failed(_))), "{panicked:?}");
    assert!(matches!(undecodable, Err(CallError::QuestionRefused(_))), "{undecodable:?}");
    assert_eq!(poll_immediate(join_all(&mut slow)).await, None);
}

pub(crate) async fn a_cancellation_or_deadline_ends_only_its_own_handler(net: impl Net) {
    let Pair { nodes, peer, mut started, mut ended } = pair(&net, "ends", |config| config).await;
    let limit = |number| if number == 3 { Duration::from_secs(2) } else { NEVER };
    let mut calls = Vec::from_iter((0..6_u8).map(|n| peer.call::<()>("wait", &n).within(limit(n))));
    assert_eq!(poll_immediate(join_all(&mut calls)).await, None);
    assert_eq!(sorted(&mut started, 6).await, [0, 1, 2, 3, 4, 5]);
    let expiring = calls.remove(3);
    drop(calls.remove(2));
    assert_eq!(expiring.await, Err(CallError::DeadlinePassed));
    assert_eq!(sorted(&mut ended, 2).await, [2, 3]);
    fill(&peer, 1).await;
    assert!(ended.is_empty());
    drop(calls);
    assert_eq!(sorted(&mut ended, 4).await, [0, 1, 4, 5]);
    let in_flight =
        |from: usize| nodes[from].peer_stats(nodes[1 - from].address()).unwrap().calls.in_flight;
    until("all permits are free", || in_flight(0) + in_flight(1) == 0).await;
}

pub(crate) async fn calls_made_together_are_not_repeated_after_a_lost_connection(net: impl Net) {
    let Pair { nodes: _nodes, peer, mut started, mut ended } =
        pair(&net, "lost", |config| config).await;
    let calls = join_all((0..8_u8).map(|number| peer.call::<()>("wait", &number).within(NEVER)));
    let disconnect = async {
        sorted(&mut started, 8).await;
        peer.disconnect();
    };
    for result in tokio::join!(calls, disconnect).0 {
        assert!(matches!(result, Err(CallError::ConnectionLost(_))), "{result:?}");
    }
    sorted(&mut ended, 8).await;
    fill(&peer, 1).await;
    assert!(started.is_empty());
}

/// The caller has no handlers, so it has had no reason to permit streams.
pub(crate) async fn unexpectedly_large_responses_arrive_although_nobody_polls_some(net: impl Net) {
    let adapts: [fn(ConfigBuilder) -> ConfigBuilder; 2] =
        [|config| config, |config| config.total_memory(256 << 20)];
    for (n, adapt) in adapts.into_iter().enumerate() {
        let Pair { nodes: _nodes, peer, .. } = pair(&net, &format!("large{n}"), adapt).await;
        let mut unpolled = Box::pin(join_all([6_000_000; 4].map(|len| fill(&peer, len))));
        assert_eq!(poll_immediate(&mut unpolled).await, None);
        let others = join_all((0..200).map(|n| fill(&peer, n * 400)));
        timeout(Duration::from_secs(50), others).await.expect("calls behind unpolled ones");
        unpolled.await;
    }
}

pub(crate) async fn calls_that_are_dropped_in_their_first_poll_start_no_handler(net: impl Net) {
    let Pair { nodes: _nodes, peer, mut started, .. } =
        pair(&net, "dropped", |config| config).await;
    let mut calls = Vec::from_iter((0..30_u8).map(|n| peer.call::<()>("wait", &n).within(NEVER)));
    assert_eq!(poll_immediate(unconstrained(join_all(&mut calls))).await, None);
    calls.drain(1..29);
    assert_eq!(sorted(&mut started, 2).await, [0, 29]);
    fill(&peer, 1).await;
    assert!(started.is_empty());
}
