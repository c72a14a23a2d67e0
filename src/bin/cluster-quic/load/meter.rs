//! Measures how long gossip takes to the node's daemon and back, by asking for its `Envelope` again and again.

use std::time::{Duration, Instant};

use atomr_cluster::{GossipPdu, VectorClock};
use cluster_quic::Peer;
use cluster_quic::raw::Gossip;

use crate::figures::Percentiles;
use crate::probes::{Asker, Probes};

/// Sends the questions and records the delays of the answers.
pub(crate) struct Meter {
    peer: Peer,
    own: String,
    probes: Probes,
    load_began: Option<Instant>,
    idle: Delays,
    load: Delays,
}

#[derive(Debug, Default)]
struct Delays {
    sent: u64,
    /// How long each answer took.
    answers: Vec<Duration>,
}

/// The results of one phase: idle or under load.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Figures {
    pub(crate) sent: u64,
    pub(crate) of: Option<Percentiles>,
}

impl Meter {
    pub(crate) fn new(peer: Peer, own: String) -> Self {
        Self {
            peer,
            own,
            probes: Probes::default(),
            load_began: None,
            idle: Delays::default(),
            load: Delays::default(),
        }
    }

    /// Counts all questions from `now` on as asked under load.
    pub(crate) fn load_begins(&mut self, now: Instant) {
        self.load_began = Some(now);
    }

    fn note(&mut self, now: Instant) {
        let stats = self.peer.stats();
        self.probes.note(stats.associations, stats.gossip.dropped, now);
    }

    /// Sends a question, unless the node is not connected or a late answer could be taken for the new one.
    pub(crate) fn probe(&mut self) {
        let now = Instant::now();
        self.note(now);
        let connected =
            self.peer.stats().state == cluster_quic::observability::PeerState::Connected;
        if !connected || !self.probes.may_probe() {
            return;
        }
        let merge = GossipPdu::Merge { from: self.own.clone(), version: VectorClock::new() };
        if self.peer.send_gossip(&merge).is_ok() {
            self.probes.merge(Asker::Probe, now);
            if self.load_began.is_some() { self.load.sent += 1 } else { self.idle.sent += 1 }
        }
    }

    /// Takes a received message, and records the delay if it answers a question.
    pub(crate) fn heard(&mut self, gossip: Gossip<GossipPdu>) {
        let GossipPdu::Envelope { version, .. } = gossip.message else { return };
        let now = Instant::now();
        self.note(now);
        let Some(answer) = self.probes.envelope(&version, now) else { return };
        let under_load = self.load_began.is_some_and(|begin| now - answer.delay >= begin);
        let delays = if under_load { &mut self.load } else { &mut self.idle };
        delays.answers.push(answer.delay);
    }

    /// Whether a question is not answered yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.probes.oldest().is_some()
    }

    /// How long the oldest unanswered question has waited.
    pub(crate) fn waits(&self) -> Option<Duration> {
        self.probes.oldest().map(|at| at.elapsed())
    }

    /// How long the last answer in the present phase took.
    pub(crate) fn latest(&self) -> Option<Duration> {
        let delays = if self.load_began.is_some() { &self.load } else { &self.idle };
        delays.answers.last().copied()
    }

    /// The results while idle, and under load, of the last `most` answers.
    pub(crate) fn figures(&self, most: usize) -> [Figures; 2] {
        [&self.idle, &self.load].map(|delays| Figures {
            sent: delays.sent,
            of: Percentiles::of(delays.answers.iter().rev().take(most).copied()),
        })
    }
}
