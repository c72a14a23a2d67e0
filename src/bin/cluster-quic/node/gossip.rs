//! Passes gossip between the daemon and the transport, and measures how long it takes with probes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use atomr_cluster::{GossipPdu, GossipTransport, Member, MemberStatus, VectorClock};
use atomr_core::actor::Address as AtomrAddress;
use cluster_quic::observability::PeerState;
use cluster_quic::raw::Gossip;
use cluster_quic::{Address, ClusterTransport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Receiver, UnboundedSender};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::probes::{Asker, Probes, is_announcement};

/// The time between two probes. Each goes to the next member, so that a large cluster costs no more than a small
/// one.
const EVERY: Duration = Duration::from_millis(100);

/// How long to wait before repeating a goodbye.
const AGAIN: Duration = Duration::from_millis(200);

/// The transport that the daemon uses for gossip. It records the daemon's questions, and sends probes after them.
pub(crate) struct Gossiping {
    transport: ClusterTransport,
    peers: Mutex<Peers>,
    /// Notified when a member has confirmed the goodbye.
    heard: Notify,
}

/// The other members, as far as this node's gossip with them goes.
#[derive(Default)]
struct Peers {
    probes: HashMap<Address, Probes>,
    /// Whether the node is leaving. The daemon's gossip is then dropped in both directions.
    silent: bool,
    /// The members that know that this node leaves.
    knowing: HashSet<Address>,
}

impl GossipTransport for Gossiping {
    fn send(&self, target: &AtomrAddress, pdu: GossipPdu) {
        let Ok(to) = Address::try_from(target) else {
            return GossipTransport::send(&self.transport, target, pdu);
        };
        let mut peers = self.peers.lock();
        if peers.silent {
            return;
        }
        let now = Instant::now();
        let probes = self.probes(&mut peers, &to, now);
        match &pdu {
            GossipPdu::Status { version, .. } => probes.status(version.clone()),
            GossipPdu::Merge { .. } => probes.merge(Asker::Daemon, now),
            _ => {}
        }
        let is_status = matches!(pdu, GossipPdu::Status { .. });
        // Keep the lock while sending, so that questions are sent in the order in which they were recorded.
        GossipTransport::send(&self.transport, target, pdu);
        if is_status {
            self.probe_with(probes, &to, now);
        }
    }
}

impl Gossiping {
    pub(crate) fn new(transport: ClusterTransport) -> Arc<Self> {
        Arc::new(Self { transport, peers: Mutex::default(), heard: Notify::new() })
    }

    fn probes<'a>(&self, peers: &'a mut Peers, peer: &Address, now: Instant) -> &'a mut Probes {
        let probes = peers.probes.entry(peer.clone()).or_default();
        let stats = self.transport.peer_stats(peer);
        let life = stats.map(|peer| (peer.associations, peer.gossip.dropped));
        let (associations, dropped) = life.unwrap_or_default();
        probes.note(associations, dropped, now);
        probes
    }

    /// Sends a probe to a peer, if it is connected.
    fn probe(&self, to: &Address) {
        let (mut peers, now) = (self.peers.lock(), Instant::now());
        let probes = self.probes(&mut peers, to, now);
        self.probe_with(probes, to, now);
    }

    fn probe_with(&self, probes: &mut Probes, to: &Address, now: Instant) {
        if !self.is_connected(to) || !probes.may_probe() {
            return;
        }
        let from = self.transport.address().to_string();
        let merge = GossipPdu::Merge { from, version: VectorClock::new() };
        if self.transport.send_gossip(to, &merge).is_ok() {
            probes.merge(Asker::Probe, now);
        }
    }

    /// Receives gossip. Sends the delays of answers to `delays`, and passes everything to the daemon except
    /// answers to probes. Ends with the transport.
    pub(crate) async fn receive(
        self: Arc<Self>,
        mut inbox: Receiver<Gossip<GossipPdu>>,
        daemon: UnboundedSender<GossipPdu>,
        delays: UnboundedSender<Duration>,
    ) {
        while let Some(Gossip { from, message, .. }) = inbox.recv().await {
            let now = Instant::now();
            let answer = {
                let mut peers = self.peers.lock();
                if peers.silent {
                    if !calls_up(&message, self.transport.address()) {
                        peers.knowing.insert(from);
                        self.heard.notify_one();
                    }
                    continue;
                }
                let probes = self.probes(&mut peers, &from, now);
                match &message {
                    // An announcement answers no question. It is for the daemon.
                    announcement if is_announcement(announcement) => None,
                    GossipPdu::Envelope { version, .. } => probes.envelope(version, now),
                    GossipPdu::Merge { .. } => {
                        probes.asked_back();
                        None
                    }
                    _ => None,
                }
            };
            if let Some(answer) = answer {
                let _ = delays.send(answer.delay);
                // Keep answers to probes from the daemon. It would merge ten more states a second, and each of
                // them could bring a downed member back.
                if answer.asked_by == Asker::Probe {
                    continue;
                }
            }
            if daemon.send(message).is_err() {
                return;
            }
        }
    }

    /// Probes the members in turn, one in each period of `EVERY`, for ever.
    pub(crate) async fn probe_members(self: Arc<Self>, members: impl Fn() -> Vec<Address>) {
        let mut tick = interval(EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for turn in 0..=usize::MAX {
            tick.tick().await;
            let members = members();
            self.peers.lock().probes.retain(|peer, _| members.contains(peer));
            if !members.is_empty() {
                self.probe(&members[turn % members.len()]);
            }
        }
    }

    /// Stops the daemon's gossip, and sends `goodbye` to all of `members` that are connected. Repeats it until the
    /// state of each member's daemon shows that this node leaves, or until `limit` has passed.
    pub(crate) async fn last_word(
        &self,
        members: &[Address],
        goodbye: &GossipPdu,
        limit: Duration,
    ) {
        self.peers.lock().silent = true;
        let begin = Instant::now();
        while begin.elapsed() < limit {
            let waiting = members
                .iter()
                .filter(|to| self.is_connected(to) && !self.peers.lock().knowing.contains(to));
            let waiting: Vec<_> = waiting.collect();
            if waiting.is_empty() {
                return;
            }
            for to in waiting {
                let from = self.transport.address().to_string();
                let merge = GossipPdu::Merge { from, version: VectorClock::new() };
                // This fails only while the node shuts down.
                let _ = self.transport.send_gossip(to, goodbye);
                let _ = self.transport.send_gossip(to, &merge);
            }
            // Repeat the goodbye soon, because it may have been lost with a connection.
            let round = timeout(AGAIN, self.heard.notified());
            let _ = round.await;
        }
    }

    fn is_connected(&self, to: &Address) -> bool {
        self.transport.peer_stats(to).is_some_and(|peer| peer.state == PeerState::Connected)
    }

    /// How long the oldest unanswered probe has waited.
    pub(crate) fn waiting(&self) -> Option<Duration> {
        let oldest = self.peers.lock().probes.values().filter_map(Probes::oldest).min();
        oldest.map(|at| at.elapsed())
    }
}

/// Whether a message says that `own` is still a member. This is also assumed for messages without a list of
/// members.
fn calls_up(message: &GossipPdu, own: &Address) -> bool {
    let GossipPdu::Envelope { state, .. } = message else { return true };
    let own = AtomrAddress::from(own);
    let is_own = |member: &&Member| member.address == own;
    let entry = state.members.iter().find(is_own);
    entry
        .is_some_and(|entry| !matches!(entry.status, MemberStatus::Exiting | MemberStatus::Removed))
}
