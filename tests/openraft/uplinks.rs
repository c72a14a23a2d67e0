//! Simulated nodes that each send through one uplink.

use std::time::Duration;

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, socket_of};
use cluster_quic::{ClusterTransport, Config};

const NODES: std::ops::RangeInclusive<u8> = 1..=3;

/// The round trip between two nodes with an [`uplink`].
pub(crate) const RTT: Duration = Duration::from_millis(20);

/// 100 Mbit/s for all that a node sends.
pub(crate) fn uplink() -> Pipe {
    Pipe { rate: Some(12_500_000.0), delay: RTT / 2, queue: 1_000_000, ..Pipe::default() }
}

pub(crate) struct Uplinks(Simulation);

impl Uplinks {
    pub(crate) fn new() -> Self {
        Self(Simulation::shared(Pipe::default()))
    }

    /// Starts a node, perhaps again. `uplink` carries all that it sends, to whichever node.
    pub(crate) fn node(&self, id: u64, uplink: Pipe) -> ClusterTransport {
        let (network, own) = (self.0.network(), socket_of(id as u8));
        let uplink = network.pipe(uplink);
        NODES.for_each(|other| network.route(own, socket_of(other), uplink));
        network.unplug(own);
        // As docs/openraft.md advises.
        let config = Config::builder("raft")
            .dial_timeout(Duration::from_millis(500))
            .backoff_max(Duration::from_millis(100))
            .advertise_port(own.port());
        self.0.start(config.build().unwrap(), "127.0.0.1").unwrap()
    }

    /// Drops everything that a node sends, or lets it pass again.
    pub(crate) fn cut(&self, id: u64, cut: bool) {
        let (network, own) = (self.0.network(), socket_of(id as u8));
        network.change(network.pipe_between(own, own), |uplink| uplink.cut = cut);
    }
}
