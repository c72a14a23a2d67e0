//! The state that the node's display shows, computed from samples and events. The time is passed in, and nothing
//! is drawn here, so that tests can run without a terminal.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant, SystemTime};

use super::counter::Counted;
use super::journal::Journal;
use super::sample::{LaneSample, Link, PeerSample, Sample, Status};
use crate::figures::Percentiles;
use crate::words::Level;

/// The period over which rates are averaged.
const RATES_OVER: Duration = Duration::from_secs(2);

/// The period over which the percentiles of gossip's delay are computed.
const GOSSIP_OVER: Duration = Duration::from_secs(60);

/// The time that one column of the sparkline stands for. The column shows the longest delay in it.
pub(crate) const COLUMN: Duration = Duration::from_millis(500);

/// How many columns are kept. Wider terminals show no more than these.
const COLUMNS: usize = 400;

/// Everything that is shown.
#[derive(Debug)]
pub(crate) struct Model {
    /// The node's own address.
    pub(crate) address: String,
    /// The same without the scheme.
    pub(crate) name: String,
    pub(crate) incarnation: String,
    begin: Instant,
    pub(crate) age: Duration,
    pub(crate) nodes: Vec<Node>,
    pub(crate) leader: Option<String>,
    /// The lanes by number. Each is the sum over all peers since the node was started.
    lanes: Vec<LaneSample>,
    peers: HashMap<String, Vec<LaneSample>>,
    moments: VecDeque<(Instant, Vec<LaneSample>)>,
    pub(crate) load: Counted,
    pub(crate) others: Counted,
    pub(crate) gossip: Gossip,
    pub(crate) journal: Journal,
    /// The text at the top of the screen while the node ends.
    pub(crate) ending: Option<String>,
}

/// A member, a peer, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) own: bool,
    pub(crate) leader: bool,
    /// `None` for a peer that is not a member.
    pub(crate) status: Option<Status>,
    pub(crate) peer: Option<PeerSample>,
}

impl Model {
    pub(crate) fn new(address: String, name: String, incarnation: String, now: Instant) -> Self {
        Self {
            address,
            name,
            incarnation,
            begin: now,
            age: Duration::ZERO,
            nodes: Vec::new(),
            leader: None,
            lanes: Vec::new(),
            peers: HashMap::new(),
            moments: VecDeque::new(),
            load: Counted::default(),
            others: Counted::default(),
            gossip: Gossip::new(now),
            journal: Journal::default(),
            ending: None,
        }
    }

    /// Takes the present statistics.
    pub(crate) fn observe(&mut self, sample: Sample, now: Instant, clock: SystemTime) {
        self.age = now.saturating_duration_since(self.begin);
        self.count(&sample.peers, now);
        self.gossip.waits = sample.gossip_waits;
        self.gossip.turn(now);
        (self.load, self.others) = (sample.load, sample.others);
        self.note_changes(&sample, clock);
        self.leader.clone_from(&sample.leader);
        self.nodes = nodes(sample, &self.name);
    }

    /// Adds changes of members to the journal. The daemon's own events are not enough, because it publishes only
    /// changes that it makes itself.
    fn note_changes(&mut self, sample: &Sample, clock: SystemTime) {
        for (name, status) in &sample.members {
            let before = self.nodes.iter().find(|node| node.name == *name).and_then(|n| n.status);
            if before != Some(*status) {
                let level = match status {
                    Status::Up => Level::Good,
                    Status::Down => Level::Bad,
                    _ => Level::Plain,
                };
                self.journal.add(clock, level, format!("{name} is {status:?}"));
            }
        }
        for node in self.nodes.iter().filter(|node| node.status.is_some()) {
            if !sample.members.iter().any(|(name, _)| *name == node.name) {
                self.journal.add(
                    clock,
                    Level::Plain,
                    format!("{} is no longer a member", node.name),
                );
            }
        }
        if let Some(leader) = &sample.leader
            && self.leader.as_ref() != Some(leader)
        {
            self.journal.add(clock, Level::Plain, format!("{leader} is the leader"));
        }
    }

    /// Adds up the peers' lanes. The sums never fall, even if a peer is forgotten or its counters begin at 0
    /// again.
    fn count(&mut self, peers: &[PeerSample], now: Instant) {
        let mut known = HashMap::with_capacity(peers.len());
        for lane in &mut self.lanes {
            (lane.queued_bytes, lane.in_flight_bytes) = (0, 0);
        }
        for peer in peers {
            let before = self.peers.remove(&peer.address).unwrap_or_default();
            if self.lanes.len() < peer.lanes.len() {
                self.lanes.resize(peer.lanes.len(), LaneSample::default());
            }
            for (place, lane) in peer.lanes.iter().enumerate() {
                let before = before.get(place).copied().unwrap_or_default();
                self.lanes[place].add(&lane.since(&before));
            }
            known.insert(peer.address.clone(), peer.lanes.clone());
        }
        self.peers = known;
        self.moments.push_back((now, self.lanes.clone()));
        // Keep one moment that is older than the period, so that there are always two to compute a rate from.
        while self.moments.get(1).is_some_and(|(at, _)| now - *at >= RATES_OVER) {
            self.moments.pop_front();
        }
    }

    /// Returns each lane, by number, summed over all peers. In place of what it has carried, it has the rates per second.
    pub(crate) fn lanes(&self) -> Vec<LaneSample> {
        let Some((now, _)) = self.moments.back() else { return Vec::new() };
        let Some((then, before)) = self.moments.front() else { return Vec::new() };
        let seconds = (*now - *then).as_secs_f64();
        let rate = |number: u64| if seconds > 0.0 { (number as f64 / seconds) as u64 } else { 0 };
        let row = |(place, lane): (usize, &LaneSample)| {
            let since = lane.since(&before.get(place).copied().unwrap_or_default());
            LaneSample {
                out_tells: rate(since.out_tells),
                out_bytes: rate(since.out_bytes),
                in_tells: rate(since.in_tells),
                in_bytes: rate(since.in_bytes),
                ..*lane
            }
        };
        self.lanes.iter().enumerate().map(row).collect()
    }

    /// Returns the sum of all lanes.
    pub(crate) fn all_lanes(&self) -> LaneSample {
        let mut sum = LaneSample::default();
        self.lanes().iter().for_each(|lane| sum.add(lane));
        sum
    }

    /// Returns the number of members, and how many of them are Up.
    pub(crate) fn members(&self) -> (usize, usize) {
        let members = self.nodes.iter().filter_map(|node| node.status);
        (members.clone().count(), members.filter(|status| *status == Status::Up).count())
    }

    /// Returns the number of connected peers.
    pub(crate) fn connected(&self) -> usize {
        let peers = self.nodes.iter().filter_map(|node| node.peer.as_ref());
        peers.filter(|peer| peer.link == Link::Connected).count()
    }
}

/// Returns the members in the order of their names, and then the peers that are not members, unless they are idle.
fn nodes(sample: Sample, own: &str) -> Vec<Node> {
    let Sample { members, leader, mut peers, .. } = sample;
    let mut nodes = Vec::with_capacity(members.len());
    for (name, status) in members {
        let peer = peers.iter().position(|peer| peer.address == name);
        nodes.push(Node {
            own: name == own,
            leader: leader.as_ref() == Some(&name),
            status: Some(status),
            peer: peer.map(|place| peers.remove(place)),
            name,
        });
    }
    let present = peers.into_iter().filter(|peer| peer.link != Link::Idle);
    nodes.extend(present.map(|peer| Node {
        name: peer.address.clone(),
        own: false,
        leader: false,
        status: None,
        peer: Some(peer),
    }));
    nodes
}

/// The round-trip times of gossip.
#[derive(Debug)]
pub(crate) struct Gossip {
    recent: VecDeque<(Instant, Duration)>,
    /// The longest delay in each column, the oldest column first. `None` if there was no answer.
    pub(crate) columns: VecDeque<Option<Duration>>,
    column_ends: Instant,
    /// How long the oldest unanswered question has waited.
    pub(crate) waits: Option<Duration>,
}

impl Gossip {
    fn new(now: Instant) -> Self {
        Self {
            recent: VecDeque::new(),
            columns: VecDeque::from([None]),
            column_ends: now + COLUMN,
            waits: None,
        }
    }

    /// Takes the delay of an answer.
    pub(crate) fn add(&mut self, delay: Duration, now: Instant) {
        self.turn(now);
        self.recent.push_back((now, delay));
        if let Some(column) = self.columns.back_mut() {
            *column = (*column).max(Some(delay));
        }
    }

    /// Removes delays that are too old, and begins new columns until `now`.
    fn turn(&mut self, now: Instant) {
        while self.recent.pop_front_if(|(at, _)| now - *at > GOSSIP_OVER).is_some() {}
        // Add at most as many columns as are kept, even after a long pause such as a suspended machine.
        for _ in 0..COLUMNS {
            if now < self.column_ends {
                return;
            }
            self.column_ends += COLUMN;
            self.columns.push_back(None);
            if self.columns.len() > COLUMNS {
                self.columns.pop_front();
            }
        }
        self.column_ends = now + COLUMN;
    }

    /// Returns the delay of the last answer.
    pub(crate) fn latest(&self) -> Option<Duration> {
        self.recent.back().map(|(_, delay)| *delay)
    }

    /// Returns the percentiles over the last minute.
    pub(crate) fn percentiles(&self) -> Option<Percentiles> {
        Percentiles::of(self.recent.iter().map(|(_, delay)| *delay))
    }
}

#[cfg(test)]
#[path = "model_tests.rs"]
mod tests;
