//! What all drivers of a node share: the node, its backend, the user's handlers, and the inbox of each driver.

use std::sync::Arc;

use dashmap::DashMap;
use tokio::sync::mpsc;

use super::input::DriverInput;
use super::redial_pacer::RedialPacer;
use crate::backend::Backend;
use crate::connection::registry::Registry;
use crate::connection::registry::quarantine_list::QuarantineList;
use crate::messaging::handlers::Handlers;
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::util::sync::Mutex;
use crate::wire::address::Address;

pub(crate) struct Hub<B: Backend> {
    pub(crate) node: Arc<NodeState>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) handlers: Arc<Handlers>,
    pub(crate) backend: Arc<B>,
    pub(crate) inboxes: DashMap<Address, mpsc::Sender<Box<DriverInput<B::Link>>>>,
    pub(crate) redials: Mutex<RedialPacer>,
}

impl<B: Backend> Hub<B> {
    /// Forgets a peer as [`Registry::forget`] does, and with it the driver's `inbox`.
    pub(crate) fn forget(
        &self,
        peer: &Arc<PeerCore>,
        inbox: &mpsc::Sender<Box<DriverInput<B::Link>>>,
        unneeded: impl Fn(usize, &QuarantineList) -> bool,
    ) -> bool {
        let forgotten = self.registry.forget(peer, unneeded);
        if forgotten {
            self.inboxes.remove_if(&peer.address, |_, known| known.same_channel(inbox));
        }
        forgotten
    }
}

/// Ends the node with the last task that uses the hub. This matters if the runtime is dropped before the node has
/// ended.
impl<B: Backend> Drop for Hub<B> {
    fn drop(&mut self) {
        self.node.end();
        self.handlers.end();
    }
}
