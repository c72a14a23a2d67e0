//! A program's nodes on their network, which can fail.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_quic::options::Congestion;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::{Address, ClusterTransport, Config, InProcessNetwork};

use crate::program::{NodeId, Program, Settings};

/// A link's queue holds what it carries in this time.
pub(crate) const LINK_BUFFER: Duration = Duration::from_millis(50);

pub(crate) struct Network {
    backend: Backend,
    config: Config,
}

enum Backend {
    InProcess(InProcessNetwork),
    Quic(Simulation),
}

/// Starts all nodes of the program, including its bystander. They have no handlers and no connections yet.
pub(crate) fn start(program: &Program) -> (Network, Vec<ClusterTransport>) {
    let backend = match program.link() {
        None => Backend::InProcess(InProcessNetwork::with_seed(program.seed)),
        Some(_) => Backend::Quic(Simulation::new(program.seed, Link::new())),
    };
    let network = Network { backend, config: config(program.settings) };
    let nodes = Vec::from_iter((0..=program.bystander()).map(|id| network.start(id)));
    network.add_links(program, &nodes);
    (network, nodes)
}

impl Network {
    /// A node that has crashed gets its address and its links back.
    pub(crate) fn start(&self, id: NodeId) -> ClusterTransport {
        let (config, host) = (self.config.clone(), format!("node-{id}"));
        match &self.backend {
            Backend::InProcess(network) => ClusterTransport::in_process(config, network, &host),
            Backend::Quic(simulation) => simulation.start(config, &host),
        }
        .unwrap()
    }

    pub(crate) fn is_in_process(&self) -> bool {
        matches!(self.backend, Backend::InProcess(_))
    }

    pub(crate) fn crash(&self, node: ClusterTransport) {
        match &self.backend {
            Backend::InProcess(network) => network.kill(node.address()),
            Backend::Quic(simulation) => simulation.crash(node.address()),
        }
    }

    pub(crate) fn partition(&self, a: &Address, b: &Address) {
        match &self.backend {
            Backend::InProcess(network) => network.cut(a, b),
            Backend::Quic(simulation) => simulation.partition(a, b),
        }
    }

    pub(crate) fn heal(&self, a: &Address, b: &Address) {
        match &self.backend {
            Backend::InProcess(network) => network.heal(a, b),
            Backend::Quic(simulation) => simulation.heal(a, b),
        }
    }

    fn add_links(&self, program: &Program, nodes: &[ClusterTransport]) {
        let (Backend::Quic(simulation), Some(link)) = (&self.backend, program.link()) else {
            return;
        };
        let rate = link.bytes_per_second() as f64;
        let queue = (rate * LINK_BUFFER.as_secs_f64()) as u64;
        let pipe = Pipe { rate: Some(rate), delay: link.rtt / 2, queue, ..Pipe::default() };
        let mut pipes = BTreeMap::new();
        for a in 0..nodes.len() {
            for b in 0..a {
                let both_ways = [program.route(a, b), program.route(b, a)].map(|route| {
                    *pipes.entry(route).or_insert_with(|| simulation.network().pipe(pipe.clone()))
                });
                simulation.route(&nodes[a], &nodes[b], both_ways);
            }
        }
    }
}

fn config(settings: Settings) -> Config {
    let mut config = Config::builder("programs");
    if let Some(lanes) = settings.tell_lanes {
        config = config.tell_lanes(lanes);
    }
    if let Some(bytes) = settings.total_memory {
        config = config.total_memory(bytes);
    }
    if settings.cubic {
        config = config.congestion(Congestion::Cubic);
    }
    config.build().unwrap()
}
