//! Lets the typed layer send to the node itself.
//!
//! Two hidden in-process nodes share the node's handlers, so its own messages meet the same queues, limits and deadlines as
//! a peer's. Users see the node's own address for both.

use std::sync::Arc;

use super::{Inner, WeakTransport};
use crate::backend::in_process::{InProcessBackend, InProcessNetwork};
use crate::connection::hub::Hub;
use crate::error::{HandlerId, PeerError};
use crate::messaging::tell::dead_letters::DeadLetter;
use crate::node_state::NodeState;
use crate::peer::{Peer, PeerCore};
use crate::telemetry::stats::{CallStats, PeerStats};
use crate::wire::address::Address;

pub(super) struct Loopback {
    /// The sender's handle for the receiver, and the receiver's for the sender.
    pub(super) peers: [Peer; 2],
}

impl Loopback {
    fn start(inner: &Inner) -> Option<Self> {
        let own = &inner.node.address;
        let alias = Address::new(
            if own.system() == "self" { "own" } else { "self" },
            own.host(),
            own.port(),
        )
        .ok()?;
        let network = InProcessNetwork::new();
        let start = |address: &Address, other: &Address| {
            let config = inner.node.config.clone().in_process();
            let backend =
                InProcessBackend::register(&network, address, config.stream_window).ok()?;
            let mut node = NodeState::new(address.clone(), config, inner.node.runtime.clone());
            node.parent = Some(Arc::clone(&inner.node));
            node.buffers = Arc::clone(&inner.node.buffers);
            node.application = inner.node.application.clone();
            node.memory.clone_from(&inner.node.memory);
            let node = Arc::new(node);
            let (registry, _) =
                Hub::start(&node, &inner.handlers, Arc::new(backend), Some(&inner.registry));
            let (parent, own) = (Arc::clone(&inner.registry), own.clone());
            let _ = registry.dead_letters.hook.set(
                HandlerId::DeadLetters,
                Box::new(move |letter| {
                    parent
                        .dead_letters
                        .hook
                        .get()
                        .into_iter()
                        .for_each(|hook| hook(DeadLetter { to: &own, ..letter }));
                }),
            );
            registry.peer(other).ok().map(Peer::new)
        };
        let [sender, receiver] = [start(own, &alias)?, start(&alias, own)?];
        let _ = receiver.core.reply_through.set(Arc::clone(&sender.core));
        Some(Self { peers: [sender, receiver] })
    }

    /// The statistics of the node as its own peer; `None` until it has sent itself something.
    pub(super) fn stats(&self) -> Option<PeerStats> {
        let [sender, receiver] = self.peers.each_ref().map(Peer::stats);
        let calls = CallStats {
            received: receiver.calls.received,
            streams_accepted: receiver.calls.streams_accepted,
            in_flight: sender.calls.in_flight + receiver.calls.in_flight,
            ..sender.calls
        };
        let sent = sender.tells().accepted_frames + sender.gossip.accepted;
        (sent + calls.made + calls.streams_opened > 0).then(|| PeerStats {
            incarnation: self.peers[0].core.node.parent.as_ref().map(|own| own.incarnation),
            link: None,
            calls,
            received: receiver.received,
            gossip_received: receiver.gossip_received,
            gossip_refused: receiver.gossip_refused,
            ..sender
        })
    }
}

impl Inner {
    /// `None` until the node uses the typed layer.
    pub(super) fn loopback(&self) -> Option<&Loopback> {
        self.loopback.get()?.as_ref()
    }
}

impl super::ClusterTransport {
    /// Before a handler needs it, because a node that drains starts nothing.
    pub(crate) fn start_loopback(&self) {
        let _ = self.downgrade().peer_or_self(self.address());
    }
}

impl WeakTransport {
    /// Like [`peer`](super::ClusterTransport::peer), but also for the node's own address.
    pub(crate) fn peer_or_self(&self, address: &Address) -> Result<Peer, PeerError> {
        self.recent_core_of(address).map(|core| self.handle_of(core))
    }

    #[inline]
    pub(crate) fn handle_of(&self, core: Arc<PeerCore>) -> Peer {
        Peer::made_in(core, self.made_in.clone())
    }

    pub(crate) fn core_of(&self, address: &Address) -> Result<Arc<PeerCore>, PeerError> {
        let inner = self.upgrade_inner().ok_or(PeerError::ShuttingDown)?;
        if *address == inner.node.address {
            let loopback = inner
                .loopback
                .get_or_init(|| inner.node.is_running().then(|| Loopback::start(&inner))?);
            Ok(Arc::clone(&loopback.as_ref().ok_or(PeerError::ShuttingDown)?.peers[0].core))
        } else {
            inner.registry.peer(address)
        }
    }
}
