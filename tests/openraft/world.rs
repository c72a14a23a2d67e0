//! Raft nodes on a simulated network, with simulated time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use cluster_quic::simulation::Simulation;
use cluster_quic::simulation::unstable::{Pipe, PipeId};
use cluster_quic::{ClusterTransport, Config, DevCa, Identity};

pub(crate) struct World {
    world: Simulation,
    identity: Identity,
    /// The pipes that carry what each node sends.
    uplinks: Mutex<BTreeMap<u64, PipeId>>,
    starts: AtomicU64,
}

impl World {
    pub(crate) fn new() -> Self {
        let identity = DevCa::new("raft").unwrap().identity(&["127.0.0.1"]).unwrap();
        let world = Simulation::shared(Pipe::default());
        Self { world, identity, uplinks: Mutex::default(), starts: AtomicU64::new(0) }
    }

    /// Starts a node, perhaps again. `uplink` carries all that it sends, to whichever node.
    pub(crate) fn node(&self, id: u64, uplink: Pipe) -> ClusterTransport {
        let network = self.world.network();
        let at = |id: u64| -> SocketAddr { ([127, 0, 0, 1], 1000 + id as u16).into() };
        let uplink = network.pipe(uplink);
        for other in 1..=3 {
            network.route(at(id), at(other), uplink);
        }
        self.uplinks.lock().unwrap().insert(id, uplink);
        let start = self.starts.fetch_add(1, Relaxed) + 1;
        // As docs/openraft.md advises.
        let config = Config::builder("raft")
            .dial_timeout(Duration::from_millis(500))
            .backoff_max(Duration::from_millis(100));
        self.world.bind_at(id as u8, config.incarnation(start), &self.identity)
    }

    /// Drops everything that a node sends, or lets it pass again.
    pub(crate) fn cut(&self, id: u64, cut: bool) {
        let uplink = self.uplinks.lock().unwrap()[&id];
        self.world.network().change(uplink, |pipe| pipe.cut = cut);
    }
}
