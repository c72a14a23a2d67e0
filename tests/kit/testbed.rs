//! Nodes on a simulated network, each with an identity of its own, and one wall clock for all.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{ClusterTransport, Config, ConfigBuilder, Identity, Runtime};

use crate::node::Node;

pub struct Testbed {
    simulation: Simulation,
    /// Seconds by which the wall clock is ahead of the machine's.
    ahead: Arc<AtomicU64>,
    pipe: Pipe,
}

impl Testbed {
    /// `pipe`: what joins each pair of nodes, in each direction.
    pub fn new(pipe: Pipe) -> Self {
        Self { simulation: Simulation::shared(pipe.clone()), ahead: Arc::default(), pipe }
    }

    pub fn now(&self) -> SystemTime {
        SystemTime::now() + Duration::from_secs(self.ahead.load(Ordering::Relaxed))
    }

    /// Turns the wall clock, and nothing else.
    pub fn turn_clock(&self, by: Duration) {
        self.ahead.fetch_add(by.as_secs(), Ordering::Relaxed);
    }

    pub fn node(
        &self,
        identity: &Identity,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> Node {
        Node::start(self.without_handlers(identity, adapt))
    }

    pub fn without_handlers(
        &self,
        identity: &Identity,
        adapt: impl FnOnce(ConfigBuilder) -> ConfigBuilder,
    ) -> ClusterTransport {
        let ahead = Arc::clone(&self.ahead);
        let now = move || SystemTime::now() + Duration::from_secs(ahead.load(Ordering::Relaxed));
        let config = Config::builder("rotation").runtime(Runtime::Simulated);
        let config = config.idle_release(None).wall_clock(now);
        self.simulation.bind(adapt(config), identity)
    }

    pub fn join(&self, a: &Node, b: &Node) -> [PipeId; 2] {
        self.simulation.join(a, b, &self.pipe)
    }

    /// How many packets a pipe has carried.
    pub fn packets(&self, pipe: PipeId) -> u64 {
        self.simulation.network().counts(pipe).packets
    }

    /// How many bytes a pipe has carried.
    pub fn bytes(&self, pipe: PipeId) -> u64 {
        self.simulation.network().counts(pipe).bytes
    }

    pub fn cut(&self, pipes: [PipeId; 2]) {
        for pipe in pipes {
            self.simulation.network().change(pipe, |pipe| pipe.cut = true);
        }
    }
}
