//! Tests of a tell lane's queue, the budgets, and the gossip queue.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::*;
use crate::wire::frame::{self, PREFIX, RemoteTellRef};

mod model;
mod waiting;

fn budget() -> Arc<PeerBudget> {
    within(&Arc::new(Budget::new(1 << 30)), 1 << 30)
}

fn within(node: &Arc<Budget>, bytes: usize) -> Arc<PeerBudget> {
    Arc::new(PeerBudget::new(bytes, node))
}

/// Pushes a tell whose payload begins with `n`.
fn push(lane: &TellLane, n: u64, len: usize) -> Result<Wake, Refused> {
    let mut payload = n.to_le_bytes().to_vec();
    payload.resize(len.max(8), 0xab);
    let tell =
        RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
    lane.push(&tell, tell.encoded_len()).map(|accepted| accepted.wake)
}

/// The numbers of the tells in a chunk.
fn numbers(chunk: &[u8]) -> Vec<u64> {
    let mut rest = chunk;
    let mut numbers = Vec::new();
    while let Some(frame) = frame::next_frame(&mut rest) {
        let payload = frame::TellDecoder::default().decode(frame).unwrap().payload;
        numbers.push(u64::from_le_bytes(*payload.first_chunk().unwrap()));
    }
    assert!(rest.is_empty(), "a chunk holds whole frames");
    numbers
}

fn drain(lane: &TellLane, epoch: u64) -> Vec<u64> {
    let mut all = Vec::new();
    while let Next::Chunk { bytes: chunk, .. } = lane.take(epoch) {
        all.extend(numbers(&chunk));
    }
    all
}

#[test]
fn a_large_tell_is_a_chunk_of_its_own_in_its_place() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    let lens = [SMALL, SMALL, 64, 1000, CHUNK, 64];
    for (n, len) in (0..).zip(lens) {
        push(&lane, n, len).unwrap();
    }
    let take = || match lane.take(writer.epoch) {
        Next::Chunk { bytes, .. } => Some(numbers(&bytes)),
        _ => None,
    };
    let chunks: Vec<_> = std::iter::from_fn(take).collect();
    assert_eq!(chunks, [&[0][..], &[1], &[2, 3], &[4], &[5]]);
}

#[test]
fn small_tells_go_in_chunks() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    for n in 0..1000 {
        push(&lane, n, 64).unwrap();
    }
    let mut chunks = 0;
    let mut all = Vec::new();
    while let Next::Chunk { bytes: chunk, .. } = lane.take(writer.epoch) {
        assert!(chunk.len() <= CHUNK);
        all.extend(numbers(&chunk));
        chunks += 1;
    }
    assert_eq!(all, (0..1000).collect::<Vec<_>>());
    assert!(chunks <= 8, "{chunks} chunks of 80 kB in all");
}

#[test]
fn a_full_lane_refuses_until_it_is_acknowledged() {
    let lane = TellLane::new(64 * 1024, budget());
    let writer = lane.attach(None);
    let mut n = 0;
    while push(&lane, n, 1000).is_ok() {
        n += 1;
    }
    assert_eq!(push(&lane, n, 1000), Err(Refused::Full(BudgetScope::Lane)));
    assert_eq!(lane.stats().refused_full, 2);
    // Sent tells still count, because the lane keeps them until they are acknowledged.
    assert_eq!(drain(&lane, writer.epoch).len(), n as usize);
    assert_eq!(push(&lane, n, 1000), Err(Refused::Full(BudgetScope::Lane)));
    lane.ack(1).unwrap();
    push(&lane, n, 1000).unwrap();
}

#[test]
fn tells_over_budget_keep_others_out_until_there_is_room() {
    let node = Arc::new(Budget::new(4 * CHUNK));
    let lane = TellLane::new(2 * CHUNK, within(&node, 4 * CHUNK));
    let writer = lane.attach(None);
    let payload = [7; 1000];
    let tell =
        RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
    for _ in 0..1000 {
        lane.push_over_budget(&tell, None).unwrap();
    }
    assert_eq!(push(&lane, 0, 8), Err(Refused::Full(BudgetScope::Lane)));
    assert_eq!(drain(&lane, writer.epoch).len(), 1000);
    lane.ack(1000).unwrap();
    push(&lane, 0, 8).unwrap();
    assert_eq!(node.used(), 0, "all grants came back");
}

#[test]
fn a_tell_larger_than_the_budget_goes_alone() {
    let lane = TellLane::new(64 * 1024, budget());
    let writer = lane.attach(None);
    push(&lane, 0, 1 << 20).unwrap();
    assert_eq!(push(&lane, 1, 8), Err(Refused::Full(BudgetScope::Lane)));
    assert_eq!(drain(&lane, writer.epoch), [0]);
    lane.ack(1).unwrap();
    push(&lane, 1, 8).unwrap();
    assert_eq!(
        push(&lane, 2, 1 << 20),
        Err(Refused::Full(BudgetScope::Lane)),
        "only an empty lane takes it"
    );
}

/// Pushes tells of 1000 bytes until one is refused. Returns how many were accepted, and why the next one was
/// not.
fn fill(lane: &TellLane) -> (u64, Refused) {
    let refused = |n| push(lane, n, 1000).err().map(|refused| (n, refused));
    (0..).find_map(refused).expect("a budget is used up")
}

#[test]
fn the_node_s_budget_holds_over_lanes_and_is_given_back() {
    let node = Arc::new(Budget::new(3 * CHUNK));
    let lanes = [(); 2].map(|()| TellLane::new(1 << 30, within(&node, 1 << 30)));
    let taken = lanes.each_ref().map(|lane| fill(lane).0);
    assert_eq!(node.used(), 3 * CHUNK);
    for (lane, taken) in lanes.iter().zip(taken) {
        assert!(taken as usize * 1000 > CHUNK - 2000, "the second lane has its own room");
        let writer = lane.attach(None);
        drain(lane, writer.epoch);
        lane.ack(taken).unwrap();
    }
    assert_eq!(node.used(), 0);
}

#[tokio::test]
async fn calls_that_wait_are_served_in_the_order_in_which_they_came() {
    let lane = TellLane::new(CHUNK, budget());
    let writer = lane.attach(None);
    push(&lane, 0, 40_000).unwrap();
    let call = async |n: u64| {
        let payload = n.to_le_bytes().repeat(5_000);
        let tell =
            RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
        lane.push_when_ready(&tell, tell.encoded_len()).await.unwrap();
    };
    let receive = async {
        let mut received = Vec::new();
        while received.len() < 4 {
            received.extend(drain(&lane, writer.epoch));
            lane.ack(received.len() as u64).unwrap();
            tokio::task::yield_now().await;
        }
        received
    };
    let ((), (), (), received) = tokio::join!(call(1), call(2), call(3), receive);
    assert_eq!(received, [0, 1, 2, 3]);
}

#[test]
fn a_refusal_says_whose_budget_is_used_up() {
    let node = Arc::new(Budget::new(3 * CHUNK));
    let peers = [(); 2].map(|()| within(&node, 2 * CHUNK));
    let refused = |peer: usize, budget| fill(&TellLane::new(budget, Arc::clone(&peers[peer]))).1;
    assert_eq!(refused(0, 2 * CHUNK), Refused::Full(BudgetScope::Lane));
    assert_eq!(refused(0, 4 * CHUNK), Refused::Full(BudgetScope::Peer));
    assert_eq!(refused(1, 4 * CHUNK), Refused::Full(BudgetScope::Node));
    assert_eq!(refused(1, CHUNK), Refused::Full(BudgetScope::Lane), "it has its own room");
}

#[test]
fn impossible_acknowledgements_are_refused() {
    let lane = TellLane::new(1 << 20, budget());
    push(&lane, 0, 8).unwrap();
    assert_eq!(lane.attach(Some(1)).first, 0, "begins no later than at what was sent");
    assert!(lane.ack(1).is_err(), "acknowledges what was never sent");
}

/// Over a new connection the peer repeats how many tells its handler has failed on.
#[test]
fn failed_tells_that_were_given_up_before_are_not_counted_for_others() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    for n in 0..3 {
        push(&lane, n, 64).unwrap();
    }
    assert_eq!(drain(&lane, writer.epoch).len(), 3);
    let now = Instant::now();
    lane.mark(now, Duration::from_secs(60));
    lane.detach(now);
    assert_eq!(
        lane.expire(now + Duration::from_secs(120), Duration::from_secs(60)).unwrap().frames,
        3
    );
    let writer = lane.attach(Some(3));
    lane.failed(crate::telemetry::stats::Lost { frames: 2, bytes: 200 });
    assert_eq!(lane.ack(3).unwrap().frames, 0);
    for n in 3..9 {
        push(&lane, n, 64).unwrap();
    }
    assert_eq!(drain(&lane, writer.epoch).len(), 6);
    assert_eq!(lane.ack(6).unwrap().frames, 0, "these were handled");
    // The handler is through with all three, and with one more, before the next acknowledgement.
    lane.failed(crate::telemetry::stats::Lost { frames: 5, bytes: 500 });
    assert_eq!(lane.ack(7).unwrap().frames, 1, "it could have failed on this one");
    assert_eq!(lane.ack(9).unwrap().frames, 0, "these were handled");
    assert!(lane.stats().is_balanced());
}

#[test]
fn a_push_wakes_the_right_task() {
    let lane = TellLane::new(1 << 20, budget());
    assert_eq!(push(&lane, 0, 8), Ok(Wake::Driver), "nobody is there yet");
    assert_eq!(push(&lane, 1, 8), Ok(Wake::Nobody), "the driver knows");
    let writer = lane.attach(None);
    assert_eq!(push(&lane, 2, 8), Ok(Wake::Nobody), "the writer has not looked yet");
    drain(&lane, writer.epoch);
    assert_eq!(push(&lane, 3, 8), Ok(Wake::Writer));
    assert_eq!(push(&lane, 4, 8), Ok(Wake::Nobody));
}

#[test]
fn old_tells_expire_only_without_a_writer() {
    let lane = TellLane::new(1 << 20, budget());
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    push(&lane, 0, 8).unwrap();
    lane.mark(start, 60 * second);
    push(&lane, 1, 8).unwrap();
    lane.mark(start + 30 * second, 60 * second);
    assert_eq!(lane.expire(start + 59 * second, 60 * second), None);
    let loss = lane.expire(start + 60 * second, 60 * second).unwrap();
    assert_eq!((loss.frames, loss.reason), (1, LostReason::Expired));
    lane.attach(None);
    assert_eq!(lane.expire(start + 900 * second, 60 * second), None);
}

#[test]
fn gossip_keeps_the_latest_within_its_budget() {
    let gossip = GossipQueue::new(100, &crate::node_state::memory::Holder::unlimited());
    for n in 0..50_u64 {
        gossip.push(&format!("{n:020}")).unwrap();
    }
    let epoch = gossip.attach();
    let Next::Chunk { bytes: chunk, .. } = gossip.take(epoch) else { panic!("nothing waits") };
    let mut rest = &chunk[..];
    let mut kept: Vec<String> = Vec::new();
    while let Some(frame) = frame::next_frame(&mut rest) {
        kept.push(frame::decode_gossip(frame).unwrap());
    }
    assert_eq!(kept, (47..50).map(|n| format!("{n:020}")).collect::<Vec<_>>());
    let stats = gossip.stats();
    assert_eq!((stats.accepted, stats.sent, stats.dropped, stats.queued), (50, 3, 47, 0));
    assert_eq!(gossip.take(epoch), Next::Nothing);
    gossip.close();
    assert_eq!(gossip.take(epoch), Next::Closed);
    assert_eq!(gossip.push(&1_u8), Err(Refused::Closed));
}

#[test]
fn gossip_expires_while_nobody_can_send_it() {
    let gossip = GossipQueue::new(100, &crate::node_state::memory::Holder::unlimited());
    gossip.push(&1_u8).unwrap();
    let (accepted, age) = (tokio::time::Instant::now(), Duration::from_secs(60));
    let dropped = |after| {
        gossip.expire(accepted + after, age);
        gossip.stats().dropped
    };
    assert_eq!(dropped(age / 2), 0);
    gossip.attach();
    assert_eq!(dropped(age), 0, "its writer may only be slow");
    gossip.detach();
    assert_eq!(dropped(age), 1);
    let stats = gossip.stats();
    assert_eq!((stats.accepted, stats.queued, stats.queued_bytes), (1, 0, 0));
}

#[test]
fn a_frame_that_cannot_be_encoded_leaves_the_lane_as_it_was() {
    let lane = TellLane::new(1 << 30, budget());
    let payload = vec![0; frame::MAX_FRAME];
    let tell =
        RemoteTellRef { target_path: "/t", manifest: "", payload: &payload, sender_path: None };
    let refused = lane.push(&tell, tell.encoded_len());
    assert!(matches!(refused, Err(Refused::Frame(FrameError::TooLarge { .. }))), "{refused:?}");
    assert!(lane.is_settled());
    push(&lane, 0, 8).unwrap();
    let writer = lane.attach(None);
    let Next::Chunk { bytes: chunk, .. } = lane.take(writer.epoch) else { panic!("nothing waits") };
    assert_eq!(numbers(&chunk), [0]);
    assert!(chunk.len() < 8 + PREFIX + 16);
}

#[test]
fn small_chunks_of_a_patient_time_are_resent_together() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    for n in 0..1_000 {
        push(&lane, n, 8).unwrap();
        // The writer keeps up, so every tell gets a chunk of its own.
        assert_eq!(drain(&lane, writer.epoch), [n]);
    }
    lane.detach(Instant::now());
    let writer = lane.attach(Some(10));
    let Next::Chunk { bytes, .. } = lane.take(writer.epoch) else { panic!("nothing waits") };
    assert_eq!(numbers(&bytes), (10..1_000).collect::<Vec<_>>());
}

#[test]
fn many_small_chunks_are_marked_as_crowded() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    let mut crowded = 0;
    for n in 0..100 {
        push(&lane, n, 8).unwrap();
        if let Next::Chunk { crowded: true, .. } = lane.take(writer.epoch) {
            crowded += 1;
        }
    }
    assert_eq!(crowded, 100 - CROWD);
    lane.ack(100).unwrap();
    push(&lane, 100, 8).unwrap();
    assert!(matches!(lane.take(writer.epoch), Next::Chunk { crowded: false, .. }));
}

#[test]
fn only_a_tell_that_somebody_waits_for_ends_the_pause_of_a_crowded_lane() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    for n in 0..=CROWD as u64 {
        push(&lane, n, 8).unwrap();
        lane.take(writer.epoch);
    }
    assert_eq!(push(&lane, 0, 8), Ok(Wake::Nobody));
    let tell = RemoteTellRef { target_path: "/t", manifest: "", payload: &[], sender_path: None };
    assert_eq!(lane.push_with_receipt(&tell, &Receipt::default()).unwrap().wake, Wake::Writer);
}

#[test]
fn under_steady_traffic_old_tells_expire_in_time() {
    let lane = TellLane::new(1 << 20, budget());
    let (start, age) = (Instant::now(), Duration::from_secs(60));
    // Four tells a second. The driver marks and expires the lane as often.
    for n in 0..800_u32 {
        push(&lane, n.into(), 8).unwrap();
        let now = start + Duration::from_millis(250) * n;
        lane.mark(now, age);
        lane.expire(now, age);
        let (oldest, next, _) = lane.positions();
        let waited = Duration::from_millis(250) * u32::try_from(next - oldest).unwrap();
        assert!(waited <= age + Duration::from_secs(2), "{waited:?}");
    }
    assert!(lane.stats().is_balanced());
}

#[test]
fn the_time_in_which_this_node_stood_still_does_not_count() {
    let lane = TellLane::new(1 << 20, budget());
    let (begin, second) = (Instant::now(), Duration::from_secs(1));
    lane.detach(begin);
    push(&lane, 0, 8).unwrap();
    lane.mark(begin, second * 60);
    lane.stood_still(begin + second * 100, second * 100);
    assert!(lane.expire(begin + second * 159, second * 60).is_none());
    assert!(lane.expire(begin + second * 160, second * 60).is_some());
}

/// Nothing expires while there is a writer, so marks could pile up.
#[test]
fn tells_that_wait_for_long_need_few_marks() {
    let lane = TellLane::new(1 << 20, budget());
    let age = Duration::from_secs(60);
    lane.attach(None);
    let start = Instant::now();
    for n in 0..2_000_u32 {
        push(&lane, n.into(), 8).unwrap();
        lane.mark(start + Duration::from_secs(1) * n, age);
    }
    assert!(lane.marks() < 70, "{}", lane.marks());
    let now = start + Duration::from_secs(2_000);
    lane.detach(now);
    assert_eq!(lane.expire(now, age), None, "detached for no time yet");
    let loss = lane.expire(now + age, age).expect("all is older");
    assert_eq!(loss.frames, 2_000);
}

#[test]
fn a_peer_s_budget_leaves_the_others_room() {
    let node = Arc::new(Budget::new(5 * CHUNK));
    let [greedy, modest] = [(); 2].map(|()| TellLane::new(1 << 30, within(&node, 3 * CHUNK)));
    assert_eq!(fill(&greedy).1, Refused::Full(BudgetScope::Peer));
    assert_eq!(node.used(), 3 * CHUNK);
    assert_eq!(fill(&modest).1, Refused::Full(BudgetScope::Node));
    assert_eq!(node.used(), 5 * CHUNK);
    greedy.abandon();
    assert_eq!(node.used(), 2 * CHUNK, "both budgets get back what one lane gives up");
    assert_eq!(push(&modest, 0, 1000), Ok(Wake::Nobody));
}

#[test]
fn lost_tells_come_back_one_by_one() {
    let lane = TellLane::new(1 << 20, budget());
    let writer = lane.attach(None);
    for n in 0..10 {
        push(&lane, n, 8).unwrap();
        if n < 6 {
            drain(&lane, writer.epoch);
        }
    }
    lane.ack(2).unwrap();
    let loss = lane.quarantine().unwrap();
    assert_eq!((loss.frames, loss.sent, loss.reason), (8, 4, LostReason::Quarantined));
    assert_eq!(loss.chunks.iter().map(Bytes::len).sum::<usize>() as u64, loss.bytes);
    let letters = Arc::new(Mutex::new(Vec::new()));
    let keep = Arc::clone(&letters);
    let to = "akka.quic://s@h:1".parse().unwrap();
    let hook: crate::messaging::tell::dead_letters::Hook = Box::new(move |letter| {
        let number = u64::from_le_bytes(*letter.tell.payload.first_chunk().unwrap());
        keep.lock().unwrap().push((number, letter.sent));
        assert_ne!(number, 4, "a panic costs its own letter alone");
    });
    assert_eq!(crate::messaging::tell::dead_letters::give_back(&to, &loss, &hook), 1);
    let expected: Vec<_> = (2..10).map(|n| (n, n < 6)).collect();
    assert_eq!(*letters.lock().unwrap(), expected);
    assert_eq!(push(&lane, 10, 8), Err(Refused::Quarantined));
    lane.admit();
    push(&lane, 10, 8).unwrap();
    assert!(lane.stats().is_balanced());
}
