//! Runs random operations on a tell lane, and compares the lane with a model of the peer. Whatever happens, the
//! figures add up, also for each incarnation of the peer, and the peer gets every frame once and in order.

use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::super::*;
use super::{budget, numbers, push};
use crate::telemetry::stats::LaneStats;
use crate::wire::address::Incarnation;

#[derive(Debug, Clone)]
enum Op {
    Push(usize),
    /// The writer takes a chunk, and the peer receives it.
    Send,
    /// The peer's handler finishes this part of what the peer has received.
    Deliver(prop::sample::Index),
    /// The latest acknowledgement arrives.
    Ack,
    /// The connection breaks, and the last frames may not have arrived. The next connection resumes.
    Reconnect(prop::sample::Index),
    /// A new connection replaces one that still works. It resumes at what the peer had received some time
    /// before.
    Renew(prop::sample::Index),
    /// The peer comes back as a new process. Or, with `forgot`, it has only forgotten this node.
    Restart {
        forgot: bool,
    },
    Expire,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..300_usize).prop_map(Op::Push),
        1 => (30_000..200_000_usize).prop_map(Op::Push),
        4 => Just(Op::Send),
        3 => any::<prop::sample::Index>().prop_map(Op::Deliver),
        3 => Just(Op::Ack),
        2 => any::<prop::sample::Index>().prop_map(Op::Reconnect),
        2 => any::<prop::sample::Index>().prop_map(Op::Renew),
        1 => any::<bool>().prop_map(|forgot| Op::Restart { forgot }),
        1 => Just(Op::Expire),
    ]
}

struct Model {
    lane: TellLane,
    now: Instant,
    writer: Attached,
    pushed: u64,
    /// The sequence number of the next frame on the current connection.
    at: u64,
    /// The next frames that the peer expects, and that its handler will finish.
    received: u64,
    delivered: u64,
    /// Frames before this number may have been reported lost.
    lost_below: u64,
    /// The peer's incarnation, and how many there were before it.
    incarnation: u64,
    former: u64,
    /// Frames before this number belong to earlier incarnations.
    floor: u64,
    /// The length of each frame on the wire.
    bytes: Vec<u64>,
    /// How much was lost (frames, bytes) and acknowledged (frames): to the present incarnation, and to all
    /// earlier ones.
    lost: [(u64, u64); 2],
    acked: [u64; 2],
}

impl Model {
    fn new() -> Self {
        let lane = TellLane::new(256 * 1024, budget());
        assert_eq!(lane.restart(Incarnation(1)), None, "the first life loses nothing");
        let writer = lane.attach(None);
        Self {
            lane,
            now: Instant::now(),
            writer,
            pushed: 0,
            at: 0,
            received: 0,
            delivered: 0,
            lost_below: 0,
            incarnation: 1,
            former: 0,
            floor: 0,
            bytes: Vec::new(),
            lost: [(0, 0); 2],
            acked: [0; 2],
        }
    }

    fn run(&mut self, op: &Op) {
        self.now += Duration::from_secs(1);
        match op {
            Op::Push(len) => {
                let before = self.lane.stats().accepted_bytes;
                if push(&self.lane, self.pushed, *len).is_ok() {
                    self.pushed += 1;
                    self.bytes.push(self.lane.stats().accepted_bytes - before);
                }
            }
            Op::Send => {
                if let Next::Chunk { bytes: chunk, .. } = self.lane.take(self.writer.epoch) {
                    for n in numbers(&chunk) {
                        assert_eq!(n, self.at, "in order, and without a gap");
                        self.at += 1;
                    }
                    self.received = self.received.max(self.at);
                }
            }
            Op::Deliver(part) => {
                self.delivered += part.index((self.received - self.delivered + 1) as usize) as u64;
            }
            Op::Ack => {
                let before = self.lane.positions().0;
                self.lane.ack(self.delivered).unwrap();
                self.acked[0] += self.lane.positions().0 - before;
            }
            Op::Reconnect(part) => {
                self.lane.detach(self.now);
                // Some of what the handler has not finished may never have arrived.
                let held = (self.received - self.delivered + 1) as usize;
                self.received = self.delivered + part.index(held) as u64;
                self.attach(Some(self.received));
            }
            Op::Renew(part) => {
                let acked = self.lane.positions().0;
                let stale = acked + part.index((self.received - acked + 1) as usize) as u64;
                self.attach(Some(stale));
            }
            Op::Restart { forgot } => {
                self.lane.detach(self.now);
                self.incarnation += u64::from(!forgot);
                let loss = self.lane.restart(Incarnation(self.incarnation));
                if let Some(loss) = &loss {
                    assert_eq!(loss.reason, LostReason::PeerRestarted);
                }
                self.lose(loss.as_ref());
                self.lost_below = self.lane.positions().0;
                if !forgot {
                    self.former += 1;
                    self.floor = self.lost_below;
                    let (lost, acked) = (self.lost, self.acked);
                    self.lost = [(0, 0), (lost[0].0 + lost[1].0, lost[0].1 + lost[1].1)];
                    self.acked = [0, acked[0] + acked[1]];
                }
                self.attach(None);
            }
            Op::Expire => {
                self.lane.detach(self.now);
                let age = Duration::from_secs(60);
                self.now += age;
                self.lane.mark(self.now, age);
                // Nothing expires when the lane had no writer for a short time only, however old the tells are.
                assert_eq!(self.lane.expire(self.now - age / 2, age), None);
                self.now += age;
                self.lane.mark(self.now, age);
                let loss = self.lane.expire(self.now + age, age);
                self.lose(loss.as_ref());
                self.lost_below = self.lane.positions().0;
                assert!(self.lane.is_settled());
                self.attach(Some(self.received));
            }
        }
        let stats = self.lane.stats();
        assert!(stats.is_balanced(), "{stats:?}");
        self.lane.assert_taken_is_counted();
        assert_eq!(stats.accepted_frames, self.pushed);
        self.check_pairs();
    }

    fn lose(&mut self, loss: Option<&Loss>) {
        let (frames, bytes) = loss.map_or((0, 0), |loss| (loss.frames, loss.bytes));
        self.lost[0] = (self.lost[0].0 + frames, self.lost[0].1 + bytes);
    }

    /// Checks the figures of the present incarnation and of the earlier ones. Queued tells belong to the
    /// present one.
    fn check_pairs(&self) {
        let (all, pairs) = self.lane.ledger();
        assert!(pairs.is_balanced(), "{pairs:?}");
        assert_eq!(pairs.incarnation, Some(Incarnation(self.incarnation)));
        assert_eq!(pairs.former_pairs, self.former);
        let (before, since) = self.bytes.split_at(self.floor as usize);
        let accepted = |bytes: &[u64]| (bytes.len() as u64, bytes.iter().sum::<u64>());
        let pairs = [(pairs.current, accepted(since)), (pairs.former, accepted(before))];
        for (((pair, accepted), lost), acked) in pairs.iter().zip(self.lost).zip(self.acked) {
            assert_eq!((pair.accepted_frames, pair.accepted_bytes), *accepted, "{pair:?}");
            let told = pair.lost_in_all();
            assert_eq!((told.frames, told.bytes), lost, "{pair:?}");
            assert_eq!(pair.acknowledged_frames, acked, "{pair:?}");
        }
        let mut sum = pairs[0].0;
        sum.add(&pairs[1].0);
        assert_eq!(sum, all);
    }

    fn attach(&mut self, resume: Option<u64>) {
        let old = self.writer.epoch;
        self.writer = self.lane.attach(resume);
        assert_eq!(self.lane.take(old), Next::Detached, "the old writer is fenced");
        self.at = self.writer.first;
        // Only frames that were reported lost may be missing.
        assert!(self.at <= self.received.max(self.lost_below));
        self.received = self.received.max(self.at);
        self.delivered = self.delivered.max(self.lost_below);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_figures_add_up_and_frames_arrive_once_in_order(ops in proptest::collection::vec(op(), 0..120)) {
        let mut model = Model::new();
        for op in &ops {
            model.run(op);
        }
        // At last everything goes through.
        for _ in 0..300 {
            model.run(&Op::Send);
        }
        prop_assert_eq!(model.received, model.pushed);
        model.delivered = model.received;
        model.run(&Op::Ack);
        prop_assert!(model.lane.is_settled());
        let stats = model.lane.stats();
        prop_assert_eq!(stats.pending_frames(), 0);
        prop_assert_eq!(stats.accepted_frames, stats.acknowledged_frames + stats.lost_in_all().frames);
    }
}

#[test]
fn tells_accepted_before_the_first_incarnation_belong_to_it() {
    let lane = TellLane::new(1 << 20, budget());
    for n in 0..3 {
        push(&lane, n, 100).unwrap();
    }
    let (all, pairs) = lane.ledger();
    assert_eq!((pairs.incarnation, pairs.current, pairs.former_pairs), (None, all, 0));
    assert_eq!(lane.restart(Incarnation(7)), None);
    let (all, pairs) = lane.ledger();
    assert_eq!((pairs.incarnation, pairs.current), (Some(Incarnation(7)), all));
    assert_eq!((pairs.former_pairs, pairs.former), (0, LaneStats::default()));
    // None of the tells was sent, so all of them go to the next incarnation.
    assert_eq!(lane.restart(Incarnation(8)), None);
    let (all, pairs) = lane.ledger();
    assert_eq!((pairs.incarnation, pairs.current), (Some(Incarnation(8)), all));
    assert_eq!((pairs.former_pairs, pairs.former), (1, LaneStats::default()));
    assert_eq!(pairs.current.queued_frames, 3);
}
