//! The watching side of death watch: which actors of other nodes are watched by actors of this node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use atomr_core::actor::{ActorPath, ActorRef};
use tokio::time::Instant;

use super::{ActorsCore, RemoteActor, SelectionError, UNWATCH, WATCH};
use crate::error::AssociationError;
use crate::telemetry::event::{Event, LostReason};
use crate::telemetry::stats::PeerState;
use crate::transport::ClusterTransport;
use crate::wire::address::{Address, Incarnation};

/// atomr does not say when a watcher stops. So each check of a node looks at this many of its watches, and at two more for each new one.
const SWEPT_WATCHES: usize = 1024;

pub(super) type Watches = HashMap<Address, WatchedNode>;

/// The paths of the watched actor and of the watcher, without addresses.
type Paths = (String, String);

#[derive(Default)]
pub(super) struct WatchedNode {
    /// Since when the node cannot be reached.
    lost: Option<Instant>,
    /// The number of the association over which all watches were requested.
    association: u64,
    watches: BTreeMap<Paths, Watch>,
    /// Where the search for stopped watchers goes on, and how many watches were added since the last one.
    swept_to: Paths,
    added: usize,
}

struct Watch {
    watcher: Box<dyn Watcher>,
    target: Arc<RemoteActor>,
    /// The process that has the actor. `None` until the node is connected, because the request may reach the next process.
    process: Option<Incarnation>,
}

/// An actor or an entity that watches.
pub(crate) trait Watcher: Send + 'static {
    fn has_stopped(&self) -> bool;

    /// The actor at this path has stopped.
    fn on_terminated(&self, actor: ActorPath);
}

impl<M: Send + 'static> Watcher for ActorRef<M> {
    fn has_stopped(&self) -> bool {
        self.is_terminated()
    }

    fn on_terminated(&self, actor: ActorPath) {
        // In spite of its name, this passes `Terminated` to the watcher itself.
        self.as_untyped().notify_watchers(actor);
    }
}

/// A node's present connection.
struct Connection {
    process: Incarnation,
    association: u64,
}

impl WatchedNode {
    fn is_connected_with(&mut self, process: Incarnation) {
        for watch in self.watches.values_mut() {
            watch.process.get_or_insert(process);
        }
    }

    fn remove_stopped_watchers(&mut self) {
        let count = SWEPT_WATCHES + 2 * std::mem::take(&mut self.added);
        let mut rest = self.watches.range(std::mem::take(&mut self.swept_to)..);
        let stopped = rest.by_ref().take(count).filter(|(_, watch)| watch.watcher.has_stopped());
        let stopped = Vec::from_iter(stopped.map(|(paths, _)| paths.clone()));
        self.swept_to = rest.next().map(|(paths, _)| paths.clone()).unwrap_or_default();
        for paths in stopped {
            if let Some(watch) = self.watches.remove(&paths) {
                watch.target.notify(UNWATCH, &paths.1);
            }
        }
    }

    fn request(&self, count: usize) {
        for ((_, watcher), watch) in self.watches.iter().take(count) {
            watch.target.notify(WATCH, watcher);
        }
    }

    fn take(&mut self, has_ended: impl Fn(&Watch) -> bool) -> Vec<Watch> {
        let (ended, rest): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.watches).into_iter().partition(|(_, watch)| has_ended(watch));
        self.watches = rest;
        ended.into_values().collect()
    }
}

impl Watch {
    /// Whether the actor was in another process than the `present` one.
    fn has_outlived(&self, present: Incarnation) -> bool {
        self.process.is_some_and(|process| process != present)
    }

    fn terminated(self) {
        self.watcher.on_terminated(self.target.path.clone());
    }
}

impl ActorsCore {
    /// `name` is the path of the `watcher`, without the address.
    pub(crate) fn watch(
        &self,
        watcher: impl Watcher,
        name: String,
        target: &ActorPath,
    ) -> Result<(), SelectionError> {
        let address = Address::try_from(&target.address).map_err(SelectionError::Address)?;
        let target = Arc::new(self.remote(&address, &target.to_string_without_address()));
        let associations = match target.local {
            Some(_) => 0,
            None => target.peer()?.presence().associations,
        };
        self.start_monitor();
        let connection = self.connection(&address);
        let paths = (target.target.clone(), name);
        let mut nodes = self.watches.lock();
        let association = associations + u64::from(connection.is_none());
        let node =
            nodes.entry(address).or_insert(WatchedNode { association, ..Default::default() });
        // An actor that watches again still wants to hear of the actor that was there before.
        let before = node.watches.get(&paths).and_then(|before| before.process);
        let watch = Watch {
            watcher: Box::new(watcher),
            target: Arc::clone(&target),
            process: before.or(connection.map(|connection| connection.process)),
        };
        node.watches.insert(paths.clone(), watch);
        node.added += 1;
        // An actor of this node responds at once, which takes the lock.
        drop(nodes);
        target.notify(WATCH, &paths.1);
        Ok(())
    }

    pub(crate) fn unwatch(&self, watcher: String, target: &ActorPath) {
        let Ok(address) = Address::try_from(&target.address) else { return };
        let paths = (target.to_string_without_address(), watcher);
        if let Some(watch) = self.remove(&address, &paths) {
            watch.target.notify(UNWATCH, &paths.1);
        }
    }

    /// Tells the watcher that the actor at the path `actor` on `node` has stopped.
    pub(super) fn terminated(&self, node: &Address, actor: &str, watcher: &str) {
        if let Some(watch) = self.remove(node, &(actor.into(), watcher.into())) {
            watch.terminated();
        }
    }

    fn remove(&self, node: &Address, paths: &Paths) -> Option<Watch> {
        let mut nodes = self.watches.lock();
        let of_node = nodes.get_mut(node)?;
        let watch = of_node.watches.remove(paths);
        if of_node.watches.is_empty() {
            nodes.remove(node);
        }
        watch
    }

    /// Processes of `node` have ended, and their actors with them: those whose watches fulfil `has_ended`.
    fn processes_have_ended(&self, node: &Address, has_ended: impl Fn(&Watch) -> bool) {
        let mut nodes = self.watches.lock();
        let Some(of_node) = nodes.get_mut(node) else { return };
        let ended = of_node.take(has_ended);
        if of_node.watches.is_empty() {
            nodes.remove(node);
        }
        drop(nodes);
        ended.into_iter().for_each(Watch::terminated);
    }

    /// Treats a node as dead if it could not be reached for `idle_timeout`, unless it is a member. Repeats a request to each other node, which keeps its
    /// connection open or reopens it, so that its death is noticed. `pause`: how long this process was paused since the last check.
    pub(super) fn check_watched_nodes(&self, transport: &ClusterTransport, pause: Duration) {
        let mut ended = Vec::new();
        let mut nodes = self.watches.lock();
        for (address, node) in nodes.iter_mut() {
            node.remove_stopped_watchers();
            if *address == self.own {
                continue;
            }
            let lost = transport.lost_peer(address);
            node.lost =
                lost.as_ref().map(|_| node.lost.map_or_else(Instant::now, |since| since + pause));
            if node.lost.is_some_and(|since| since.elapsed() >= self.node.config.idle_timeout)
                && !self.members.lock().contains(address)
            {
                ended.append(&mut node.take(|_| true));
                continue;
            }
            match self.connection(address) {
                Some(it) if it.association == node.association => node.request(1),
                // After a reconnect, the other node may have forgotten the watches.
                Some(Connection { process, association, .. }) => {
                    node.association = association;
                    // Most often events have said so before. But they may be missed.
                    ended.append(&mut node.take(|watch| watch.has_outlived(process)));
                    node.is_connected_with(process);
                    node.request(usize::MAX);
                }
                None if lost.is_some_and(|peer| peer.state == PeerState::Connecting) => {}
                None => node.request(1),
            }
        }
        nodes.retain(|_, node| !node.watches.is_empty());
        drop(nodes);
        ended.into_iter().for_each(Watch::terminated);
    }

    pub(super) fn on_event(&self, event: Event) {
        match event {
            Event::PeerRestarted { peer, old, new } => {
                let has_ended =
                    |watch: &Watch| watch.process.is_some_and(|it| it == old || it < new);
                self.processes_have_ended(&peer, has_ended);
            }
            Event::PeerUp { peer, incarnation, .. } => {
                if let Some(node) = self.watches.lock().get_mut(&peer) {
                    node.is_connected_with(incarnation);
                }
            }
            Event::PeerDown { peer, reason: AssociationError::Goodbye } => {
                // The next process may be there already, and an actor of it may be watched.
                let present = self.connection(&peer).map(|connection| connection.process);
                let has_left = |watch: &Watch| watch.process.is_some() && watch.process != present;
                self.processes_have_ended(&peer, has_left);
            }
            Event::PeerQuarantined { peer, .. } => self.processes_have_ended(&peer, |_| true),
            // In both cases the next check repeats all requests.
            Event::TellsLost { peer, reason: LostReason::Expired, .. } => {
                self.watches.lock().entry(peer).and_modify(|node| node.association = 0);
            }
            Event::Missed { .. } => {
                self.watches.lock().values_mut().for_each(|it| it.association = 0)
            }
            _ => {}
        }
    }

    fn connection(&self, node: &Address) -> Option<Connection> {
        let presence = self.transport.upgrade()?.known_peer(node)?.presence();
        if !presence.is_connected {
            return None;
        }
        Some(Connection { process: presence.process?, association: presence.associations })
    }
}
