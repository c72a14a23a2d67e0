//! Starts the cluster node: its transport, atomr daemon, gossip and sink.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{
    ClusterDaemonHandle, ClusterEventBus, DaemonConfig, GossipPdu, Member, MemberStatus,
    MembershipState, VectorClock, spawn_daemon,
};
use atomr_core::actor::Address as AtomrAddress;
use cluster_quic::atomr::{JoinError, down_lost_members, join_through};
use cluster_quic::observability::Events;
use cluster_quic::raw::gossip_inbox;
use cluster_quic::{Address, ClusterTransport, Config};
use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::counter::Counter;
use super::credentials::Credentials;
use super::gossip::Gossiping;
use super::sample::Sample;
use crate::failure::Failure;

/// How often the daemon gossips.
const GOSSIP: Duration = Duration::from_millis(500);

/// How many received gossip messages can wait for the daemon. Further ones wait at their senders.
const INBOX: usize = 1024;

/// How long to wait for the daemon to make this node `Up`, which it does in its first round.
const UP: Duration = Duration::from_secs(10);

/// How long to wait until the other members know that this node leaves.
const LEAVING: Duration = Duration::from_secs(5);

/// A running cluster node.
pub(crate) struct ClusterNode {
    pub(crate) transport: ClusterTransport,
    daemon: Arc<ClusterDaemonHandle>,
    gossip: Arc<Gossiping>,
    counter: Arc<Counter>,
    own: AtomrAddress,
    /// The seeds to which this node has announced itself. They may know this node although it does not know them,
    /// so they get a goodbye too.
    announced: Mutex<HashSet<Address>>,
}

impl ClusterNode {
    /// Starts a node that is the only member of its cluster. Also returns its events, and the round-trip times of
    /// its gossip. The node loads the `credentials` again when they change.
    pub(super) async fn start(
        config: Config,
        credentials: Credentials,
        down_after: Option<Duration>,
    ) -> Result<(Self, Events, UnboundedReceiver<Duration>), Failure> {
        let identity = credentials.load(&config)?;
        let of_config = cluster_quic::cli_support::warnings(&config, &identity);
        identity.warnings().iter().chain(&of_config).for_each(|warning| crate::say(warning));
        let transport =
            ClusterTransport::bind(config.clone(), &identity).map_err(Failure::wrong)?;
        // Subscribe at once, because the first event may warn that the certificate expires soon.
        let events = transport.events();
        credentials.watch(&transport, config);
        let own = AtomrAddress::from(transport.address());
        let gossip = Gossiping::new(transport.clone());
        let daemon = Arc::new(spawn_daemon(
            own.clone(),
            gossip.clone(),
            ClusterEventBus::new(),
            DaemonConfig { gossip_interval: GOSSIP },
        ));
        let (inbox, received) = gossip_inbox(INBOX);
        let (delays_in, delays) = unbounded_channel();
        tokio::spawn(Arc::clone(&gossip).receive(received, daemon.gossip_inbox(), delays_in));
        let counter = Arc::new(Counter::default());
        daemon.join(Member::new(own.clone(), vec![]));
        // Start the transport only when this node is Up. Otherwise other members could learn that it is Joining,
        // and spread that later: atomr's merge keeps the entry that arrives last.
        let up = async {
            while !is_up(&daemon, &own) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let _ = timeout(UP, up).await;
        transport.start::<GossipPdu>(inbox, Arc::clone(&counter)).map_err(Failure::wrong)?;
        if let Some(after) = down_after {
            down_lost_members(&transport, &daemon, after);
        }
        let announced = Mutex::default();
        let node = Self { transport, daemon, gossip, counter, own, announced };
        let (gossip, daemon, own) =
            (node.gossip.clone(), Arc::downgrade(&node.daemon), node.own.clone());
        tokio::spawn(gossip.probe_members(move || {
            daemon.upgrade().map(|daemon| others(&daemon, &own)).unwrap_or_default()
        }));
        Ok((node, events, delays))
    }

    /// Joins the cluster of `seed`. Cancel-safe.
    pub(crate) async fn join(&self, seed: &Address, within: Duration) -> Result<(), JoinError> {
        self.announced.lock().insert(seed.clone());
        join_through(&self.transport, &self.daemon, vec![], &seed.into(), within).await
    }

    /// Whether `seed` is a member, or was downed. `Seeds` returns either again when it has restarted.
    pub(crate) fn is_settled_with(&self, seed: &Address) -> bool {
        others(&self.daemon, &self.own).contains(seed)
            || self.transport.peer_stats(seed).is_some_and(|peer| peer.quarantined.is_some())
    }

    /// Reads the present statistics.
    pub(crate) fn sample(&self) -> Sample {
        let (load, others) = self.counter.read();
        let sample = Sample::new(&self.transport.peers(), &self.daemon.snapshot());
        Sample { load, others, gossip_waits: self.gossip.waiting(), ..sample }
    }

    /// Tells the other members that this node leaves. Their daemons remove it in their next round.
    pub(crate) async fn leave(&self) {
        let mut members = others(&self.daemon, &self.own);
        let announced = self.announced.lock().clone();
        for seed in announced {
            if !members.contains(&seed) {
                members.push(seed);
            }
        }
        let mut state = MembershipState::new();
        let mut own = Member::new(self.own.clone(), vec![]);
        own.status = MemberStatus::Exiting;
        state.add_or_update(own);
        // The envelope holds only our entry, so its clock must not claim to know any other node.
        let mut version = VectorClock::new();
        version.tick(&self.own.to_string());
        let goodbye = GossipPdu::Envelope { from: self.own.to_string(), version, state };
        self.daemon.leave(self.own.clone());
        // Stop the daemon's gossip. Other members may still send that this node is Up, and the daemon would merge
        // and spread it.
        self.gossip.last_word(&members, &goodbye, LEAVING).await;
    }
}

fn is_up(daemon: &ClusterDaemonHandle, own: &AtomrAddress) -> bool {
    let members = daemon.snapshot().state.members;
    members.iter().any(|member| member.address == *own && member.status == MemberStatus::Up)
}

/// Returns all members except this node.
fn others(daemon: &ClusterDaemonHandle, own: &AtomrAddress) -> Vec<Address> {
    let members = daemon.snapshot().state.members.into_iter();
    members
        .filter(|m| m.address != *own)
        .filter_map(|m| Address::try_from(&m.address).ok())
        .collect()
}
