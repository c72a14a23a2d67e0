//! The register of all peers that a node knows, and what they share.

#[cfg(feature = "metrics")]
mod client_counters;
mod departed;
pub(crate) mod quarantine_list;
pub(crate) mod unreported;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::sync::{Arc, Weak};

use dashmap::DashMap;

#[cfg(feature = "metrics")]
use self::client_counters::ClientCounters;
use self::departed::DepartedClients;
use self::quarantine_list::QuarantineList;
use self::unreported::Unreported;
use crate::config::Runtime;
use crate::error::{AssociationError, PeerError};
use crate::messaging::tell::dead_letters::DeadLetters;
use crate::node_state::{NodeState, Phase};
use crate::peer::deadlock::Detector;
use crate::peer::outbound::Budget;
use crate::peer::pipeline::Pipeline;
use crate::peer::status::Eviction;
use crate::peer::{Origin, PeerCore};
use crate::wire::address::Address;

/// Starts the task that drives a peer.
type StartDriver = Box<dyn Fn(Arc<PeerCore>) + Send + Sync>;

pub(crate) struct Registry {
    pub(crate) node: Arc<NodeState>,
    /// Limits the memory for tells to all peers together.
    pub(crate) budget: Arc<Budget>,
    pub(crate) dead_letters: Arc<DeadLetters>,
    detector: Arc<Detector>,
    /// Weak, because an interceptor may hold a peer.
    pipeline: Weak<Pipeline>,
    /// Each message of a topic looks its peer up. Only members add keys, up to `max_peers`, so a fast hash will do.
    known: DashMap<Address, Arc<PeerCore>, foldhash::fast::RandomState>,
    quarantined: QuarantineList,
    unreported: Unreported,
    pub(crate) departed: DepartedClients,
    #[cfg(feature = "metrics")]
    pub(crate) forgotten_clients: ClientCounters,
    /// How many peers were added so far. One that was forgotten and added again counts again.
    sessions: AtomicU64,
    /// How many tells were acknowledged by peers that are now forgotten.
    acknowledged: AtomicU64,
    /// Set when a shutdown stops accepting messages for sending.
    is_closed: AtomicBool,
    start_driver: StartDriver,
}

impl Registry {
    /// A hidden node has a `parent`, whose handlers it runs. They share the deadlock detector and the budget.
    pub(crate) fn new(
        node: &Arc<NodeState>,
        pipeline: &Arc<Pipeline>,
        parent: Option<&Self>,
        start_driver: impl Fn(Arc<PeerCore>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let config = &node.config;
        Arc::new(Self {
            node: Arc::clone(node),
            budget: parent.map_or_else(
                || Arc::new(Budget::new(config.node_budget)),
                |parent| Arc::clone(&parent.budget),
            ),
            dead_letters: DeadLetters::new(config.runtime == Runtime::Simulated),
            detector: parent.map(|parent| Arc::clone(&parent.detector)).unwrap_or_default(),
            pipeline: Arc::downgrade(pipeline),
            known: DashMap::default(),
            quarantined: QuarantineList::new(config.max_peers),
            unreported: Unreported::default(),
            departed: DepartedClients::new(config.max_peers, config.forget_after()),
            #[cfg(feature = "metrics")]
            forgotten_clients: ClientCounters::default(),
            sessions: AtomicU64::new(0),
            acknowledged: AtomicU64::new(0),
            is_closed: AtomicBool::new(false),
            start_driver: Box::new(start_driver),
        })
    }

    /// Sorted by address, because the map's own order is random.
    pub(crate) fn all(&self) -> Vec<Arc<PeerCore>> {
        let mut all: Vec<_> = self.known.iter().map(|peer| Arc::clone(&peer)).collect();
        all.sort_unstable_by(|a, b| a.address.cmp(&b.address));
        all
    }

    /// The peer at `address`, if it is known.
    pub(crate) fn get(&self, address: &Address) -> Option<Arc<PeerCore>> {
        self.known.get(address).map(|peer| Arc::clone(&peer))
    }

    /// Whether the peer is known, or half of the slots are free.
    pub(crate) fn has_room_for(&self, address: &Address) -> bool {
        let has_capacity = self.known.len() < self.node.config.max_peers.div_ceil(2)
            || self.known.contains_key(address);
        if !has_capacity {
            self.evict_departed(usize::MAX);
        }
        if !has_capacity && self.node.may_log(std::time::Instant::now()) {
            tracing::warn!(%address, "ignoring an address learned from a peer: half of max_peers is in use");
        }
        has_capacity
    }

    /// The peer at `address`. Adds it if it is not known.
    pub(crate) fn peer(&self, address: &Address) -> Result<Arc<PeerCore>, PeerError> {
        self.peer_from(address, None)
    }

    /// Like [`peer`](Self::peer), for a peer that connects from `origin`. Refuses to add it if peers with
    /// the same certificate, and the same IP address or host name, already take as many slots as are left for others.
    /// Without this limit one member could take all slots, because it can claim any port and system name, and have several
    /// IP addresses.
    pub(crate) fn peer_from(
        &self,
        address: &Address,
        origin: Option<Origin>,
    ) -> Result<Arc<PeerCore>, PeerError> {
        if self.node.ended.initialized() {
            return Err(PeerError::ShuttingDown);
        }
        if let Some(peer) = self.get(address) {
            return Ok(peer);
        }
        if *address == self.node.address {
            return Err(PeerError::Own(address.clone()));
        }
        if !self.takes_peers() {
            return Err(PeerError::ShuttingDown);
        }
        let limit = self.node.config.max_peers;
        let left = limit.saturating_sub(self.known.len());
        let capacity = self.node.config.peer_capacity();
        let mut room = capacity.saturating_sub(self.known.len());
        let mut of_origin = 0;
        // The scan finds no lack of room until a quarter of the slots are taken.
        if let Some(origin) = origin.filter(|_| self.known.len() >= limit / 4) {
            let same = |peer: &PeerCore| {
                peer.origin.is_some_and(|other| {
                    let same_host = peer.address.host() == address.host();
                    other.certificate == origin.certificate
                        && (same_host || other.host == origin.host)
                })
            };
            of_origin = self.known.iter().filter(|peer| same(peer)).count();
            room = room.min(left.saturating_sub(of_origin));
        }
        if room <= capacity / 4 {
            self.evict_departed(room);
        }
        match room {
            0 if self.known.len() >= capacity => {
                return Err(PeerError::TooMany { limit: capacity });
            }
            0 => return Err(PeerError::TooManyOfOne { known: of_origin, limit }),
            _ => {}
        }
        let entry = self.known.entry(address.clone());
        // Check again while the entry is locked. If the register is closed after this check, that finds this peer.
        if !self.takes_peers() {
            return Err(PeerError::ShuttingDown);
        }
        let peer = entry.or_insert_with(|| {
            let session = self.sessions.fetch_add(1, Ordering::Relaxed);
            let (pipeline, detector) = (self.pipeline.clone(), Arc::downgrade(&self.detector));
            let mut peer = PeerCore::new(
                address.clone(),
                session,
                origin,
                &self.node,
                &self.budget,
                pipeline,
                detector,
            );
            peer.inherited_losses = self.unreported.take(address);
            if let Some(resumption) = self.departed.take(address) {
                peer.resume(resumption);
            }
            let peer = Arc::new(peer);
            if let Some(life) = self.quarantined.take(address) {
                peer.refuse(life);
            }
            (self.start_driver)(Arc::clone(&peer));
            peer
        });
        Ok(Arc::clone(&peer))
    }

    fn takes_peers(&self) -> bool {
        !self.is_closed.load(Ordering::SeqCst)
            && !matches!(*self.node.phase.borrow(), Phase::Closing { .. })
    }

    /// Takes no further peers, and the known ones take no further messages.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.all().iter().for_each(|peer| peer.close());
    }

    /// Has the peers that have departed forgotten early, while so many slots of `room` are left.
    fn evict_departed(&self, room: usize) {
        let has_departed = |peer: &Arc<PeerCore>| {
            // A peer that may come back needs its record for the numbers of its tells.
            let is_client =
                peer.origin.is_some() && peer.inbound.stats().is_empty() && peer.is_settled();
            let status = peer.status();
            let reason = status.unreachable.as_ref().filter(|_| status.link.is_none());
            reason.is_some_and(|reason| is_client || *reason == AssociationError::Goodbye)
        };
        let departed = self.all().into_iter().filter(has_departed);
        let (settled, mut owed): (Vec<_>, Vec<_>) = departed.partition(|peer| peer.is_settled());
        // A few peers with tells are probably restarting. Many are clients, and would soon take the last slot.
        let capacity = self.node.config.peer_capacity();
        let is_churn = room <= capacity / 8 && owed.len() > capacity / 4;
        if !(is_churn || room == 0 && settled.is_empty()) {
            owed.clear();
        }
        for (peers, eviction) in [(settled, Eviction::Settled), (owed, Eviction::WithTells)] {
            for peer in peers {
                peer.status().eviction = Some(eviction);
                peer.wake.notify_one();
            }
        }
    }

    /// Forgets the peer if `unneeded` returns `true`, and returns whether it did. `unneeded` gets the number of
    /// references to the peer outside this register, which hands out no further ones meanwhile.
    pub(crate) fn forget(
        &self,
        peer: &Arc<PeerCore>,
        unneeded: impl Fn(usize, &QuarantineList) -> bool,
    ) -> bool {
        let unneeded = |_: &Address, known: &Arc<PeerCore>| {
            // A thread may remember the peer, and take a reference without the register.
            known.is_forgotten.store(true, Ordering::Relaxed);
            fence(Ordering::SeqCst);
            let held = Arc::strong_count(known) - 1;
            // Makes visible here what other threads did before they dropped their references.
            fence(Ordering::Acquire);
            let unneeded = unneeded(held, &self.quarantined);
            known.is_forgotten.store(unneeded, Ordering::Relaxed);
            if unneeded {
                // While the entry is locked, so that the peer's next record finds them.
                self.unreported.put(&known.address, known.unreported());
                #[cfg(feature = "metrics")]
                if known.address.is_visitor() {
                    self.forgotten_clients.add(crate::peer::Peer::new(Arc::clone(known)).stats());
                }
            }
            unneeded
        };
        let forgotten = self.known.remove_if(&peer.address, unneeded).is_some();
        if forgotten {
            let acknowledged = peer.lanes.iter().map(|lane| lane.stats().acknowledged_frames);
            self.acknowledged.fetch_add(acknowledged.sum(), Ordering::Relaxed);
        }
        forgotten
    }

    /// How many tells were acknowledged by peers that are now forgotten.
    pub(crate) fn acknowledged_by_forgotten(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }
}
