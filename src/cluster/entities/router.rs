//! [`Router`]: this node's [routes](Route) to entities, and the owners that they lead to.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use tokio::sync::Notify;

use super::Region;
use super::delivery::Envelope;
use super::link::Link;
use super::naming;
use super::route::Route;
use crate::cluster::entities::placement::{Key, KindId, Placement, ProcessId};
use crate::error::CallError;
use crate::util::sharded_map::ShardedMap;
use crate::util::sync::{Mutex, RwLock};
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::Return;

#[derive(Default)]
pub(super) struct Router {
    /// Those that have a reference or messages, and some that had.
    routes: Mutex<ShardedMap<Arc<str>, Arc<Route>>>,
    pub(super) map: RwLock<Map>,
    /// Notified after the map has changed, and when the host closes.
    pub(super) changed: Notify,
    /// The links of earlier epochs, which live while a route still waits for its messages there.
    past: Mutex<Vec<Weak<Link>>>,
    /// Each message that a route holds has a clone.
    pub(super) held: Arc<()>,
    /// Why a client knows no member.
    pub(super) why_no_placement: Mutex<Option<String>>,
    /// For each kind that this node has declared but does not host, the role that it lacks.
    pub(super) roles: Mutex<BTreeMap<KindId, String>>,
}

/// Where messages go now.
#[derive(Default)]
pub(super) struct Map {
    placement: Arc<Placement>,
    links: BTreeMap<ProcessId, Arc<Link>>,
    /// Whether no further placement will come, because this node is no member any more.
    pub(super) is_final: bool,
    /// Whether this member hands its entities over.
    pub(super) is_leaving: bool,
}

impl Map {
    pub(super) fn link(&self, key: Key) -> Option<&Arc<Link>> {
        self.links.get(&self.placement.owner(key)?.process)
    }

    /// Whether the owner of `key` is leaving, so that no other member could take the key.
    pub(super) fn has_last_owner(&self, key: Key) -> bool {
        self.placement
            .owner(key)
            .is_some_and(|owner| self.placement.leaving.contains(&owner.process))
    }
}

impl Router {
    /// `path` must be that of an entity.
    pub(super) fn route(&self, path: &str) -> Arc<Route> {
        let mut routes = self.routes.lock();
        if let Some(route) = routes.get(path) {
            return Arc::clone(route);
        }
        let route = Arc::new(Route::new(path));
        routes.prune_for(&route.path, |route| Arc::strong_count(route) > 1 || !route.is_idle());
        routes.get_or_insert_with(Arc::clone(&route.path), || Arc::clone(&route));
        route
    }

    /// In a fixed order, so that a simulation repeats.
    fn routes(&self) -> Vec<Arc<Route>> {
        let mut routes = Vec::from_iter(self.routes.lock().values().cloned());
        routes.sort_by_cached_key(|route| route.key.digest());
        routes
    }

    /// The error for a message that has waited on `route` in vain.
    pub(super) fn why_no_owner(&self, route: &Route) -> CallError {
        let map = self.map.read();
        if let Some(link) = map.link(route.key) {
            return CallError::NotConnected(link.peer.presence().why_unreachable);
        }
        if map.placement.members.is_empty() {
            let cause = self.why_no_placement.lock().clone();
            return CallError::Unavailable(
                cause.unwrap_or("this node has not joined a cluster".into()),
            );
        }
        let name = naming::split(&route.path).map_or("", |(name, _)| name);
        CallError::Unavailable(match self.roles.lock().get(&route.key.kind) {
            Some(role) => format!("no member with the role {role:?} hosts the kind {name:?}"),
            None => format!("no member hosts the kind {name:?}"),
        })
    }

    pub(super) fn begin_leaving(&self) {
        self.map.write().is_leaving = true;
        self.changed.notify_waiters();
    }

    pub(super) fn is_in_use(&self) -> bool {
        !self.routes.lock().is_empty()
    }

    pub(super) fn buffered(&self) -> u64 {
        Arc::strong_count(&self.held) as u64 - 1
    }

    pub(super) fn on_placement(&self, region: &Region, placement: &Arc<Placement>, is_final: bool) {
        self.update_map(region, placement, is_final);
        let routes = self.routes();
        let is_stale =
            |link: &Link| link.epoch != placement.epoch || !placement.hosts.contains(&link.owner);
        for route in &routes {
            route.close_if(region, is_stale);
        }
        if !is_final {
            self.abandon_former_hosts(region, placement, &routes);
        }
        for route in &routes {
            route.resume(region);
        }
        self.changed.notify_waiters();
    }

    fn update_map(&self, region: &Region, placement: &Arc<Placement>, is_final: bool) {
        let mut map = self.map.write();
        let mut past = self.past.lock();
        past.retain(|link| link.strong_count() > 0);
        if (placement.cluster, placement.epoch) != (map.placement.cluster, map.placement.epoch) {
            past.extend(std::mem::take(&mut map.links).values().map(Arc::downgrade));
            for owner in placement.owners.values().flatten() {
                if !map.links.contains_key(&owner.process)
                    && let Ok(peer) = region.actors.transport.peer_or_self(&owner.address)
                {
                    let link = Link::new(owner.process, placement.epoch, peer, region);
                    map.links.insert(owner.process, Arc::new(link));
                }
            }
        }
        map.placement = Arc::clone(placement);
        map.is_final = is_final;
    }

    /// Stops waiting for members whose entities others have taken over. What was never sent to them goes to the new owners.
    fn abandon_former_hosts(&self, region: &Region, placement: &Placement, routes: &[Arc<Route>]) {
        // This node itself returns all that it has not handled.
        let is_gone = |link: &Link| {
            !placement.hosts.contains(&link.owner) && Some(link.owner) != placement.own
        };
        let gone = Vec::from_iter(self.past_links().into_iter().filter(|link| is_gone(link)));
        for link in &gone {
            let mut unsent = BTreeMap::<_, Vec<_>>::new();
            let take = |tell: &RemoteTellRef<'_>| {
                let Some(Envelope { header, owner, .. }) = Envelope::of(tell) else { return false };
                if owner != link.header() || header.is_withdrawn || header.returned.is_some() {
                    return false;
                }
                let held = region.hold(tell.manifest, tell.payload);
                unsent.entry(tell.target_path.to_owned()).or_default().push(held);
                true
            };
            link.peer.mailboxes().recall_unsent(take);
            for (path, held) in unsent {
                self.route(&path).hold_first(region, held);
            }
        }
        if !gone.is_empty() {
            for route in routes {
                route.abandon_if(is_gone);
            }
        }
    }

    fn past_links(&self) -> Vec<Arc<Link>> {
        self.past.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Whether all messages of earlier epochs to `owner` are settled.
    pub(super) fn is_flushed(&self, owner: ProcessId) -> bool {
        self.past.lock().iter().all(|link| link.upgrade().is_none_or(|link| link.owner != owner))
    }

    /// Waits until the messages so far are handled or lost.
    pub(super) async fn settled(&self) {
        let routes = self.routes();
        join_all(routes.iter().filter(|route| !route.is_idle()).map(|route| route.settled())).await;
    }

    pub(super) fn on_returned(&self, region: &Region, envelope: &Envelope<'_>, cause: Return<'_>) {
        let path = envelope.tell.target_path;
        let is_own = envelope.owner.sender == region.node.incarnation.0;
        if is_own && naming::split(path).is_some() {
            self.route(path).on_returned(region, envelope, cause);
        }
    }
}
