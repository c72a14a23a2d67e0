//! Death watch: which actors of other nodes are watched by actors of this node.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_core::actor::{ActorPath, ActorRef, UntypedActorRef};
use tokio::time::{Instant, sleep_until};

use super::{Inner, RemoteActor, SelectionError, UNWATCH, WATCH};
use crate::adapters::atomr::lost_peer;
use crate::error::AssociationError;
use crate::telemetry::event::Event;
use crate::telemetry::stats::PeerState;
use crate::transport::{ClusterTransport, Events};
use crate::util::tasks::Pulse;
use crate::wire::address::{Address, Incarnation};

#[derive(Default)]
pub(super) struct Watches {
    nodes: HashMap<Address, WatchedNode>,
    /// Whether the task runs that looks after the nodes.
    looked_after: bool,
}

#[derive(Default)]
struct WatchedNode {
    /// Since when the node cannot be reached.
    lost: Option<Instant>,
    /// By the paths of the watched actor and of the watcher, without addresses.
    watches: HashMap<(String, String), Watch>,
}

impl WatchedNode {
    fn is_connected_with(&mut self, process: Incarnation) {
        for watch in self.watches.values_mut() {
            watch.process.get_or_insert(process);
        }
    }
}

struct Watch {
    watcher: UntypedActorRef,
    watcher_has_stopped: Box<dyn Fn() -> bool + Send>,
    target: RemoteActor,
    /// The process that has the actor. `None` until the node is connected, because the request may reach the next process.
    process: Option<Incarnation>,
}

impl Watch {
    fn request(&self) {
        self.target.notify(WATCH, Some(&self.watcher.path().to_string_without_address()));
    }

    /// Whether the actor was in a process before `next`.
    fn is_before(&self, next: Incarnation) -> bool {
        self.process.is_some_and(|process| process < next)
    }

    fn terminated(self) {
        // In spite of its name, this passes `Terminated` to the watcher itself.
        self.watcher.notify_watchers(self.target.path);
    }
}

impl Inner {
    pub(super) fn watch<M: Send + 'static>(
        self: &Arc<Self>,
        watcher: &ActorRef<M>,
        target: &ActorPath,
    ) -> Result<(), SelectionError> {
        let address = Address::try_from(&target.address).map_err(SelectionError::Address)?;
        let target = self.remote(&address, &target.to_string_without_address());
        target.peer()?;
        let paths = (target.target.clone(), watcher.path().to_string_without_address());
        let typed = watcher.clone();
        let watch = Watch {
            watcher: watcher.as_untyped(),
            watcher_has_stopped: Box::new(move || typed.is_terminated()),
            target,
            process: self.transport.upgrade().and_then(|node| connected(&node, &address)),
        };
        let mut watched = self.watches.lock();
        if !watched.looked_after
            && let Some(transport) = self.transport.upgrade()
        {
            watched.looked_after = true;
            let patience = self.node.config.idle_timeout;
            let task = look_after(Arc::downgrade(self), transport.events(), patience);
            self.node.runtime.spawn(task);
        }
        watch.request();
        let watches = &mut watched.nodes.entry(address).or_default().watches;
        // An actor that watches again still wants to hear of the actor that was there before.
        let before = watches.get(&paths).and_then(|before| before.process);
        watches.insert(paths, Watch { process: before.or(watch.process), ..watch });
        Ok(())
    }

    pub(super) fn unwatch(&self, watcher: &ActorPath, target: &ActorPath) {
        let Ok(address) = Address::try_from(&target.address) else { return };
        let watcher = watcher.to_string_without_address();
        let paths = (target.to_string_without_address(), watcher);
        if let Some(watch) = self.remove(&address, &paths) {
            watch.target.notify(UNWATCH, Some(&paths.1));
        }
    }

    /// Tells the watcher that the actor at the path `actor` on `node` has stopped.
    pub(super) fn terminated(&self, node: &Address, actor: &str, watcher: &str) {
        if let Some(watch) = self.remove(node, &(actor.into(), watcher.into())) {
            watch.terminated();
        }
    }

    fn remove(&self, node: &Address, paths: &(String, String)) -> Option<Watch> {
        let mut watched = self.watches.lock();
        let of_node = watched.nodes.get_mut(node)?;
        let watch = of_node.watches.remove(paths);
        if of_node.watches.is_empty() {
            watched.nodes.remove(node);
        }
        watch
    }

    /// Processes of `node` have ended, and their actors with them: those whose watches fulfil `ended`.
    fn processes_have_ended(&self, node: &Address, ended: impl Fn(&Watch) -> bool) {
        let mut watched = self.watches.lock();
        let Some(of_node) = watched.nodes.get_mut(node) else { return };
        let ended: Vec<_> = of_node.watches.extract_if(|_, watch| ended(watch)).collect();
        if of_node.watches.is_empty() {
            watched.nodes.remove(node);
        }
        drop(watched);
        ended.into_iter().for_each(|(_, watch)| watch.terminated());
    }

    /// Treats a node as dead if it could not be reached for `patience`. Repeats the watch requests to the other nodes,
    /// except those that are being dialled. This keeps connections open or reopens them, so that a dead node is noticed.
    /// `gap`: how long this process stood still since the last check.
    fn check(&self, patience: Duration, gap: Duration) {
        let Some(transport) = self.transport.upgrade() else { return };
        let mut dead = Vec::new();
        let mut watched = self.watches.lock();
        for (address, node) in &mut watched.nodes {
            node.watches.retain(|(_, watcher), watch| {
                let stopped = (watch.watcher_has_stopped)();
                if stopped {
                    watch.target.notify(UNWATCH, Some(watcher));
                }
                !stopped
            });
            let lost = lost_peer(&transport, address);
            node.lost =
                lost.as_ref().map(|_| node.lost.map_or_else(Instant::now, |since| since + gap));
            if node.lost.is_some_and(|since| since.elapsed() >= patience) {
                dead.push((address.clone(), None));
                continue;
            }
            let present = connected(&transport, address);
            if let Some(present) = present {
                // Most often events have said so before. But they may be missed.
                node.is_connected_with(present);
                dead.push((address.clone(), Some(present)));
            }
            if lost.is_none_or(|peer| peer.state != PeerState::Connecting) {
                node.watches.values().for_each(Watch::request);
            }
        }
        watched.nodes.retain(|_, node| !node.watches.is_empty());
        drop(watched);
        for (node, present) in &dead {
            self.processes_have_ended(node, |watch| {
                present.is_none_or(|next| watch.is_before(next))
            });
        }
    }
}

/// The process of a node that is connected.
fn connected(transport: &ClusterTransport, node: &Address) -> Option<Incarnation> {
    let peer = transport.peer_stats(node)?;
    peer.incarnation.filter(|_| peer.state == PeerState::Connected)
}

/// Ends with the node, or with the last user of `actors`.
async fn look_after(actors: Weak<Inner>, mut events: Events, patience: Duration) {
    let (mut check, mut pulse) = (Instant::now() + patience / 4, Pulse::new());
    loop {
        let event = tokio::select! {
            event = events.recv() => event,
            () = sleep_until(check) => {
                let Some(actors) = actors.upgrade() else { return };
                actors.check(patience, pulse.beat(patience / 4));
                check = Instant::now() + patience / 4;
                continue;
            }
        };
        let Some(actors) = actors.upgrade() else { return };
        match event {
            None => return,
            Some(Event::PeerRestarted { peer, old, new }) => {
                let has_ended = |watch: &Watch| watch.process == Some(old) || watch.is_before(new);
                actors.processes_have_ended(&peer, has_ended);
            }
            Some(Event::PeerUp { peer, incarnation, .. }) => {
                if let Some(node) = actors.watches.lock().nodes.get_mut(&peer) {
                    node.is_connected_with(incarnation);
                }
            }
            Some(Event::PeerDown { peer, reason: AssociationError::Goodbye }) => {
                // The next process may be there already, and an actor of it may be watched.
                let present = actors.transport.upgrade().and_then(|node| connected(&node, &peer));
                let has_left = |watch: &Watch| watch.process.is_some() && watch.process != present;
                actors.processes_have_ended(&peer, has_left);
            }
            Some(Event::PeerQuarantined { peer, .. }) => {
                actors.processes_have_ended(&peer, |_| true);
            }
            Some(_) => {}
        }
    }
}
