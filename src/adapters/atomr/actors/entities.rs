//! Entities: one actor for each key, on whichever member [owns](crate::adapters::atomr::placement) that key.
//!
//! A message to an entity is a tell to its owner, with a `tag` that names the placement by which it was sent. An owner never
//! forwards a message. It returns one that it cannot take, and the sender sends that to the next owner before any later one.
//!
//! * `entity` is what an application implements, and `reference` what it sends with. `naming` makes an entity's path.
//! * On the sending side, each entity has a `route`, with a `link` to its owner and the messages that are `held`. The `router` has all routes.
//! * On the owner, each entity has a `slot` with a `delivery` for each message, and a task that runs its `life`. The `host` has all slots.

mod delivery;
mod entity;
mod held;
mod host;
mod life;
mod link;
mod naming;
mod reference;
mod route;
mod router;
mod slot;
mod tag;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

pub use self::entity::{Entity, EntityKind, Instance, StartFailure};
use self::host::Host;
use self::life::Kind;
pub use self::naming::EntityError;
pub use self::reference::{Entities, EntityRef};
use self::router::Router;
use self::tag::Direction;
pub(super) use self::tag::Tag;
use super::{Inner, RemoteActors};
use crate::adapters::atomr::placement::{Handover, KindId, Placement, ProcessId};
use crate::messaging::sink::{Arrival, Undelivered};
use crate::telemetry::stats::EntityStats;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;

/// A node's part in its cluster's entities.
#[derive(Default)]
pub(super) struct State {
    host: Host,
    router: Router,
    /// Has a permit when the membership should look at [`Region::kinds`] and [`Region::handovers`] again.
    news: Arc<Notify>,
}

impl Inner {
    pub(super) fn receive_for_entity(
        &self,
        arrival: Arrival<'_>,
        tell: &RemoteTellRef<'_>,
        tag: Tag,
    ) -> Result<(), Undelivered> {
        match tag.direction {
            Direction::ToOwner => return self.entities.host.receive(self, arrival, tell, tag),
            Direction::Returned => self.entities.router.on_returned(self, tell, tag),
            Direction::Void => {}
        }
        Ok(())
    }
}

/// A [`Cluster`](crate::atomr::Cluster)'s handle to the entities of its node.
#[derive(Clone)]
pub(crate) struct Region(Arc<Inner>);

impl RemoteActors {
    pub(crate) fn region(&self) -> Region {
        Region(Arc::clone(&self.inner))
    }
}

impl Region {
    /// Declares a kind of entity. Unless this node `is_host`, it only sends.
    pub(crate) fn declare<E, F>(
        &self,
        EntityKind { name, idle_timeout, .. }: EntityKind,
        (is_host, is_singleton): (bool, bool),
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Result<Entities<E::Msg>, EntityError>
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let path = naming::path(&name, "")?;
        if is_host {
            let kind = match is_singleton {
                true => Kind::new(Some(path.into()), Duration::MAX, start),
                false => Kind::new(None, idle_timeout, start),
            };
            self.0.entities.host.declare(&name, kind)?;
            self.0.entities.news.notify_one();
        }
        Ok(Entities::new(&self.0, name.into()))
    }

    /// `has_lease` says whether this member may start a handler now.
    pub(crate) fn start(
        &self,
        own: ProcessId,
        has_lease: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        self.0.entities.host.start(own, Box::new(has_lease));
    }

    /// Waits until [`kinds`](Self::kinds) or [`handovers`](Self::handovers) may have changed. Cancel-safe.
    pub(crate) async fn news(&self) {
        self.0.entities.news.notified().await;
    }

    /// Those that this node has declared as their host.
    pub(crate) fn kinds(&self) -> BTreeSet<KindId> {
        self.0.entities.host.kinds()
    }

    pub(crate) fn is_in_use(&self) -> bool {
        !self.kinds().is_empty() || self.0.entities.router.is_in_use()
    }

    /// Call this before a lease of the new view counts.
    pub(crate) fn on_placement(&self, placement: Placement) {
        let (State { host, router, news }, placement) = (&self.0.entities, Arc::new(placement));
        host.on_placement(&self.0, &placement);
        router.on_placement(&self.0, &placement, false);
        news.notify_one();
    }

    /// The lease may have been renewed.
    pub(crate) fn on_lease(&self) {
        self.0.entities.host.changed.notify_waiters();
    }

    /// Aborts all entities. A member that `has_left` goes on sending to the owners that it knows, until they return a message.
    pub(crate) fn on_membership_ended(&self, has_left: bool) {
        let State { host, router, .. } = &self.0.entities;
        let mut last =
            if has_left { Placement::clone(&host.placement()) } else { Placement::default() };
        let own = last.own.take();
        last.owners
            .values_mut()
            .for_each(|owners| owners.retain(|owner| Some(owner.process) != own));
        host.end(&self.0);
        router.on_placement(&self.0, &Arc::new(last), true);
    }

    /// What this member has to say to each other one.
    pub(crate) fn handovers(&self) -> Vec<(ProcessId, Handover)> {
        let State { host, router, .. } = &self.0.entities;
        let (placement, mut running) = host.running_for_others();
        let is_cleared = placement.host_since.is_some() && running.is_empty();
        let handover = |to| {
            let running = running.remove(&to).unwrap_or_default();
            let is_flushed = !placement.leaving.contains(&to) || router.is_flushed(to);
            let cleared = placement.own.filter(|_| is_cleared).into_iter().collect();
            (to, Handover { epoch: placement.epoch, running, is_flushed, cleared })
        };
        placement.others().map(|member| member.process).map(handover).collect()
    }

    /// Adds what this member has heard from the others to its `handover`.
    pub(crate) fn relay(&self, handover: &mut Handover) {
        handover.cleared.extend(self.0.entities.host.cleared(handover.epoch));
    }

    pub(crate) fn is_host(&self, member: ProcessId) -> bool {
        self.0.entities.host.placement().hosts.contains(&member)
    }

    pub(crate) fn on_handover(&self, from: ProcessId, handover: Handover) {
        self.0.entities.host.on_handover(from, handover);
    }

    /// Whether this member waits for a further handover from `member`.
    pub(crate) fn awaits(&self, member: ProcessId) -> bool {
        self.0.entities.host.awaits(member)
    }

    pub(crate) fn stats(&self) -> EntityStats {
        let State { host, router, .. } = &self.0.entities;
        let (live, moved) = host.counts();
        EntityStats { live, moved, buffered: router.buffered() }
    }

    /// Waits until a member that is leaving has no entity left, no message is on its way to one, and its own messages are handled.
    ///
    /// The others have `agreement` to choose the view that moves its entities, and `patience` to settle messages.
    pub(crate) async fn hand_over(self, agreement: Duration, patience: Duration) {
        let State { host, router, .. } = &self.0.entities;
        let has_moved = async {
            host.until(|| host.placement().host_since.is_none() || host.placement().is_leaving())
                .await;
            // The entities that no other member can take get this node's own messages first.
            router.settled().await;
        };
        let _ = timeout(agreement, has_moved).await;
        host.close();
        router.changed.notify_waiters();
        host.until(|| host.is_empty()).await;
        let is_flushed = || {
            let placement = host.placement();
            let mut awaited = placement.others().filter(|member| host.awaits(member.process));
            !placement.is_leaving() || !awaited.any(|member| self.is_reachable(&member.address))
        };
        let _ = timeout(patience, host.until(is_flushed)).await;
        // Only a member can follow an entity that returns a message. A shutdown has a deadline of its own.
        let mut settled = pin!(router.settled());
        if timeout(patience, &mut settled).await.is_err() && !self.0.node.is_running() {
            settled.await;
        }
    }

    fn is_reachable(&self, member: &Address) -> bool {
        self.0.transport.peer_or_self(member).is_ok_and(|peer| link::is_reachable(&peer))
    }
}
