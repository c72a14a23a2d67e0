//! While memory is free, large messages that handlers hold delay no other message.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cluster_quic::Method;
use kit::star::Star;
use serde_bytes::ByteBuf;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::application::Timings;
use crate::program::{
    Handler, HandlerId, Hop, Items, Kind, Link, Load, Network, NodeId, Probe, Program, Settings,
    Step, Target,
};
use crate::{KIB, MIB, MS, SECOND, compare};

fn handler(kind: Kind, len: usize, steps: &[Step]) -> Handler {
    let response = Items { count: usize::from(!kind.is_one_way()), len: 100 };
    Handler { kind, request: Items { count: 1, len }, steps: steps.into(), response }
}

fn load(handler: HandlerId, senders: Range<NodeId>, tasks: usize) -> Load {
    Load { handler, senders, to: Target::NodeZero, tasks, rounds: 1, start: Duration::ZERO }
}

/// In process, only sleeps and limits take time. But a tell arrives there in one piece, and needs no memory of the receiver.
const FAST_QUIC: Network =
    Network::Mesh(Link { megabits_per_second: 10_000, rtt: Duration::from_millis(2) });

#[track_caller]
fn run(network: Network, handlers: &[Handler], loads: &[Load], probes: &[Probe]) -> Timings {
    let program = Program {
        seed: 1,
        nodes: loads[0].senders.end,
        network,
        settings: Settings::default(),
        permits: 1,
        handlers: handlers.into(),
        loads: loads.into(),
        probes: probes.into(),
    };
    compare::on_library(&program, 10 * SECOND).unwrap()
}

#[test]
fn handlers_of_large_tells_get_the_tells_that_they_wait_for() {
    let handlers = [
        handler(Kind::Tell, 4 * MIB, &[Step::WaitFor { handler: 1, requests: 20 }]),
        handler(Kind::Tell, 300 * KIB, &[]),
        handler(Kind::Call, 100 * KIB, &[Step::Sleep(MS(1200))]),
    ];
    let loads = [load(0, 1..21, 1), Load { start: MS(50), ..load(1, 1..21, 1) }];
    let timings =
        run(FAST_QUIC, &handlers, &loads, &[Probe { handler: 2, from: 21, len: 100 * KIB }]);
    assert!(timings.total < MS(150), "{timings:?}");
}

#[test]
fn one_peer_s_large_tells_on_many_topics_wait_for_a_further_one() {
    let handlers =
        vec![handler(Kind::Tell, 8 * MIB, &[Step::WaitFor { handler: 6, requests: 1 }]); 7];
    let loads = Vec::from_iter((0..7).map(|n| Load { start: MS(n as u64), ..load(n, 1..2, 1) }));
    assert!(run(FAST_QUIC, &handlers, &loads, &[]).total < SECOND);
}

#[test]
fn slow_handlers_of_large_calls_all_run_at_once() {
    let slow = handler(Kind::Call, MIB, &[Step::Sleep(2 * SECOND)]);
    assert!(run(Network::InProcess, &[slow], &[load(0, 1..31, 12)], &[]).total < MS(2010));
}

#[test]
fn slow_handlers_of_large_calls_delay_no_other_method() {
    for (len, secs, load) in [(4 * MIB, 8, load(0, 1..21, 1)), (2 * MIB, 2, load(0, 1..2, 40))] {
        let slow = handler(Kind::Call, len, &[Step::Sleep(secs * SECOND)]);
        let other = handler(Kind::Call, 100 * KIB, &[]);
        let timings = run(
            Network::InProcess,
            &[slow, other],
            &[load],
            &[Probe { handler: 1, from: 1, len: 100 * KIB }],
        );
        assert!(timings.probes[0] < MS(3), "{timings:?}");
    }
}

#[test]
fn grpc_writes_replicate_back_from_spawned_tasks() {
    let replicate = Step::Forward { handler: 1, to: Hop::Sender, spawned: true };
    let handlers = [
        handler(Kind::GrpcUnary, 2 * MIB, &[Step::Sleep(MS(1)), replicate]),
        handler(Kind::GrpcUnary, 2 * MIB, &[]),
    ];
    let writes = Load { to: Target::NextNode, ..load(0, 0..2, 7) };
    assert!(run(Network::InProcess, &handlers, &[writes], &[]).total < MS(10));
}

const READ: Method<usize, ByteBuf> = Method::new("read");

#[tokio::test(start_paused = true)]
async fn handler_that_holds_a_permit_is_not_paused_for_a_slow_or_dead_client() {
    for total_memory in [None, Some(256 << 20)] {
        let mut star = Star::new(1, 100.0, |config| match total_memory {
            Some(bytes) => config.total_memory(bytes),
            None => config,
        });
        let read = async |permits: Arc<Semaphore>, _, len| {
            let _permit = permits.acquire().await;
            sleep(MS(2)).await;
            Ok(ByteBuf::from(vec![0; len]))
        };
        READ.serve_with(&star.server, Arc::new(Semaphore::new(8)), read).unwrap();
        let server = star.client().await;
        let mut readers = JoinSet::new();
        for (client, server) in vec![(star.last(), server); 32] {
            readers.spawn(async move { while READ.call(&client, &server, &MIB).await.is_ok() {} });
        }
        let server = star.bystander().await;
        for round in 0..40 {
            sleep(MS(100)).await;
            if round == 20 {
                assert!(readers.try_join_next().is_none());
                star.simulation.crash(star.clients[0].address());
            }
            READ.call(&star.last(), &server, &100).within(MS(12)).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_messages_of_one_method_share_the_link_with_another() {
    let mut star = Star::new(1, 100.0, |config| config);
    for name in ["bulk", "other"] {
        star.server.on_call_bytes(name, async |_, echo| Ok::<_, String>(echo)).unwrap();
    }
    let server = star.client().await;
    let _bulk =
        JoinSet::from_iter((0..3).map(|_| server.call_shared("bulk", crate::zeros(8 * MIB))));
    for _ in 0..15 {
        sleep(MS(200)).await;
        server.call_shared("other", crate::zeros(100 * KIB)).within(MS(100)).await.unwrap();
    }
}
