//! Nodes with real QUIC and TLS on a simulated network. Time is simulated too, by tokio's paused clock. Tests
//! whose sink blocks a thread use real time, because the simulated clock would jump while a thread blocks.

use std::sync::Arc;
use std::time::Duration;

use cluster_quic::bench_support::lane_of;
use cluster_quic::raw::{Gossip, RemoteMessageSink, RemoteTellRef, gossip_inbox};
use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, DevCa, Identity, Peer, TellSink,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long to wait for something that happens either at once or never.
pub(crate) const NEVER: Duration = Duration::from_secs(10);

/// A gossip message with a number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Probe {
    pub(crate) number: usize,
    pub(crate) filling: String,
}

impl Probe {
    pub(crate) fn new(number: usize, size: usize) -> Self {
        Self { number, filling: "x".repeat(size) }
    }
}

/// A link with 10 Mbit/s, a round trip of 20 ms, and a buffer for 800 ms.
pub(crate) fn narrow() -> Pipe {
    Pipe {
        rate: Some(1_250_000.0),
        delay: Duration::from_millis(10),
        queue: 1_000_000,
        ..Pipe::default()
    }
}

/// A simulation whose nodes receive [`Probe`]s, and keep their threads for sinks that block.
pub(crate) struct ProbedCluster {
    pub(crate) simulation: Simulation,
    pub(crate) ca: DevCa,
    identity: Identity,
}

pub(crate) struct ProbedNode {
    pub(crate) transport: ClusterTransport,
    pub(crate) gossip: mpsc::Receiver<Gossip<Probe>>,
}

impl ProbedCluster {
    /// Makes a network whose links are unlimited, except those made by [`join`](Self::join).
    pub(crate) fn new() -> Self {
        Self::with_seed(7)
    }

    /// `seed` decides which packets the links lose.
    pub(crate) fn with_seed(seed: u64) -> Self {
        let ca = DevCa::new("isolation").unwrap();
        let identity = ca.identity(&["127.0.0.1"]).unwrap();
        Self { simulation: Simulation::shared_with_seed(seed, Pipe::default()), ca, identity }
    }

    pub(crate) fn node(
        &self,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
        sink: impl Into<TellSink>,
    ) -> ProbedNode {
        let node = self.silent(adapt);
        node.transport.on_tell_sink(sink).unwrap();
        node
    }

    /// Starts a node that receives gossip, but has no handler for tells yet.
    pub(crate) fn silent(&self, adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder) -> ProbedNode {
        let config = adapt(Config::builder("isolation"));
        let transport = self.simulation.bind(config, &self.identity);
        let (inbox, gossip) = gossip_inbox(4096);
        transport.on_gossip(inbox).unwrap();
        ProbedNode { transport, gossip }
    }

    /// Starts a node without handlers at the address of the node that was started as the `number`th.
    pub(crate) fn restart(&self, number: u8) -> ClusterTransport {
        self.simulation.bind_at(number, Config::builder("isolation"), &self.identity)
    }

    pub(crate) fn join(&self, a: &ProbedNode, b: &ProbedNode, pipe: &Pipe) -> [PipeId; 2] {
        self.simulation.join(&a.transport, &b.transport, pipe)
    }
}

impl ProbedNode {
    pub(crate) fn address(&self) -> &Address {
        self.transport.address()
    }

    pub(crate) fn peer(&self, other: &Self) -> Peer {
        self.transport.peer(other.address()).unwrap()
    }

    /// Connects to another node, and returns the handle for it.
    pub(crate) async fn connect(&self, other: &Self) -> Peer {
        let peer = self.peer(other);
        timeout(NEVER, peer.connect()).await.expect("an association").unwrap();
        peer
    }

    /// Waits for the next gossip, and returns its number.
    pub(crate) async fn gossip(&mut self, what: &str) -> usize {
        let gossip = timeout(NEVER, self.gossip.recv()).await;
        gossip.unwrap_or_else(|_| panic!("no gossip arrives {what}")).unwrap().message.number
    }
}

/// A sink that ignores all tells.
pub(crate) struct Nowhere;

impl RemoteMessageSink for Nowhere {
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {}
}

/// A sink that reports the numbers of the tells that [`Delays::of_tells`](crate::delays::Delays::of_tells) sends.
pub(crate) struct Timed(mpsc::UnboundedSender<usize>);

impl Timed {
    /// Returns the sink, and a channel with the numbers.
    pub(crate) fn new() -> (Arc<Self>, mpsc::UnboundedReceiver<usize>) {
        let (sender, numbers) = mpsc::unbounded_channel();
        (Arc::new(Self(sender)), numbers)
    }
}

impl RemoteMessageSink for Timed {
    fn deliver(&self, _: &Address, tell: RemoteTellRef<'_>) {
        if let ("probe", Ok(number)) = (tell.manifest, tell.payload.try_into()) {
            let _ = self.0.send(usize::from_le_bytes(number));
        }
    }
}

/// Returns one target for each tell lane of the peer.
pub(crate) fn targets(peer: &Peer) -> Vec<String> {
    let lanes = peer.stats().lanes.len() as u8;
    let target = |lane| {
        let mut paths = (0..1000).map(|n| format!("/user/target-{n}"));
        paths.find(|path| lane_of(path, lanes) == lane).expect("a target for each lane")
    };
    (0..lanes).map(target).collect()
}

pub(crate) fn tell<'a>(target_path: &'a str, payload: &'a [u8]) -> RemoteTellRef<'a> {
    RemoteTellRef { target_path, manifest: "", payload, sender_path: None }
}

/// Sends tells to each target until its lane is full.
pub(crate) fn fill(peer: &Peer, targets: &[String], size: usize) {
    let payload = vec![0x5a; size];
    for target in targets {
        while peer.tell(tell(target, &payload)).is_ok() {}
    }
}

/// Keeps the targets' lanes full until it is dropped.
pub(crate) fn keep_full(peer: &Peer, targets: &[String], size: usize) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for target in targets {
        let (peer, target, payload) = (peer.clone(), target.clone(), vec![0x5a; size]);
        tasks.spawn(
            async move { while peer.tell_when_ready(tell(&target, &payload)).await.is_ok() {} },
        );
    }
    tasks
}
