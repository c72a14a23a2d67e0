//! What this project's own tests and benchmarks need beyond the published API. It may change in any release.

use std::net::{IpAddr, SocketAddr};

use super::Simulation;
pub use super::bbr::{Bbr, PACKET as BBR_PACKET};
pub use super::inbox::SendFault;
pub use super::network::{Network, Traced};
pub use super::pipe::{Counts, Jitter, Passage, Pipe, PipeId, Random, Running, Stalls, Trace};
pub use super::socket::Socket;
use crate::config::{Config, ConfigBuilder};
use crate::identity::Identity;
use crate::peer::Peer;
use crate::transport::ClusterTransport;

/// The socket of the node with this number.
pub fn socket_of(number: u8) -> SocketAddr {
    ([127, 0, 0, 1], 1000 + u16::from(number)).into()
}

/// How many directions of QUIC streams, including lanes, the node holds on its present connection to `peer`.
pub fn open_halves(peer: &Peer) -> usize {
    peer.core.status().link.as_ref().map_or(0, |link| link.backend().open_halves())
}

#[doc(hidden)]
impl Simulation {
    /// A network in which all nodes share `pipe`, except those with a route of their own. Its seed is fixed.
    pub fn shared(pipe: Pipe) -> Self {
        Self::shared_with_seed(7, pipe)
    }

    pub fn shared_with_seed(seed: u64, pipe: Pipe) -> Self {
        Self::on(seed, Network::new(seed, pipe))
    }

    /// Nodes get no spare ports, so their connections never migrate.
    pub fn without_spares(self) -> Self {
        self.0.nodes.lock().without_spares = true;
        self
    }

    /// Sets the DNS records of a name. Without any, the name does not exist. With `None`, its lookups fail as in an outage.
    pub fn set_records(&self, name: &str, records: Option<Vec<IpAddr>>) {
        self.0.hosts.set(name, records);
    }

    /// Like [`set_records`](Self::set_records), for the resolver of one host. `None` makes that agree with the others again.
    pub fn set_records_for(&self, host: &str, name: &str, records: Option<Option<Vec<IpAddr>>>) {
        self.0.hosts.set_for(host, name, records);
    }

    /// The sockets and pipes.
    pub fn network(&self) -> &Network {
        &self.0.network
    }

    /// Starts a node at the next number, from 1. That number is its incarnation.
    pub fn bind(&self, config: ConfigBuilder, identity: &Identity) -> ClusterTransport {
        let number = u8::try_from(self.0.nodes.lock().sockets.len() + 1).expect("a free number");
        self.bind_at(number, config.incarnation(number.into()), identity)
    }

    /// Starts a node at [`socket_of`] its number, in place of any other. It keeps the runtime that `config` names.
    pub fn bind_at(
        &self,
        number: u8,
        config: ConfigBuilder,
        identity: &Identity,
    ) -> ClusterTransport {
        self.bind_to(socket_of(number), config.build().expect("valid settings"), identity)
    }

    /// The same at any address.
    pub fn bind_to(
        &self,
        socket: SocketAddr,
        config: Config,
        identity: &Identity,
    ) -> ClusterTransport {
        self.bind_socket(config, socket, identity).expect("a node")
    }

    /// Gives two nodes a pipe of their own in each direction. Returns the one from `a` to `b`, and the one back.
    pub fn join(&self, a: &ClusterTransport, b: &ClusterTransport, pipe: &Pipe) -> [PipeId; 2] {
        let pipes = [(); 2].map(|()| self.network().pipe(pipe.clone()));
        self.route(a, b, pipes);
        pipes
    }

    /// The same with existing pipes, which other pairs may share.
    pub fn route(&self, a: &ClusterTransport, b: &ClusterTransport, [there, back]: [PipeId; 2]) {
        let [a, b] = [a, b].map(|node| self.socket(node.address()));
        self.network().route(a, b, there);
        self.network().route(b, a, back);
    }
}
