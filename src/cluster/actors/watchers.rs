//! The watched side of death watch: which actors of other nodes watch the exposed actors.

use std::collections::{HashMap, HashSet};

use tokio::time::Instant;

use super::exposure::{Exposed, ExposureId};
use super::{ActorsCore, TERMINATED};
use crate::transport::ClusterTransport;
use crate::wire::address::{Address, Incarnation};

pub(super) type Watchers = HashMap<Address, WatchingNode>;

pub(super) struct WatchingNode {
    process: Option<Incarnation>,
    /// When it last sent a request, or was last seen connected.
    seen: Instant,
    /// The paths of its watchers, by the actor that they watch.
    watchers: HashMap<ExposureId, HashSet<String>>,
}

impl ActorsCore {
    /// Returns `false` if the actor has stopped already.
    pub(super) fn add_watcher(&self, actor: &Exposed, from: &Address, watcher: &str) -> bool {
        self.start_monitor();
        let peer = self.transport.upgrade().and_then(|transport| transport.known_peer(from));
        let process = peer.and_then(|peer| peer.presence().process);
        let mut nodes = self.watchers.lock();
        // Under the lock, so that either this or the actor's end tells the watcher.
        if actor.is_retired() {
            return false;
        }
        let new = || WatchingNode { process, seen: Instant::now(), watchers: HashMap::new() };
        let node = nodes.entry(from.clone()).or_insert_with(new);
        if node.process != process {
            *node = new();
        }
        node.seen = Instant::now();
        node.watchers.entry(actor.id).or_default().insert(watcher.into());
        true
    }

    pub(super) fn remove_watcher(&self, actor: ExposureId, from: &Address, watcher: &str) {
        let mut nodes = self.watchers.lock();
        let Some(node) = nodes.get_mut(from) else { return };
        let Some(watchers) = node.watchers.get_mut(&actor) else { return };
        watchers.remove(watcher);
        if watchers.is_empty() {
            node.watchers.remove(&actor);
        }
    }

    /// The actor at `path` has stopped.
    pub(super) fn tell_watchers(&self, actor: ExposureId, path: &str) {
        let mut nodes = self.watchers.lock();
        let take = |(address, node): (&Address, &mut WatchingNode)| {
            Some((address.clone(), node.watchers.remove(&actor)?))
        };
        let watching = Vec::from_iter(nodes.iter_mut().filter_map(take));
        drop(nodes);
        for (address, watchers) in watching {
            for watcher in watchers {
                self.remote(&address, &watcher).notify(TERMINATED, path);
            }
        }
    }

    /// Forgets the watchers of processes that have ended, or have been away for `retention`. One that comes back repeats its watches.
    pub(super) fn check_watching_nodes(&self, transport: &ClusterTransport) {
        self.watchers.lock().retain(|address, node| {
            if *address != self.own {
                let Some(peer) = transport.known_peer(address) else { return false };
                let presence = peer.presence();
                if presence.process != node.process || presence.is_quarantined {
                    return false;
                }
                if !presence.is_connected {
                    return node.seen.elapsed() < self.node.config.retention;
                }
            }
            node.seen = Instant::now();
            !node.watchers.is_empty()
        });
    }
}
