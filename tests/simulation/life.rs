//! One life of a node: its transport, the tells that it was given to send, and what it has received.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use cluster_quic::errors::AssociationError;
use cluster_quic::observability::{Events, Lane, LaneStats, LostReason, PeerStats, ShutdownReport};
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{Address, ClusterTransport, Event, Incarnation, Peer, SendError, bench_support};
use tokio::task::{JoinHandle, unconstrained};
use tokio::time::{Instant, timeout};

use crate::heard::{Ears, Letters, Talk};
use crate::sink::{Record, Sink, TARGETS, target_path, tell};

pub(crate) struct Life {
    pub(crate) number: usize,
    pub(crate) incarnation: u64,
    transport: Option<ClusterTransport>,
    pub(crate) sink: Arc<Sink>,
    peers: Vec<Option<Peer>>,
    pub(crate) sent: Vec<Sent>,
    /// The number of calls of `tell_when_ready` whose return was not recorded yet.
    waiting: usize,
    /// The calls that have returned since the last `note_returned`.
    returned: Arc<Mutex<Vec<Returned>>>,
    events: Events,
    /// The losses that events have reported: frames and bytes for each peer, lane and reason.
    pub(crate) losses: BTreeMap<(usize, Lane, &'static str), (u64, u64)>,
    /// The associations that ended: when, with which node, and why.
    pub(crate) downs: Vec<(Instant, usize, AssociationError)>,
    pub(crate) ups: Vec<(Instant, usize)>,
    /// The dials that failed: when, to which node, why, and how long until the next one.
    pub(crate) failures: Vec<(Instant, usize, AssociationError, Duration)>,
    pub(crate) refusals: Vec<AssociationError>,
    missed: u64,
    pub(crate) ears: Arc<Ears>,
    pub(crate) letters: Arc<Letters>,
    gossiped: u64,
    /// When the simulation began.
    begin: Instant,
    pub(crate) addresses: Vec<Address>,
    drain: Option<JoinHandle<(ShutdownReport, Events)>>,
    pub(crate) report: Option<ShutdownReport>,
    /// The statistics when the life ended.
    pub(crate) last: Option<Vec<Option<PeerStats>>>,
}

/// A call of `tell_when_ready` that has returned: the receiving node, the tell, and its lane if it was accepted.
type Returned = (usize, Record, Option<u8>);

fn lane(peer: &Peer, target: u64) -> u8 {
    bench_support::present_lane(peer, &target_path(target))
}

/// How many bytes each lane may always hold, however much other lanes hold.
const OWN: u64 = 64 << 10;

/// The greatest number of bytes that a frame has in addition to its payload.
const HEADER: u64 = 100;

/// The tells that one life was given to send to one node.
pub(crate) struct Sent {
    /// The number of tells from earlier parts of the run. All of them are settled. Later tells are numbered after
    /// them.
    pub(crate) settled: u64,
    /// How many of the settled tells have arrived, for each lane.
    pub(crate) arrived: Vec<u64>,
    /// For each later tell, its lane and its place in that lane. `None` if the tell was not accepted.
    places: Vec<Option<(u8, u64)>>,
    /// How many tells each lane has accepted.
    pub(crate) lanes: Vec<u64>,
    /// For each later incarnation of the receiver, how many tells each lane had sent when it began. It must not
    /// get any of them.
    pub(crate) floors: Vec<(u64, Vec<u64>)>,
    /// How many tells of each lane were acknowledged at the last check.
    pub(crate) acknowledged: Vec<u64>,
    /// How many tells were refused because the lane was full.
    pub(crate) refused: u64,
    /// The last life of the receiver that this one was told to quarantine.
    pub(crate) quarantined: Option<Incarnation>,
}

impl Sent {
    fn new(lanes: usize) -> Self {
        Self {
            settled: 0,
            arrived: Vec::new(),
            places: Vec::new(),
            lanes: vec![0; lanes],
            floors: Vec::new(),
            acknowledged: vec![0; lanes],
            refused: 0,
            quarantined: None,
        }
    }

    /// Returns the number of the next tell. The tell gets its place in a lane when it is accepted.
    fn number(&mut self) -> u64 {
        self.places.push(None);
        self.settled + self.places.len() as u64 - 1
    }

    /// Records that the lane has accepted a tell.
    fn taken(&mut self, Record { number, .. }: Record, lane: u8) {
        let place = &mut self.lanes[usize::from(lane)];
        self.places[(number - self.settled) as usize] = Some((lane, *place));
        *place += 1;
    }

    /// Returns the lane of a tell, and its place in that lane.
    pub(crate) fn place(&self, number: u64) -> (u8, u64) {
        let index = number.checked_sub(self.settled).expect("it has arrived long ago");
        self.places[index as usize].expect("it was sent")
    }
}

impl Life {
    pub(crate) fn start(
        number: usize,
        transport: ClusterTransport,
        addresses: &[Address],
        begin: Instant,
    ) -> Self {
        let sink = Arc::new(Sink::default());
        let (inbox, gossip) = gossip_inbox(64);
        let events = transport.events();
        transport.start(inbox, Arc::clone(&sink)).unwrap();
        let (ears, letters) = (Arc::<Ears>::default(), Arc::<Letters>::default());
        let listening = Arc::clone(&ears);
        tokio::spawn(async move { listening.listen(gossip, begin).await });
        let returned = Arc::clone(&letters);
        transport.on_dead_letter(move |letter| returned.take(letter)).unwrap();
        let peer = |(n, address)| (n != number).then(|| transport.peer(address).unwrap());
        let peers: Vec<_> = addresses.iter().enumerate().map(peer).collect();
        let lanes = |peer: &Option<Peer>| peer.as_ref().map_or(0, |peer| peer.stats().lanes.len());
        Self {
            number,
            incarnation: transport.incarnation().0,
            sink,
            sent: peers.iter().map(|peer| Sent::new(lanes(peer))).collect(),
            waiting: 0,
            returned: Arc::default(),
            peers,
            transport: Some(transport),
            events,
            losses: BTreeMap::new(),
            downs: Vec::new(),
            ups: Vec::new(),
            failures: Vec::new(),
            refusals: Vec::new(),
            missed: 0,
            ears,
            letters,
            gossiped: 0,
            begin,
            addresses: addresses.to_vec(),
            drain: None,
            report: None,
            last: None,
        }
    }

    pub(crate) fn peer(&self, n: usize) -> &Peer {
        self.peers[n].as_ref().expect("no node is its own peer")
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = (usize, &Peer)> {
        self.peers.iter().enumerate().filter_map(|(n, peer)| Some((n, peer.as_ref()?)))
    }

    pub(crate) fn transport(&self) -> &ClusterTransport {
        self.transport.as_ref().expect("the node lives")
    }

    /// Returns the present statistics, or those from the end of this life.
    pub(crate) fn stats(&self, to: usize) -> PeerStats {
        match &self.last {
            Some(last) => last[to].clone().expect("no node is its own peer"),
            None => self.peer(to).stats(),
        }
    }

    /// Records that another life of node `to` begins, which must not get the tells sent until now.
    pub(crate) fn note_restart(&mut self, to: usize, incarnation: u64) {
        self.note_returned();
        let sent = |(_, lane): &(Lane, LaneStats)| lane.accepted_frames - lane.queued_frames;
        let floor = self.stats(to).lanes.iter().map(sent).collect();
        self.sent[to].floors.push((incarnation, floor));
    }

    pub(crate) fn tell(&mut self, to: usize, count: u64, size: usize) -> u64 {
        self.note_returned();
        let Some(peer) = &self.peers[to] else { return 0 };
        let sent = &mut self.sent[to];
        for n in 0..count {
            let number = sent.number();
            let target = number % TARGETS;
            let record =
                Record { from: self.number as u64, incarnation: self.incarnation, target, number };
            match peer.tell(tell(record, size)) {
                Ok(()) => sent.taken(record, lane(peer, target)),
                Err(SendError::Full { .. }) => {
                    sent.refused += 1;
                    let (lane, figures) = &peer.stats().lanes[usize::from(lane(peer, target))];
                    let held = figures.queued_bytes + figures.in_flight_bytes;
                    let who = format!("{} -> {to}, {lane}", self.number);
                    let may_refuse = held + size as u64 + HEADER > OWN;
                    assert!(may_refuse, "{who}: holds {held} bytes, and has no room for {size}");
                    return n;
                }
                Err(SendError::ShuttingDown(_) | SendError::Quarantined(_)) => return n,
                Err(other) => panic!("{other}"),
            }
        }
        count
    }

    /// Calls `tell_when_ready` in the background, and gives up after `limit`. Returns the tell. It has a target of
    /// its own, because later tells may overtake it.
    pub(crate) fn tell_when_ready(
        &mut self,
        to: usize,
        size: usize,
        limit: Duration,
    ) -> Option<Record> {
        let peer = self.peers[to].clone()?;
        let number = self.sent[to].number();
        let (from, incarnation, target) = (self.number as u64, self.incarnation, TARGETS + number);
        let record = Record { from, incarnation, target, number };
        let returned = Arc::clone(&self.returned);
        self.waiting += 1;
        tokio::spawn(async move {
            let taken = match timeout(limit, peer.tell_when_ready(tell(record, size))).await {
                Ok(Ok(())) => Some(lane(&peer, target)),
                Err(_) | Ok(Err(SendError::ShuttingDown(_) | SendError::Quarantined(_))) => None,
                Ok(Err(other)) => panic!("{other}"),
            };
            returned.lock().unwrap().push((to, record, taken));
        });
        Some(record)
    }

    /// Records the tells of waiting calls that have returned. Call this before sending another tell, so that the
    /// tells are recorded in the order that they have in their lane.
    fn note_returned(&mut self) {
        for (to, record, taken) in self.returned.lock().unwrap().drain(..) {
            self.waiting -= 1;
            if let Some(lane) = taken {
                self.sent[to].taken(record, lane);
            }
        }
    }

    /// Quarantines a life of node `to`, which also refuses all lives before it.
    pub(crate) fn quarantine(&mut self, to: usize, incarnation: Incarnation) {
        let Some(peer) = &self.peers[to] else { return };
        let last = &mut self.sent[to].quarantined;
        *last = (*last).max(Some(incarnation));
        peer.quarantine(incarnation);
    }

    /// Sends gossip to node `to`, and returns its number.
    pub(crate) fn gossip(&mut self, to: usize) -> u64 {
        let Some(peer) = &self.peers[to] else { return 0 };
        self.gossiped += 1;
        let (incarnation, number) = (self.incarnation, self.gossiped);
        match peer.send_gossip(&Talk { incarnation, number, sent: self.begin.elapsed() }) {
            Ok(()) | Err(SendError::ShuttingDown(())) => number,
            Err(other) => panic!("{other}"),
        }
    }

    /// Begins another part of a long run: all tells to node `to` are settled.
    pub(crate) fn settle(&mut self, to: usize, arrived: Vec<u64>) {
        let sent = &mut self.sent[to];
        sent.settled += sent.places.len() as u64;
        sent.arrived = arrived;
        sent.places.clear();
        self.downs.clear();
        self.ups.clear();
        self.failures.clear();
    }

    /// Records the events and returned calls since the last time.
    pub(crate) fn hear(&mut self) {
        self.note_returned();
        let now = Instant::now();
        while let Some(event) = next(&mut self.events) {
            let number = |of: &Address| self.addresses.iter().position(|known| known == of);
            match event {
                Event::TellsLost { peer, lane, frames, bytes, reason } => {
                    let key = (number(&peer).unwrap_or(usize::MAX), lane, name(reason));
                    let lost = self.losses.entry(key).or_default();
                    *lost = (lost.0 + frames, lost.1 + bytes);
                }
                Event::PeerDown { peer, reason } => {
                    self.downs.push((now, number(&peer).unwrap_or(usize::MAX), reason));
                }
                Event::PeerUp { peer, .. } => {
                    self.ups.push((now, number(&peer).unwrap_or(usize::MAX)));
                }
                Event::DialFailed { peer, error, retry_in } => {
                    let peer = number(&peer).unwrap_or(usize::MAX);
                    self.failures.push((now, peer, error, retry_in));
                }
                Event::IncomingRefused { error, .. } => self.refusals.push(error),
                Event::Missed { events } => self.missed += events,
                Event::FrameRefused { error, .. } => panic!("a good frame was refused: {error}"),
                _ => {}
            }
        }
    }

    /// Whether events were missed. Their sums are then smaller than those in the statistics.
    pub(crate) fn missed_events(&self) -> bool {
        self.missed > 0
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.waiting > 0
            || self.peers().any(|(_, peer)| {
                let stats = peer.stats();
                stats.tells().pending_frames() > 0 || stats.tells_received().waiting_frames > 0
            })
    }

    /// Begins to shut the transport down, and calls `ended` when that has returned. The transport must do nothing
    /// after that.
    pub(crate) fn drain(&mut self, deadline: Duration, ended: impl FnOnce() + Send + 'static) {
        let (transport, sink) = (self.transport().clone(), Arc::clone(&self.sink));
        let drain = async move {
            let mut events = transport.events();
            let report = transport.shutdown(deadline).await;
            sink.close();
            ended();
            while next(&mut events).is_some() {}
            (report, events)
        };
        self.drain.get_or_insert_with(|| tokio::spawn(drain));
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    pub(crate) async fn drained(&mut self) {
        if let Some(drain) = self.drain.take() {
            let (report, mut events) = drain.await.expect("a shutdown does not panic");
            assert_eq!(next(&mut events), None, "{}: an event after the shutdown", self.number);
            self.report = Some(report);
        }
    }

    /// Ends this life, and keeps its last statistics.
    pub(crate) fn end(&mut self) {
        self.hear();
        self.sink.kill();
        let stats = self.peers.iter().map(|peer| Some(peer.as_ref()?.stats()));
        self.last = Some(stats.collect());
        if let Some(drain) = self.drain.take() {
            // The node was killed while it drained.
            drain.abort();
        }
        self.transport = None;
        self.peers.clear();
    }
}

pub(crate) fn name(reason: LostReason) -> &'static str {
    match reason {
        LostReason::Expired => "expired",
        LostReason::PeerRestarted => "peer restarted",
        LostReason::ShutDown => "shut down",
        LostReason::Quarantined => "quarantined",
        _ => "another reason",
    }
}

/// Returns the next event if it has arrived already.
fn next(events: &mut Events) -> Option<Event> {
    let next = pin!(unconstrained(events.recv()));
    match next.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(event) => event,
        Poll::Pending => None,
    }
}
