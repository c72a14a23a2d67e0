//! A client on the node `a` and a server on the node `b`, in a simulated network.

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterTransport, Config, ConfigBuilder};
use interop::TestClient;

use super::*;

type Adapt = fn(ConfigBuilder) -> ConfigBuilder;

pub(crate) struct Pair {
    pub(crate) simulation: Simulation,
    pub(crate) a: ClusterTransport,
    pub(crate) b: ClusterTransport,
    pub(crate) server: Server,
    pub(crate) client: TestClient<Channel>,
}

pub(crate) fn start(simulation: &Simulation, host: &str) -> ClusterTransport {
    simulation.start(Config::builder("grpc").build().unwrap(), host).unwrap()
}

impl Pair {
    pub(crate) fn new(link: Link) -> Self {
        Self::with_server(link, |config| config)
    }

    pub(crate) fn with_server(link: Link, adapt: Adapt) -> Self {
        let (simulation, server) = (Simulation::new(1, link), Server::default());
        let a = start(&simulation, "a");
        let b = simulation.start(adapt(Config::builder("grpc")).build().unwrap(), "b").unwrap();
        serve(&b, service(&server)).unwrap();
        let client = TestClient::new(Channel::new(&a, b.address()));
        Self { simulation, a, b, server, client }
    }

    pub(crate) fn lan() -> Self {
        Self::new(Link::new().delay(MS(1)))
    }
}
