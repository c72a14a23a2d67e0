//! Accepts connections, and starts a driver for each peer.

pub(crate) mod admission;
pub(crate) mod discovery;

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use self::admission::{Backlog, Handshakes, Queued, Slot};
use self::discovery::Discovery;
use crate::backend::{Backend, BackendLink, DynLink, Incoming};
use crate::connection::caught;
use crate::connection::driver::Driver;
use crate::connection::hello;
use crate::connection::hub::Hub;
use crate::connection::input::DriverInput;
use crate::connection::registry::Registry;
use crate::error::{AssociationError, PeerError};
use crate::messaging::handlers::Handlers;
use crate::node_state::{NodeState, Phase};
use crate::peer::{Origin, PeerCore};
use crate::telemetry::event::Event;
use crate::util::standby::time::{sleep, timeout_at};
use crate::util::standby::{cover, cover_on};
use crate::wire::address::Address;

/// The error of a connection that has sent no hello yet when another host gets its slot.
const TAKEN_AWAY: &str =
    "handshake evicted: the limit is reached, and its host has the most in flight";

/// The least time that the dead letters' hook gets for the last tells, even after the shutdown's deadline.
const GIVE_BACK: Duration = Duration::from_millis(50);

/// How many inputs may wait for one driver. If there are more, their senders wait.
const DRIVER_INBOX: usize = 64;

impl<B: Backend> Hub<B> {
    /// Starts the node's tasks on its runtime; returns the register of its peers, and the way to find seeds.
    pub(crate) fn start(
        node: &Arc<NodeState>,
        handlers: &Arc<Handlers>,
        backend: Arc<B>,
        parent: Option<&Registry>,
    ) -> (Arc<Registry>, Weak<dyn Discovery>) {
        let hub = Arc::new_cyclic(|hub: &Weak<Self>| {
            let (hub, node, handlers) = (hub.clone(), Arc::clone(node), Arc::clone(handlers));
            let start_driver = move |peer| spawn_driver(&hub, peer);
            let registry = Registry::new(&node, &handlers.pipeline, parent, start_driver);
            let (inboxes, redials) = Default::default();
            Self { node, registry, handlers, backend, inboxes, redials }
        });
        let registry = Arc::clone(&hub.registry);
        let discovery = Arc::downgrade(&hub);
        node.runtime.spawn(cover_on(&node.runtime, run(hub)));
        (registry, discovery)
    }

    /// Waits until the dead letters' hook has taken all lost tells, or the shutdown's deadline has passed.
    async fn give_back_lost_tells(&self) {
        let Phase::Closing { deadline } = *self.node.phase.borrow() else { return };
        let limit = Instant::from_std(deadline).max(Instant::now() + GIVE_BACK);
        if timeout_at(limit, self.registry.dead_letters.given_back()).await.is_err() {
            tracing::warn!(
                "the shutdown deadline passed while the dead letter hook was still running"
            );
        }
    }

    /// Lets a connection wait for a slot, but not until its dialler may have timed out.
    async fn queue(self: Arc<Self>, incoming: B::Incoming, queued: Queued, handshakes: Handshakes) {
        let slot = tokio::select! {
            biased;
            () = self.node.shutting_down() => return incoming.defer(),
            () = sleep(self.node.config.dial_timeout / 2) => return incoming.defer(),
            slot = queued.acquire(&handshakes, incoming.origin()) => slot,
        };
        // Boxed, to keep waiting connections small.
        Box::pin(self.incoming(incoming, slot)).await;
    }

    /// Completes an incoming connection, reads its hello, and hands it over to its peer's driver.
    async fn incoming(&self, incoming: B::Incoming, mut slot: Slot) {
        let remote = incoming.remote();
        let candidate = tokio::select! {
            biased;
            candidate = hello::receive(&self.node, incoming) => candidate,
            () = slot.taken_away() => Err(AssociationError::Refused(TAKEN_AWAY.into())),
        };
        let candidate = match candidate {
            Ok(candidate) => Box::new(candidate),
            // The peer cancelled its own dial, or one of the two processes was replaced. That is no refusal.
            Err(error @ (AssociationError::Superseded | AssociationError::Reset)) => {
                return tracing::debug!(remote, %error, "incoming connection abandoned by the peer");
            }
            Err(error) => return self.node.refused(remote, error),
        };
        let peer = &candidate.hello.address;
        if candidate.hello.to == Address::any() {
            if !self.node.is_running() {
                return candidate.link.close(&AssociationError::ShuttingDown);
            }
            return tokio::select! {
                biased;
                () = discovery::respond(&self.node, &candidate.link, peer.clone()) => {}
                () = slot.taken_away() => {}
                () = self.node.shutting_down() => {}
            };
        }
        let certificate = candidate.link.certificate();
        let origin = slot.host().zip(certificate);
        let origin = origin.map(|(host, shown)| Origin { host, certificate: shown.fingerprint });
        // Kept until the link is handed over, so that the peer is not forgotten meanwhile.
        let known = if self.node.is_running() {
            self.registry.peer_from(peer, origin)
        } else {
            self.registry.get(peer).ok_or(PeerError::ShuttingDown)
        };
        let inbox_of = |peer: &Arc<PeerCore>| self.inboxes.get(&peer.address).map(|i| i.clone());
        let link = candidate.link.clone();
        let error = match known.as_ref().map(inbox_of) {
            Ok(Some(inbox)) => match inbox.send(Box::new(DriverInput::Incoming(candidate))).await {
                Ok(()) => return,
                Err(_) => AssociationError::ShuttingDown,
            },
            Err(e @ &(PeerError::TooMany { .. } | PeerError::TooManyOfOne { .. })) => {
                let error = AssociationError::Refused(e.to_string());
                self.node.refused(remote, error.clone());
                error
            }
            Ok(None) | Err(_) => AssociationError::ShuttingDown,
        };
        link.close(&error);
    }
}

fn spawn_driver<B: Backend>(hub: &Weak<Hub<B>>, peer: Arc<PeerCore>) {
    let Some(hub) = hub.upgrade() else { return };
    let (inbox, inputs) = mpsc::channel(DRIVER_INBOX);
    hub.inboxes.insert(peer.address.clone(), inbox.clone());
    let runtime = hub.node.runtime.clone();
    // Subscribe before the task starts, because the node ends only after its last subscriber.
    let phase = hub.node.phase.subscribe();
    runtime.spawn(cover_on(&runtime, Driver::new(hub, peer, inbox, inputs).run(phase)));
}

/// The node's main task. Accepts connections, waits until all drivers have ended, and then ends the node.
async fn run<B: Backend>(hub: Arc<Hub<B>>) {
    if caught(|| accept(&hub)).await.is_err() {
        // Accepting has panicked. Close the node, because one that accepts no connections must not look alive.
        hub.node.close_now();
    }
    // Close the backend last, because the drivers say goodbye over it.
    hub.node.phase.closed().await;
    hub.give_back_lost_tells().await;
    hub.backend.close().await;
    hub.node.end();
    hub.handlers.end();
}

/// Accepts connections until the node closes, or its socket fails.
async fn accept<B: Backend>(hub: &Arc<Hub<B>>) -> Result<(), AssociationError> {
    let _running = hub.node.phase.subscribe();
    let (handshakes, backlog) = (Handshakes::default(), Backlog::new());
    loop {
        let next = async {
            let incoming = hub.backend.accept().await?;
            // While this waits for a slot, other connections wait too. If they are too many, the backend drops
            // some.
            Some((handshakes.acquire(incoming.origin()).await, incoming))
        };
        let next = tokio::select! {
            biased;
            _ = hub.node.closing() => return Ok(()),
            next = next => next,
        };
        match next {
            Some((Some(slot), incoming)) => {
                let hub = Arc::clone(hub);
                tokio::spawn(cover(async move { hub.incoming(incoming, slot).await }));
            }
            Some((None, incoming)) => match backlog.join() {
                Some(queued) => {
                    tokio::spawn(cover(Arc::clone(hub).queue(
                        incoming,
                        queued,
                        handshakes.clone(),
                    )));
                }
                None => incoming.defer(),
            },
            None => {
                tracing::error!(
                    address = %hub.node.address,
                    "the node's socket has failed: it can no longer send or receive"
                );
                hub.node.emit(Event::SocketFailed);
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Handle;
    use tokio::task::yield_now;
    use tokio::time::timeout;

    use super::*;
    use crate::backend::in_process::{InProcessBackend, InProcessNetwork};
    use crate::config::Config;
    use crate::connection::association::LinkId;

    const LIMIT: Duration = Duration::from_secs(20);

    fn hub(network: &InProcessNetwork, host: &str) -> Arc<Hub<InProcessBackend>> {
        let address = Address::new("sys", host, 1).unwrap();
        let config = Config::builder("sys").build().unwrap();
        let backend = InProcessBackend::register(network, &address, 1 << 18).unwrap();
        let node = Arc::new(NodeState::new(address, config, Handle::current()));
        // Starts no drivers, because the test acts as the driver.
        let registry = Registry::new(&node, &Arc::default(), None, |_| {});
        let (handlers, backend) = (Handlers::new(), Arc::new(backend));
        let (inboxes, redials) = Default::default();
        Arc::new(Hub { node, registry, handlers, backend, inboxes, redials })
    }

    #[tokio::test]
    async fn a_peer_is_not_forgotten_while_something_is_on_its_way_to_its_driver() {
        let network = InProcessNetwork::new();
        let (a, b) = (hub(&network, "a"), hub(&network, "b"));
        let peer = b.registry.peer(&a.node.address).unwrap();
        let (inbox, mut inputs) = mpsc::channel(1);
        b.inboxes.insert(peer.address.clone(), inbox.clone());
        let waiting =
            DriverInput::Ended { link: LinkId::Dialled(1), reason: AssociationError::TimedOut };
        assert!(inbox.send(Box::new(waiting)).await.is_ok());
        assert!(!b.forget(&peer, &inbox, |held, _| held == 1 && inputs.is_empty()), "in the inbox");

        let dialler = Arc::clone(&a);
        let to = a.registry.peer(&b.node.address).unwrap();
        let dial = tokio::spawn(async move {
            hello::dial(&dialler.node, &*dialler.backend, &to, 1, Default::default(), |_| async {
                Ok(())
            })
            .await
            .err()
        });
        let incoming = b.backend.accept().await.unwrap();
        let slot = Handshakes::default().acquire(incoming.origin()).await.unwrap();
        let hub = Arc::clone(&b);
        let handed_over = tokio::spawn(async move { hub.incoming(incoming, slot).await });
        let on_its_way = async {
            while Arc::strong_count(&peer) < 3 {
                yield_now().await;
            }
        };
        timeout(LIMIT, on_its_way).await.expect("the task that hands the link over holds the peer");
        assert!(!b.forget(&peer, &inbox, |held, _| held == 1), "on its way");

        assert!(matches!(inputs.recv().await.as_deref(), Some(DriverInput::Ended { .. })));
        let candidate = timeout(LIMIT, inputs.recv()).await.expect("handed over");
        assert!(matches!(candidate.as_deref(), Some(DriverInput::Incoming(_))));
        handed_over.await.unwrap();
        drop(candidate);
        dial.await.unwrap();
        assert!(b.forget(&peer, &inbox, |held, _| held == 1 && inputs.is_empty()));
        assert!(b.registry.all().is_empty() && b.inboxes.is_empty());
    }
}
