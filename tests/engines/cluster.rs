//! Nodes that can be partitioned and killed in simulated time: in process, or over simulated QUIC.

use std::net::SocketAddr;

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::Pipe;
use cluster_quic::{
    Address, ClusterTransport, Config, ConfigBuilder, DevCa, Identity, InProcessNetwork,
};

pub(crate) enum Cluster {
    InProcess(InProcessNetwork),
    Quic(Simulation, Box<Identity>),
}

/// Runs `test` on a runtime of its own, whose clock is paused.
pub(crate) fn simulate<T>(test: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(test)
}

pub(crate) fn config(incarnation: u64) -> ConfigBuilder {
    Config::builder("cluster").incarnation(incarnation)
}

fn socket(number: u8) -> SocketAddr {
    ([127, 0, 0, 1], 1000 + u16::from(number)).into()
}

impl Cluster {
    pub(crate) fn new(quic: bool) -> Self {
        if !quic {
            return Self::InProcess(InProcessNetwork::new());
        }
        let identity = DevCa::new("cluster").unwrap().identity(&["127.0.0.1"]).unwrap();
        Self::Quic(Simulation::shared(Pipe::default()), Box::new(identity))
    }

    pub(crate) fn address(&self, number: u8) -> Address {
        match self {
            Self::InProcess(_) => Address::new("cluster", format!("10.0.0.{number}"), 1),
            Self::Quic(..) => Address::new("cluster", "127.0.0.1", socket(number).port()),
        }
        .unwrap()
    }

    pub(crate) fn start(&self, number: u8, config: ConfigBuilder) -> ClusterTransport {
        match self {
            Self::InProcess(network) => {
                let (config, address) = (config.build().unwrap(), self.address(number));
                ClusterTransport::in_process(config, network, address.host()).unwrap()
            }
            Self::Quic(world, identity) => world.bind_at(number, config, identity),
        }
    }

    pub(crate) fn kill(&self, number: u8) {
        match self {
            Self::InProcess(network) => network.kill(&self.address(number)),
            Self::Quic(world, _) => world.network().unplug(socket(number)),
        }
    }

    /// Drops or passes all traffic between two nodes.
    pub(crate) fn set_cut(&self, a: u8, b: u8, cut: bool) {
        match self {
            Self::InProcess(network) if cut => network.cut(&self.address(a), &self.address(b)),
            Self::InProcess(network) => network.heal(&self.address(a), &self.address(b)),
            Self::Quic(..) => {
                self.set_cut_one_way(a, b, cut);
                self.set_cut_one_way(b, a, cut);
            }
        }
    }

    pub(crate) fn set_cut_one_way(&self, from: u8, to: u8, cut: bool) {
        let Self::Quic(world, _) = self else { panic!("needs QUIC") };
        let pipe = world.network().pipe(Pipe { cut, ..Pipe::default() });
        world.network().route(socket(from), socket(to), pipe);
    }
}
