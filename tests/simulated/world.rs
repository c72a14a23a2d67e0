//! Nodes with real QUIC and TLS on a simulated network. Time is simulated too, by tokio's paused clock.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, Ordering};

use cluster_quic::{ClusterTransport, ConfigBuilder, CustomSocket, Identity};

use crate::network::{Network, Pipe, PipeId};

/// The seed for the random numbers of the network and of quinn.
const SEED: u8 = 7;

/// A network, and how many nodes it has.
pub(crate) struct World {
    pub(crate) network: Network,
    nodes: AtomicU8,
}

impl World {
    /// Makes a network in which all nodes share `pipe`, except those with a link made by [`join`](Self::join).
    pub(crate) fn new(pipe: Pipe) -> Self {
        Self { network: Network::new(SEED.into(), pipe), nodes: AtomicU8::new(0) }
    }

    /// Starts another node. Its number is its incarnation.
    pub(crate) fn bind(&self, config: ConfigBuilder, identity: &Identity) -> ClusterTransport {
        let number = self.nodes.fetch_add(1, Ordering::Relaxed) + 1;
        self.bind_at(number, config.incarnation(number.into()), identity)
    }

    /// Starts the node with this number, perhaps again. Its port is 1000 and the number.
    pub(crate) fn bind_at(
        &self,
        number: u8,
        config: ConfigBuilder,
        identity: &Identity,
    ) -> ClusterTransport {
        let address = ([127, 0, 0, 1], 1000 + u16::from(number)).into();
        let socket =
            CustomSocket { socket: self.network.socket(address), seed: Some([SEED ^ number; 32]) };
        let (config, spares) = (config.build().unwrap(), self.network.spares(address));
        ClusterTransport::bind_socket_with_spares(config, identity, socket, spares).unwrap()
    }

    /// Gives two nodes a link of their own, with the same settings in both directions. Returns the pipe from `a`
    /// to `b`, and the one back.
    pub(crate) fn join(
        &self,
        a: &ClusterTransport,
        b: &ClusterTransport,
        pipe: &Pipe,
    ) -> [PipeId; 2] {
        let at = |node: &ClusterTransport| -> SocketAddr {
            ([127, 0, 0, 1], node.address().port()).into()
        };
        [(a, b), (b, a)].map(|(from, to)| {
            let id = self.network.pipe(pipe.clone());
            self.network.route(at(from), at(to), id);
            id
        })
    }
}
