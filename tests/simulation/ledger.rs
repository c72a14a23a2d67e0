//! Checks that every tell is accounted for, by comparing both ends.
//!
//! At every moment, for each peer, lane and pair of incarnations:
//! * accepted = acknowledged + reported lost + pending,
//! * acknowledged tells have arrived, at the incarnation that the pair names.
//!
//! Once nothing is pending any more:
//! * Every tell has arrived at most once, and in order for each target, over all lives of the receiver.
//! * The statistics and the events report every tell that has not arrived as lost.
//! * No life of a receiver has got a tell that was sent before it began.
//! * No tell from an earlier life of a sender arrives after one from a later life.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_quic::Incarnation;
use cluster_quic::observability::{LaneStats, LostReason, PairStats, PeerStats};
use cluster_quic::raw::RemoteTellRef;
use kit::seeds::simulate;

use crate::cluster::{CheckedCluster, Net, NodeHistory};
use crate::life::{Life, name};
use crate::sink::Record;

pub(crate) const REASONS: [LostReason; 4] =
    [LostReason::Expired, LostReason::PeerRestarted, LostReason::ShutDown, LostReason::Quarantined];

/// Returns how many tells of one life have arrived at a node, in all of that node's lives.
fn arrived(life: &Life, receiver: &NodeHistory) -> u64 {
    let from = life.number as u64;
    receiver.lives().map(|there| there.sink.count(from, life.incarnation)).sum()
}

impl CheckedCluster {
    /// Checks what must be true at every moment.
    pub(crate) fn check(&mut self) {
        self.checks += 1;
        self.check_visitors();
        for n in 0..self.size() {
            let Some(mut life) = self.nodes[n].life.take() else { continue };
            life.hear();
            assert_eq!(life.ears.wrong(), [""; 0], "gossip at {n}");
            self.check_memory(&life);
            for to in (0..self.size()).filter(|to| *to != n) {
                self.check_peer(&mut life, to);
            }
            self.nodes[n].life = Some(life);
        }
    }

    /// Checks that a node does not hold more bytes than its configuration allows.
    fn check_memory(&self, life: &Life) {
        let peers = life.transport().peers();
        let held = |peer: &PeerStats| {
            let (tells, received) = (peer.tells(), peer.tells_received());
            let tells = tells.queued_bytes + tells.in_flight_bytes + received.waiting_bytes;
            tells + peer.gossip.queued_bytes
        };
        let held: u64 = peers.iter().map(held).sum();
        let limit = self.config().memory_limit(peers.len());
        assert!(held <= limit, "{} holds {held} bytes, of {limit}", life.number);
    }

    fn check_peer(&self, life: &mut Life, to: usize) {
        let stats = life.stats(to);
        let who = format!("{} (life {}) -> {to}", life.number, life.incarnation);
        let sent = &mut life.sent[to];
        let (refused, last) = (stats.quarantined, sent.quarantined);
        assert!(
            refused <= last,
            "{who}: refuses life {refused:?}, and was told to refuse {last:?}"
        );
        for ((lane, figures), n) in stats.lanes.iter().zip(0..) {
            assert!(figures.is_balanced(), "{who}, {lane}: {figures:?}");
            assert_eq!(figures.accepted_frames, sent.lanes[n], "{who}, {lane}: {figures:?}");
            let before = std::mem::replace(&mut sent.acknowledged[n], figures.acknowledged_frames);
            assert!(before <= figures.acknowledged_frames, "{who}, {lane}: taken back");
        }
        self.check_pairs(life, to, &stats);
        let gossip = stats.gossip;
        assert_eq!(gossip.accepted, gossip.sent + gossip.dropped + gossip.queued, "{who}");
        let (acknowledged, arrived) =
            (stats.tells().acknowledged_frames, arrived(life, &self.nodes[to]));
        assert!(acknowledged <= arrived, "{who}: {acknowledged} acknowledged, {arrived} arrived");
        let received = stats.tells_received();
        assert_eq!((received.refused_frames, received.handler_failures), (0, 0), "{who}: damaged");
    }

    /// Checks the figures of each pair of incarnations, and compares them with what the receiving life has
    /// recorded.
    fn check_pairs(&self, life: &Life, to: usize, stats: &PeerStats) {
        let who = format!("{} (life {}) -> {to}", life.number, life.incarnation);
        for ((lane, all), (_, pairs)) in stats.lanes.iter().zip(&stats.pairs) {
            assert!(pairs.is_balanced(), "{who}, {lane}: {pairs:?}");
            let (now, before) = (&pairs.current, &pairs.former);
            assert_eq!(
                (all.accepted_frames, all.accepted_bytes, all.lost_in_all().frames),
                (
                    now.accepted_frames + before.accepted_frames,
                    now.accepted_bytes + before.accepted_bytes,
                    now.lost_in_all().frames + before.lost_in_all().frames,
                ),
                "{who}, {lane}: {pairs:?}"
            );
            // There is at most one pair for each earlier life of the receiver.
            let lives = self.nodes[to]
                .lives()
                .filter(|there| pairs.incarnation.is_some_and(|last| there.incarnation < last.0));
            assert!(pairs.former_pairs <= lives.count() as u64, "{who}, {lane}: {pairs:?}");
        }
        for (pair, arrived, who) in self.by_pair(life, to, stats) {
            let acknowledged = pair.acknowledged_frames;
            assert!(acknowledged <= arrived, "{who}: {acknowledged} acknowledged, {arrived} there");
        }
    }

    /// Returns the figures of the current pair, and those of all former pairs together, summed over all lanes.
    /// With each comes the number of tells that have arrived at the receiver's lives that it is about.
    fn by_pair(&self, life: &Life, to: usize, stats: &PeerStats) -> [(LaneStats, u64, String); 2] {
        let incarnations = stats.pairs.iter().filter_map(|(_, pairs)| pairs.incarnation);
        // Before the first association no tell can have arrived.
        let last = incarnations.max().map_or(u64::MAX, |Incarnation(last)| last);
        let who = format!("{} (life {}) -> {to}, pairs", life.number, life.incarnation);
        let sum = |of: fn(&PairStats) -> LaneStats| {
            let mut pairs = stats.clone();
            pairs.lanes = stats.pairs.iter().map(|(lane, pairs)| (*lane, of(pairs))).collect();
            pairs.tells()
        };
        let arrived = |wanted: &dyn Fn(u64) -> bool| -> u64 {
            let lives = self.nodes[to].lives().filter(|there| wanted(there.incarnation));
            lives.map(|there| there.sink.count(life.number as u64, life.incarnation)).sum()
        };
        [
            (
                sum(|pairs| pairs.current),
                arrived(&|there| there == last),
                format!("{who} with {last}"),
            ),
            (
                sum(|pairs| pairs.former),
                arrived(&|there| there < last),
                format!("{who} before {last}"),
            ),
        ]
    }

    /// Checks nodes whose runtime has ended: they refuse tells, have reported the pending ones as lost, and can be
    /// shut down.
    pub(crate) fn check_without_runtime(&self) {
        for life in self.nodes.iter().filter_map(|node| node.life.as_ref()) {
            for (to, peer) in life.peers() {
                let who = format!("{} -> {to}, without a runtime", life.number);
                let tell = RemoteTellRef {
                    target_path: "/",
                    manifest: "",
                    payload: &[],
                    sender_path: None,
                };
                assert!(peer.tell(tell).is_err(), "{who}: a tell was taken");
                let tells = peer.stats().tells();
                assert_eq!(tells.pending_frames(), 0, "{who}: {tells:?}");
            }
            simulate(async || life.transport().shutdown(Duration::from_secs(1)).await);
        }
    }

    /// Checks what must be true once nothing is pending.
    pub(crate) fn check_quiet(&mut self) {
        self.check();
        if let Net::Quic(simulation) = &self.net {
            assert_eq!(simulation.network().late(), 0, "packets after a shutdown had returned");
        }
        for receiver in 0..self.size() {
            self.check_receiver(receiver);
        }
        for n in 0..self.size() {
            for life in self.nodes[n].lives() {
                for to in (0..self.size()).filter(|to| *to != n) {
                    self.check_settled(life, to);
                }
                check_report(life);
                self.check_unsent(life);
            }
        }
    }

    /// Checks what one node has received: each tell once, in order, from one life of the sender after the other,
    /// and in the life that it was sent to.
    fn check_receiver(&self, n: usize) {
        // Per sending node and target: the life, and the last number.
        let mut last: BTreeMap<(u64, u64), (u64, u64)> = BTreeMap::new();
        for there in self.nodes[n].lives() {
            for (from, record) in there.sink.records() {
                let Record { from: sender, incarnation, target, number } = record;
                let who = format!("{n} (life {}) got {record:?}", there.incarnation);
                let node = &self.nodes[sender as usize];
                assert_eq!(from, node.address, "{who}: said to come from {from}");
                let life = node.lives().find(|life| life.incarnation == incarnation);
                let sent = &life.expect("a life that was").sent[n];
                let (lane, place) = sent.place(number);
                let before = last.insert((sender, target), (incarnation, number));
                if let Some(before) = before {
                    assert_ne!(before, (incarnation, number), "{who}: twice");
                    assert!(before < (incarnation, number), "{who} after {before:?}");
                }
                let floor = sent.floors.iter().rfind(|(life, _)| *life <= there.incarnation);
                if let Some((_, floor)) = floor {
                    assert!(place >= floor[usize::from(lane)], "{who}: sent to an earlier life");
                }
            }
        }
    }

    /// Returns how many tells of one life have arrived at a node in each lane, in all of that node's lives.
    fn arrived_by_lane(&self, life: &Life, to: usize) -> Vec<u64> {
        let sent = &life.sent[to];
        let mut arrived = sent.arrived.clone();
        arrived.resize(life.stats(to).lanes.len(), 0);
        for there in self.nodes[to].lives() {
            let records = there.sink.records();
            let ours = records.iter().filter(|(_, record)| {
                (record.from, record.incarnation) == (life.number as u64, life.incarnation)
            });
            for (_, record) in ours {
                let (lane, _) = sent.place(record.number);
                arrived[usize::from(lane)] += 1;
            }
        }
        arrived
    }

    /// Forgets tells that are settled, so that a long run needs no more memory than a short one. No node may have
    /// died.
    pub(crate) fn forget(&mut self) {
        self.check_quiet();
        for n in 0..self.size() {
            let Some(mut life) = self.nodes[n].life.take() else { continue };
            for to in (0..self.size()).filter(|to| *to != n) {
                let arrived = self.arrived_by_lane(&life, to);
                life.settle(to, arrived);
            }
            self.nodes[n].life = Some(life);
        }
        for life in self.nodes.iter().flat_map(NodeHistory::lives) {
            life.sink.clear();
            life.ears.clear();
            life.letters.clear();
        }
    }

    /// Checks that tells which came back as never sent have not arrived anywhere.
    fn check_unsent(&self, life: &Life) {
        let unsent = life.letters.unsent();
        for receiver in &self.nodes {
            let mut letters: Vec<_> =
                unsent.iter().filter(|(to, _)| *to == receiver.address).map(|(_, r)| *r).collect();
            letters.sort();
            for there in receiver.lives().filter(|_| !letters.is_empty()) {
                for (_, record) in there.sink.records() {
                    let arrived = letters.binary_search(&record).is_ok();
                    assert!(!arrived, "{record:?} came back as never sent, and arrived");
                }
            }
        }
    }

    /// Checks for each lane that acknowledged tells have arrived, and that all tells which have not are reported
    /// lost.
    fn check_settled(&self, life: &Life, to: usize) {
        let stats = life.stats(to);
        let who = format!("{} (life {}) -> {to}", life.number, life.incarnation);
        let arrived = self.arrived_by_lane(life, to);
        let killed = life.last.is_some() && life.report.is_none();
        for ((lane, figures), arrived) in stats.lanes.iter().zip(arrived) {
            let who = format!("{who}, {lane}: {arrived} arrived, {figures:?}");
            assert!(figures.is_balanced(), "{who}");
            assert!(figures.acknowledged_frames <= arrived, "{who}: acknowledged too much");
            if killed {
                continue;
            }
            let lost = figures.lost_in_all().frames;
            let by_reason: u64 = REASONS.iter().map(|reason| figures.lost(*reason).frames).sum();
            assert_eq!(by_reason, lost, "{who}: another reason");
            assert_eq!(figures.pending_frames(), 0, "{who}: pending");
            assert!(arrived + lost >= figures.accepted_frames, "{who}: lost in silence");
            for reason in REASONS {
                let told = life.losses.get(&(to, *lane, name(reason))).copied().unwrap_or((0, 0));
                let lost = figures.lost(reason);
                if !life.missed_events() {
                    assert_eq!(told, (lost.frames, lost.bytes), "{who}: events say otherwise");
                }
            }
        }
        if !killed {
            for (pair, arrived, who) in self.by_pair(life, to, &stats) {
                let lost = pair.lost_in_all().frames;
                assert!(arrived + lost >= pair.accepted_frames, "{who}: {arrived} there, {pair:?}");
            }
        }
        for reason in REASONS.into_iter().filter(|_| !killed) {
            let lost = stats.tells().lost(reason).frames;
            let returned = life.letters.count_up_to(lost, &self.nodes[to].address, reason);
            assert_eq!(returned, lost, "{who}: given back, of those lost: {reason:?}");
        }
        let received = stats.tells_received();
        if !killed {
            assert_eq!((received.waiting_frames, received.waiting_bytes), (0, 0), "{who}");
        }
        // The statistics and the sink must have counted the same number of received tells.
        if !killed {
            let heard = life.sink.count_of(to as u64);
            assert_eq!(received.delivered_frames, heard, "{who}: delivered");
        }
    }

    /// Returns how many tells all nodes together have reported lost for this reason.
    pub(crate) fn lost(&self, reason: LostReason) -> u64 {
        let lives = self.nodes.iter().flat_map(NodeHistory::lives);
        let of = |life: &Life| {
            let others = (0..self.size()).filter(|to| *to != life.number);
            others.map(|to| life.stats(to).tells().lost(reason).frames).sum::<u64>()
        };
        lives.map(of).sum()
    }

    /// Returns how many tells have arrived at all nodes together.
    pub(crate) fn delivered(&self) -> u64 {
        self.nodes.iter().flat_map(NodeHistory::lives).map(|life| life.sink.total()).sum()
    }

    /// Asserts that every accepted tell was acknowledged and none was lost. Returns their number.
    pub(crate) fn all_acknowledged(&self) -> u64 {
        let mut all = 0;
        for life in self.nodes.iter().flat_map(NodeHistory::lives) {
            for to in (0..self.size()).filter(|to| *to != life.number) {
                let tells = life.stats(to).tells();
                assert_eq!(tells.lost_in_all().frames, 0, "{} -> {to}: {tells:?}", life.number);
                assert_eq!(tells.acknowledged_frames, tells.accepted_frames);
                all += tells.accepted_frames;
            }
        }
        assert_eq!(self.delivered(), all);
        all
    }
}

/// Checks that the report of a shutdown agrees with the statistics.
fn check_report(life: &Life) {
    let (Some(report), Some(last)) = (&life.report, &life.last) else { return };
    let tells = || last.iter().flatten().map(|stats| stats.tells());
    let acknowledged: u64 = tells().map(|tells| tells.acknowledged_frames).sum();
    assert_eq!(report.acknowledged, acknowledged, "{report:?}");
    // Tells to visitors are not in the statistics used here.
    let nodes = report.lost.iter().filter(|(to, _)| life.addresses.contains(to));
    let lost: u64 = nodes.map(|(_, lost)| lost.frames).sum();
    let in_all: u64 = tells().map(|tells| tells.lost_in_all().frames).sum();
    assert!(lost <= in_all, "{report:?}, but {in_all} lost");
    assert!(lost == 0 || !report.is_clean(), "{report:?}");
}
