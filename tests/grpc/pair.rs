//! A client on the node `a` and a server on the node `b`, in a simulated network.

use cluster_quic::simulation::{Link, Simulation};
use cluster_quic::tonic::{Channel, serve};
use cluster_quic::{ClusterTransport, Config};
use interop::TestClient;

use super::*;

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
        let (simulation, server) = (Simulation::new(1, link), Server::default());
        let [a, b] = ["a", "b"].map(|host| start(&simulation, host));
        serve(&b, service(&server)).unwrap();
        let client = TestClient::new(Channel::new(&a, b.address()));
        Self { simulation, a, b, server, client }
    }

    pub(crate) fn lan() -> Self {
        Self::new(Link::new().delay(MS(1)))
    }
}
