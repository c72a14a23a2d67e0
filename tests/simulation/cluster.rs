//! A cluster in simulated time, on either backend. Tests start, kill, drain and restart its nodes, and let them
//! send.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cluster_quic::observability::PeerState;
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Network, Pipe};
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, Identity, InProcessNetwork, Incarnation,
    Runtime,
};
use kit::HOST;
use kit::ed25519::identity;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::life::Life;
use crate::sink::{Record, Sink};
use crate::visitors::Visitor;

/// The network between the nodes.
pub(crate) enum Net {
    Quic(Simulation),
    InProcess(InProcessNetwork),
}

/// A function that changes a node's configuration.
pub(crate) type Adapt = Arc<dyn Fn(ConfigBuilder) -> ConfigBuilder>;

/// Nodes whose lives and tells are recorded, so that [`ledger`](crate::ledger) can check them.
pub(crate) struct CheckedCluster {
    pub(crate) net: Net,
    pub(crate) nodes: Vec<NodeHistory>,
    pub(crate) visitors: Vec<Visitor>,
    /// Tasks that panic if something does not happen within [`PROMPT`](crate::schedule::PROMPT).
    pub(crate) promises: JoinSet<()>,
    /// The nodes' setting `retention`.
    pub(crate) retention: Duration,
    /// The settings of a pipe without faults.
    pub(crate) pipe: Pipe,
    adapt: Adapt,
    /// The certificate and CA of the QUIC nodes.
    identity: Identity,
    begin: Instant,
    lives: u64,
    /// How often the ledger was checked.
    pub(crate) checks: u64,
}

/// A node's address, and all lives that it has had there.
pub(crate) struct NodeHistory {
    pub(crate) address: Address,
    pub(crate) life: Option<Life>,
    pub(crate) past: Vec<Life>,
    /// The sinks of all lives.
    pub(crate) sinks: Arc<Mutex<Vec<Arc<Sink>>>>,
}

impl NodeHistory {
    /// Returns all lives, the oldest first.
    pub(crate) fn lives(&self) -> impl Iterator<Item = &Life> {
        self.past.iter().chain(&self.life)
    }

    pub(crate) fn life(&self) -> &Life {
        self.life.as_ref().expect("the node is up")
    }
}

/// The socket of node `n`.
pub(crate) fn socket_address(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 1001 + n as u16))
}

fn nodes(addresses: impl Iterator<Item = Address>) -> Vec<NodeHistory> {
    addresses
        .map(|address| NodeHistory { address, life: None, past: Vec::new(), sinks: Arc::default() })
        .collect()
}

impl CheckedCluster {
    /// Starts nodes that speak QUIC over a simulated network. Each pair of nodes has a pipe for each direction.
    pub(crate) fn quic(
        seed: u64,
        size: usize,
        pipe: Pipe,
        adapt: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static,
    ) -> Self {
        Self::quic_with(seed, size, pipe, identity().clone(), adapt)
    }

    /// The same with another identity.
    pub(crate) fn quic_with(
        seed: u64,
        size: usize,
        pipe: Pipe,
        identity: Identity,
        adapt: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static,
    ) -> Self {
        let simulation = Simulation::shared_with_seed(seed, pipe.clone()).without_spares();
        for (from, to) in (0..size).flat_map(|from| (0..size).map(move |to| (from, to))) {
            simulation.network().pipe_between(socket_address(from), socket_address(to));
        }
        let address = |n| Address::new("sim", HOST, socket_address(n).port()).unwrap();
        let nodes = nodes((0..size).map(address));
        Self::started(Net::Quic(simulation), nodes, pipe, identity, adapt)
    }

    /// Starts nodes on the in-process backend.
    pub(crate) fn in_process(
        size: usize,
        adapt: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static,
    ) -> Self {
        let address = |n| Address::new("sim", format!("node-{n}"), 1).unwrap();
        let nodes = nodes((0..size).map(address));
        let net = Net::InProcess(InProcessNetwork::new());
        Self::started(net, nodes, Pipe::default(), identity().clone(), adapt)
    }

    fn started(
        net: Net,
        nodes: Vec<NodeHistory>,
        pipe: Pipe,
        identity: Identity,
        adapt: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static,
    ) -> Self {
        let adapt = Arc::new(adapt);
        let begin = Instant::now();
        let mut world = Self {
            net,
            nodes,
            visitors: Vec::new(),
            promises: JoinSet::new(),
            retention: Duration::from_secs(60),
            pipe,
            adapt,
            identity,
            begin,
            lives: 0,
            checks: 0,
        };
        (0..world.nodes.len()).for_each(|n| world.start(n));
        world
    }

    pub(crate) fn size(&self) -> usize {
        self.nodes.len()
    }

    /// The configuration of the node that was started last.
    pub(crate) fn config(&self) -> Config {
        let config = Config::builder("sim")
            .runtime(Runtime::Simulated)
            .incarnation(self.lives)
            .advertise_host(HOST);
        (self.adapt)(config).build().unwrap()
    }

    /// Makes the transport of a new life, for node `n`. Numbers beyond the nodes are for visitors.
    pub(crate) fn bind(&mut self, n: usize) -> ClusterTransport {
        self.lives += 1;
        let config = self.config();
        match &self.net {
            Net::Quic(simulation) => simulation.bind_to(socket_address(n), config, &self.identity),
            Net::InProcess(network) => {
                ClusterTransport::in_process(config, network, &format!("node-{n}")).unwrap()
            }
        }
    }

    /// Takes a process off the network, as a crash does: it can neither send nor receive any more.
    pub(crate) fn unplug(&self, address: &Address) {
        match &self.net {
            Net::Quic(simulation) => simulation.kill(address),
            Net::InProcess(network) => network.kill(address),
        }
    }

    /// Starts a new life of node `n`.
    pub(crate) fn start(&mut self, n: usize) {
        assert!(self.nodes[n].life.is_none());
        let transport = self.bind(n);
        assert_eq!(*transport.address(), self.nodes[n].address);
        let addresses: Vec<_> = self.nodes.iter().map(|node| node.address.clone()).collect();
        let life = Life::start(n, transport, &addresses, self.begin);
        self.nodes[n].sinks.lock().unwrap().push(Arc::clone(&life.sink));
        self.nodes[n].life = Some(life);
        for other in (0..self.size()).filter(|other| *other != n) {
            let Some(life) = &mut self.nodes[other].life else { continue };
            life.note_restart(n, self.lives);
        }
    }

    /// Sets the identity for nodes that are started from now on.
    pub(crate) fn renew(&mut self, identity: Identity) {
        self.identity = identity;
    }

    /// Ends node `n` as a crash would.
    pub(crate) fn kill(&mut self, n: usize) {
        let Some(mut life) = self.nodes[n].life.take() else { return };
        self.unplug(&self.nodes[n].address);
        life.end();
        self.nodes[n].past.push(life);
    }

    /// Begins to drain node `n`. Call [`drained`](Self::drained) to wait for the end.
    pub(crate) fn drain(&mut self, n: usize, deadline: Duration) {
        let network = match &self.net {
            Net::Quic(simulation) => Some(simulation.network().clone()),
            Net::InProcess(_) => None,
        };
        if let Some(life) = &mut self.nodes[n].life {
            life.drain(deadline, move || {
                network.inspect(|network| network.close(socket_address(n)));
            });
        }
    }

    /// Waits until node `n` is drained, if a drain is under way.
    pub(crate) async fn drained(&mut self, n: usize) {
        let Some(life) = self.nodes[n].life.as_mut().filter(|life| life.is_draining()) else {
            return;
        };
        life.drained().await;
        let Some(mut life) = self.nodes[n].life.take() else { return };
        life.end();
        self.nodes[n].past.push(life);
    }

    /// Sends `count` tells from node `from` to `to`. Returns how many were accepted.
    pub(crate) fn tell(&mut self, from: usize, to: usize, count: u64, size: usize) -> u64 {
        self.nodes[from].life.as_mut().map_or(0, |life| life.tell(to, count, size))
    }

    /// [`Life::tell_when_ready`] of node `from`, if it is up.
    pub(crate) fn tell_when_ready(
        &mut self,
        from: usize,
        to: usize,
        size: usize,
        limit: Duration,
    ) -> Option<Record> {
        self.nodes[from].life.as_mut()?.tell_when_ready(to, size, limit)
    }

    /// Lets node `from` quarantine the life of `to` that it knows. If `late` is set, it is the life before the
    /// present one.
    pub(crate) fn quarantine(&mut self, from: usize, to: usize, late: bool) {
        let before = self.nodes[to].past.last().map(|life| Incarnation(life.incarnation));
        let Some(life) = &mut self.nodes[from].life else { return };
        let incarnation = if late { before } else { life.stats(to).incarnation };
        if let Some(incarnation) = incarnation {
            life.quarantine(to, incarnation);
        }
    }

    pub(crate) fn gossip(&mut self, from: usize, to: usize) {
        if let Some(life) = &mut self.nodes[from].life {
            life.gossip(to);
        }
    }

    /// Waits until new gossip arrives from every living node at all nodes that it was associated with. Earlier
    /// gossip may be lost.
    pub(crate) async fn gossip_arrives(&mut self, limit: Duration) {
        let begin = Instant::now();
        let living = |world: &Self, n: usize| world.nodes[n].life.is_some();
        let pairs = (0..self.size()).flat_map(|n| (0..self.size()).map(move |to| (n, to)));
        let mut missing: Vec<_> = pairs
            .filter(|&(n, to)| n != to && living(self, n) && living(self, to))
            .filter(|&(n, to)| self.associations(n, to) > 0)
            .map(|(n, to)| (n, to, u64::MAX))
            .collect();
        while !missing.is_empty() {
            assert!(begin.elapsed() < limit, "no gossip arrives: {missing:?} (from, to, since)");
            for (from, to, first) in &mut missing {
                let Some(life) = &mut self.nodes[*from].life else { continue };
                *first = life.gossip(*to).min(*first);
            }
            sleep(Duration::from_millis(100)).await;
            missing.retain(|&(from, to, first)| {
                let node = &self.nodes[from];
                let heard = self.nodes[to].life().ears.last(&node.address);
                heard < (node.life().incarnation, first)
            });
        }
    }

    /// Returns how long gossip took to arrive, sorted. Lost gossip is left out.
    pub(crate) fn gossip_delays(&self) -> Vec<Duration> {
        let lives = self.nodes.iter().flat_map(NodeHistory::lives);
        let mut delays: Vec<_> = lives.flat_map(|life| life.ears.delays()).collect();
        delays.sort();
        delays
    }

    /// Changes the pipe from one node to another. Does nothing on the in-process backend, which has no pipes.
    pub(crate) fn change(&self, from: usize, to: usize, change: impl FnOnce(&mut Pipe)) {
        if let Net::Quic(simulation) = &self.net {
            let network = simulation.network();
            network.change(network.pipe_between(socket_address(from), socket_address(to)), change);
        }
    }

    /// Cuts or heals the path from one node to another. The in-process network cuts and heals both directions.
    pub(crate) fn cut(&self, from: usize, to: usize, cut: bool) {
        let (a, b) = (&self.nodes[from].address, &self.nodes[to].address);
        match &self.net {
            Net::Quic(_) => self.network().partition(socket_address(from), socket_address(to), cut),
            Net::InProcess(network) if cut => network.cut(a, b),
            Net::InProcess(network) => network.heal(a, b),
        }
    }

    pub(crate) fn cut_both(&self, a: usize, b: usize, cut: bool) {
        self.cut(a, b, cut);
        self.cut(b, a, cut);
    }

    pub(crate) fn network(&self) -> &Network {
        match &self.net {
            Net::Quic(simulation) => simulation.network(),
            Net::InProcess(_) => panic!("it has no packets"),
        }
    }

    pub(crate) fn is_connected(&self, from: usize, to: usize) -> bool {
        let stats = self.nodes[from].life().peer(to).stats();
        stats.state == PeerState::Connected
    }

    /// Returns how many associations `from` has had with `to` in its present life.
    pub(crate) fn associations(&self, from: usize, to: usize) -> u64 {
        self.nodes[from].life().peer(to).stats().associations
    }

    /// Waits until `done` returns true, and returns how long that took. Panics after `limit`.
    pub(crate) async fn until(
        &self,
        what: &str,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Duration {
        let begin = Instant::now();
        while !done(self) {
            assert!(begin.elapsed() < limit, "not within {limit:?}: {what}");
            sleep(Duration::from_millis(10)).await;
        }
        begin.elapsed()
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.nodes.iter().filter_map(|node| node.life.as_ref()).any(Life::has_pending)
    }

    /// Waits until no node has pending tells, and checks the ledger. Returns how long that took.
    pub(crate) async fn quiet(&mut self, limit: Duration) -> Duration {
        let begin = Instant::now();
        for n in 0..self.size() {
            self.drained(n).await;
        }
        while self.has_pending() {
            if begin.elapsed() >= limit {
                panic!("still pending after {limit:?}: {:#?}", self.pending());
            }
            self.check();
            sleep(Duration::from_millis(100)).await;
        }
        let took = begin.elapsed();
        // Lost tells come back on another thread. The simulated clock waits for it.
        sleep(Duration::from_millis(1)).await;
        self.check_quiet();
        took
    }

    fn pending(&self) -> Vec<String> {
        let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
        let pending = |life: &Life| {
            let peers = life.peers().filter(|(_, peer)| {
                let stats = peer.stats();
                stats.tells().pending_frames() > 0 || stats.tells_received().waiting_frames > 0
            });
            let text = |(to, peer): (usize, &cluster_quic::Peer)| {
                format!("{} -> {to}: {:?}", life.number, peer.stats())
            };
            peers.map(text).collect::<Vec<_>>()
        };
        lives.flat_map(pending).collect()
    }
}
