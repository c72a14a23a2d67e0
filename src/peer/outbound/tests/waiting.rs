//! Tests how calls wait for room, with the concurrency checker shuttle. It compiles the source of the lane and
//! the budgets with its own locks, semaphores and notifications, and tries hundreds of schedules. It prints a
//! schedule that fails, and `shuttle::replay` runs that again.

use std::sync::Arc;

use shuttle::future::{block_on, spawn, yield_now};
use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::{Config, MaxSteps, Runner};

use super::super::{
    Attached, CHUNK, CROWD, Cause, Claim, Load, Loss, Next, Pushed, Receipt, Refused, SMALL,
    Ticket, UNIT, Wake, queue,
};
use super::numbers;
use crate::wire::frame::RemoteTellRef;
use budget::{Budget, PeerBudget};
use lane::TellLane;

#[allow(dead_code, clippy::duplicate_mod)]
#[path = "../budget.rs"]
mod budget;
#[allow(dead_code, clippy::duplicate_mod)]
#[path = "../../../util/byte_semaphore.rs"]
mod byte_semaphore;
#[allow(dead_code, clippy::duplicate_mod)]
#[path = "../lane.rs"]
mod lane;

mod sync;

/// Small enough that calls have to wait for the writer in these tests.
const AHEAD: usize = 100_000;

/// How many schedules each scheduler tries.
const SCHEDULES: usize = 300;

/// Runs the test in random schedules, and in schedules that let one task run for as long as it can. In the
/// latter, a task that wakes itself for ever exceeds the limit of steps.
fn check(test: fn()) {
    let mut config = Config::new();
    config.max_steps = MaxSteps::FailAfter(20_000);
    Runner::new(RandomScheduler::new_from_seed(1, SCHEDULES), config.clone()).run(test);
    Runner::new(PctScheduler::new_from_seed(1, 3, SCHEDULES), config).run(test);
}

/// Pushes a tell of 40 kB that begins with `n`. Gives up after `turns` turns, if there is a limit.
async fn push(lane: &TellLane, n: u64, turns: Option<u32>) -> Option<Result<(), Refused>> {
    let mut payload = n.to_le_bytes().to_vec();
    payload.resize(40_000, 0);
    let tell =
        RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
    let limit = async {
        match turns {
            Some(turns) => {
                for _ in 0..turns {
                    yield_now().await;
                }
            }
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        pushed = lane.push_when_ready(&tell, tell.encoded_len()) => Some(pushed.map(drop)),
        () = limit => None,
    }
}

/// Takes and acknowledges all tells until the writer is detached. Returns their numbers.
async fn receive(lane: Arc<TellLane>, epoch: u64) -> Vec<u64> {
    let mut received = Vec::new();
    loop {
        let ready = lane.ready.notified();
        match lane.take(epoch) {
            Next::Chunk { bytes, .. } => {
                received.extend(numbers(&bytes));
                lane.ack(received.len() as u64).unwrap();
            }
            Next::Nothing => ready.await,
            Next::Detached | Next::Closed => return received,
        }
    }
}

/// Two peers have two lanes each, and each lane has two senders. The budgets are too small for all of them, and
/// some calls are cancelled.
#[test]
fn every_wait_ends_and_gives_everything_back() {
    check(|| {
        block_on(async {
            let node = Arc::new(Budget::new(2 * CHUNK));
            let peers = [(); 2].map(|()| Arc::new(PeerBudget::new(CHUNK, &node)));
            let lane = |n: usize| Arc::new(TellLane::new(2 * CHUNK, Arc::clone(&peers[n / 2])));
            let lanes = [0, 1, 2, 3].map(lane);
            let receivers = lanes.each_ref().map(|lane| {
                let epoch = lane.attach(None).epoch;
                spawn(receive(Arc::clone(lane), epoch))
            });
            let senders: Vec<_> = (0..8)
                .map(|sender| {
                    let lane = Arc::clone(&lanes[sender as usize / 2]);
                    spawn(async move {
                        let mut sent = Vec::new();
                        for n in [10, 11, 12].map(|n| sender * 100 + n) {
                            let turns = thread_rng().gen_bool(0.3).then_some(2);
                            if let Some(pushed) = push(&lane, n, turns).await {
                                pushed.unwrap();
                                sent.push(n);
                            }
                        }
                        sent
                    })
                })
                .collect();
            let mut sent = Vec::new();
            for sender in senders {
                sent.push(sender.await.unwrap());
            }
            for ((lane, receiver), sent) in lanes.iter().zip(receivers).zip(sent.chunks(2)) {
                loop {
                    let progress = lane.progress.notified();
                    if lane.is_settled() {
                        break;
                    }
                    progress.await;
                }
                lane.detach(std::time::Instant::now());
                lane.ready.notify_one();
                let received = receiver.await.unwrap();
                for sent in sent {
                    let of = |n: &&u64| **n / 100 == sent.first().map_or(u64::MAX, |n| n / 100);
                    assert_eq!(received.iter().filter(of).copied().collect::<Vec<_>>(), *sent);
                }
                assert_eq!(received.len(), sent.iter().map(Vec::len).sum::<usize>());
            }
            assert_eq!(node.used(), 0);
            assert!(peers.iter().all(|peer| peer.try_reserve(CHUNK).is_ok()));
        });
    });
}

/// One peer acknowledges nothing, and its lane holds the node's whole budget. A call for another peer waits
/// without running, until it is cancelled or its lane refuses tells.
#[test]
fn a_wait_for_the_node_s_budget_can_be_ended() {
    check(|| {
        block_on(async {
            let node = Arc::new(Budget::new(CHUNK));
            let lane = || TellLane::new(4 * CHUNK, Arc::new(PeerBudget::new(2 * CHUNK, &node)));
            let (stalled, waiting) = (lane(), Arc::new(lane()));
            for n in 0..3 {
                push(&stalled, n, None).await.unwrap().unwrap();
            }
            push(&waiting, 0, None).await.unwrap().unwrap();
            assert_eq!(push(&waiting, 1, Some(3)).await, None);
            let calls = [1, 2].map(|n| {
                let waiting = Arc::clone(&waiting);
                spawn(async move { push(&waiting, n, None).await })
            });
            yield_now().await;
            waiting.refuse();
            for call in calls {
                assert_eq!(call.await.unwrap(), Some(Err(Refused::Quarantined)));
            }
            assert_eq!(node.used(), CHUNK);
            drop(stalled.abandon());
            assert_eq!(node.used(), 0);
        });
    });
}
