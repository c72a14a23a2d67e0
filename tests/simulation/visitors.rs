//! Visitors: processes that associate with one node, die, and never come back to their address. This is normal in
//! clusters in which every new process gets a new address. The visited node must forget them in time.
//!
//! Visitors never handle tells, and the ledger leaves them out.

use std::time::Duration;

use cluster_quic::{Address, ClusterTransport};
use tokio::time::{Instant, sleep_until, timeout};

use crate::cluster::CheckedCluster;
use crate::heard::Talk;
use crate::schedule::PROMPT;
use crate::sink::{Record, tell};

/// How much longer than `retention` a node may know a dead peer that nobody sends to. First the node has to notice
/// the death (`keep_alive` and `idle_timeout`, 2.5 s). It remembers the peer for `backoff_max` more (0.5 s), and
/// may have a last dial under way (`dial_timeout` and a quarter of it, 1.25 s).
const SLACK: Duration = Duration::from_millis(4_750);

pub(crate) struct Visitor {
    address: Address,
    /// The visited node and its incarnation.
    host: (usize, u64),
    /// `None` once the visitor has died.
    transport: Option<ClusterTransport>,
    /// When the visitor died, or when something was last sent to it if that was later.
    last: Instant,
}

impl CheckedCluster {
    /// Starts a visitor of node `host`. Both send each other gossip.
    pub(crate) fn arrive(&mut self, host: usize) {
        let Some(incarnation) = self.nodes[host].life.as_ref().map(|life| life.incarnation) else {
            return;
        };
        let transport = self.bind(self.size() + self.visitors.len());
        let talk = Talk { incarnation: 1, number: 1, sent: Duration::ZERO };
        transport.send_gossip(&self.nodes[host].address, &talk).unwrap();
        self.visitors.push(Visitor {
            address: transport.address().clone(),
            host: (host, incarnation),
            transport: Some(transport),
            last: Instant::now(),
        });
        self.gossip_to_visitors(host);
    }

    /// Kills the visitors of node `host`.
    pub(crate) fn leave(&mut self, host: usize) {
        for n in 0..self.visitors.len() {
            let visitor = &mut self.visitors[n];
            if visitor.host.0 == host && visitor.transport.take().is_some() {
                visitor.last = Instant::now();
                let address = visitor.address.clone();
                self.unplug(&address);
            }
        }
    }

    pub(crate) fn gossip_to_visitors(&mut self, host: usize) {
        let talk = Talk { incarnation: 1, number: 1, sent: Duration::ZERO };
        self.send_to_visitors(host, |node, visitor| {
            let _ = node.send_gossip(visitor, &talk);
        });
    }

    /// Sends tells to the visitors of node `host` until all lanes but one are full. Then checks that the last lane
    /// still has room for a small tell.
    pub(crate) fn flood_visitors(&mut self, host: usize) {
        let tell = |target, size| {
            tell(Record { from: host as u64, incarnation: 0, target, number: 0 }, size)
        };
        let mut promises = std::mem::take(&mut self.promises);
        self.send_to_visitors(host, |node, visitor| {
            let Ok(peer) = node.peer(visitor) else { return };
            let lanes = peer.stats().lanes.len() as u64;
            for size in [1 << 20, 32 << 10] {
                for target in 1..lanes {
                    let tell = tell(target, size);
                    while peer.tell(&tell).is_ok() {}
                }
            }
            let small = tell(0, 100);
            promises.spawn(async move {
                let taken = timeout(PROMPT, peer.tell_when_ready(&small)).await;
                assert!(taken.is_ok(), "no room for a small tell to {peer:?} in its idle lane");
            });
        });
        self.promises = promises;
    }

    fn send_to_visitors(&mut self, host: usize, mut send: impl FnMut(&ClusterTransport, &Address)) {
        let Some(life) = &self.nodes[host].life else { return };
        let host = (host, life.incarnation);
        for visitor in self.visitors.iter_mut().filter(|visitor| visitor.host == host) {
            send(life.transport(), &visitor.address);
            visitor.last = Instant::now();
        }
    }

    /// Checks that nodes have forgotten their dead visitors in time.
    pub(crate) fn check_visitors(&self) {
        for Visitor { address, host: (host, incarnation), transport, last } in &self.visitors {
            let Some(life) = &self.nodes[*host].life else { continue };
            let limit = self.retention + SLACK;
            let visited = life.incarnation == *incarnation && !life.is_draining();
            if transport.is_some() || !visited || last.elapsed() < limit {
                continue;
            }
            if let Some(stats) = life.transport().peer_stats(address) {
                let (gossip, tells) = (stats.gossip.queued, stats.tells().pending_frames());
                panic!(
                    "{host} still knows {address}, which has been dead for {:?}: {gossip} gossip messages \
                     and {tells} tells wait for it",
                    last.elapsed()
                );
            }
        }
    }

    /// Kills all visitors, waits until they should be forgotten, and checks that. Does not wait if that takes
    /// longer than
    /// `limit`.
    pub(crate) async fn visitors_forgotten(&mut self, limit: Duration) {
        (0..self.size()).for_each(|host| self.leave(host));
        let last = self.visitors.iter().map(|visitor| visitor.last).max();
        let until = last.map(|last| last + self.retention + SLACK);
        if let Some(until) = until.filter(|until| *until <= Instant::now() + limit) {
            sleep_until(until).await;
        }
        self.check_visitors();
    }
}
