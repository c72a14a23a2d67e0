//! Tests the driver with a backend that panics.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::runtime::Handle;

use super::*;
use crate::backend::in_process::{InProcessBackend, InProcessLink, InProcessNetwork};
use crate::config::Config;
use crate::connection::registry::Registry;
use crate::error::AssociationError;
use crate::wire::address::Address;

/// Panics on the first dial.
struct Fragile {
    backend: InProcessBackend,
    panicked: AtomicBool,
}

impl Backend for Fragile {
    type Link = InProcessLink;
    type Incoming = InProcessLink;

    async fn dial(
        &self,
        peer: &Address,
        route: &crate::backend::Route,
    ) -> Result<InProcessLink, AssociationError> {
        assert!(self.panicked.swap(true, Ordering::Relaxed), "on purpose");
        self.backend.dial(peer, route).await
    }

    async fn accept(&self) -> Option<InProcessLink> {
        self.backend.accept().await
    }

    async fn close(&self) {
        self.backend.close().await;
    }
}

fn node(network: &InProcessNetwork, host: &str, panicked: bool) -> Arc<Registry> {
    let address = Address::new("sys", host, 1).unwrap();
    let config = Config::builder("sys").build().unwrap();
    let backend = InProcessBackend::register(network, &address, config.stream_window).unwrap();
    let node = Arc::new(NodeState::new(address, config, Handle::current()));
    let backend = Fragile { backend, panicked: AtomicBool::new(panicked) };
    Hub::start(&node, &crate::messaging::handlers::Handlers::new(), Arc::new(backend), None).0
}

#[tokio::test(start_paused = true)]
async fn a_dial_that_panics_is_a_failed_dial_and_another_one_follows() {
    let network = InProcessNetwork::new();
    let (a, b) = (node(&network, "a", false), node(&network, "b", true));
    let peer = crate::Peer::new(a.peer(&b.node.address).unwrap());
    tokio::time::timeout(Duration::from_secs(60), peer.connect()).await.expect("dialled").unwrap();
    assert_eq!(peer.stats().failed_dials["connection"], 1);
}
