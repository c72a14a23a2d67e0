//! Entities: one actor for each key, on whichever member owns that key by the `placement`.
//!
//! A message to an entity is a tell to its owner, with a header that names the placement by which it was sent. An owner never
//! forwards a message. It returns one that it cannot take, and the sender sends that to the next owner before any later one.
//!
//! * `entity` is what an application implements, and `reference` what it sends with. `naming` makes an entity's path.
//! * On the sending side, each entity has a `route`, with a `link` to its owner and the messages that are `held`. The `router` has all routes.
//! * On the owner, each entity has a `slot` with a `delivery` for each message, and a task that runs its `life`. The `host` has all slots.
//!   Its `claims` say which entities may still run elsewhere, and the `term` gives each instance its fencing number.
//! * The `kind` starts an instance, and `serving` runs it. An ask learns from `caller` which entity has made it.
//! * Without a message, a slot's `triggers` make an instance work, and a kind's `lister` makes one start. The `counters` are for operators.
//! * Under stress, `durations` sheds asks, `retries` brakes failed starts, and `residents` limits the entities' memory. The `hook_timer`
//!   cancels what hangs, and `interruptions` reports that.

mod caller;
mod claims;
mod counters;
mod delivery;
mod durations;
mod entity;
mod held;
mod hook_timer;
mod host;
mod interruptions;
mod kind;
mod life;
mod link;
mod naming;
pub(super) mod placement;
mod reference;
mod residents;
mod retries;
mod route;
mod router;
mod serving;
mod slot;
pub(crate) mod term;

use std::any::Any;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::sync::Notify;
use tokio::time::timeout;

pub(super) use self::claims::Handover;
pub use self::entity::Instance;
pub use self::entity::{Entity, EntityKind, StartFailure};
use self::host::Host;
use self::kind::Kind;
pub(super) use self::link::stays_unreachable;
pub use self::naming::EntityError;
use self::placement::{Key, KindId, Participant, Placement, ProcessId};
pub use self::reference::{Entities, EntityRef};
use self::router::Router;
pub use self::slot::triggers::Trigger;
use super::actors::ActorsCore;
use crate::error::CallError;
use crate::messaging::sink::{Arrival, RemoteMessageSink, TellSink, Undelivered};
use crate::node_state::NodeState;
use crate::telemetry::event::Interruption;
use crate::telemetry::stats::EntityStats;
use crate::wire::address::Address;
use crate::wire::frame::RemoteTellRef;
use crate::wire::mailbox::Header;

/// A node's part in its cluster's entities.
pub(crate) struct Region {
    this: Weak<Self>,
    actors: Arc<ActorsCore>,
    node: Arc<NodeState>,
    host: Host,
    router: Router,
    /// Has a permit when the membership should look at [`kinds`](Self::kinds) and [`handovers`](Self::handovers) again.
    news: Arc<Notify>,
    /// Why this node is no member any more, if that is not its shutdown.
    end_cause: OnceLock<String>,
}

/// How a node declares a kind of entity.
#[derive(Clone, Copy)]
pub(crate) struct Declaration {
    /// Otherwise the node only sends.
    pub(crate) is_host: bool,
    pub(crate) is_singleton: bool,
}

/// Takes the tells for entities, and passes on all others.
struct EntitySink {
    region: Arc<Region>,
    others: Arc<dyn RemoteMessageSink>,
}

impl RemoteMessageSink for EntitySink {
    fn deliver(&self, _: &Address, _: RemoteTellRef<'_>) {
        unreachable!("only the node has this sink, and it calls `deliver_or_return`")
    }

    fn deliver_or_return(
        &self,
        arrival: Arrival<'_>,
        tell: RemoteTellRef<'_>,
    ) -> Result<(), Undelivered> {
        let Some(envelope) = delivery::Envelope::of(&tell) else {
            return self.others.deliver_or_return(arrival, tell);
        };
        let region = &*self.region;
        match envelope.header {
            Header { is_withdrawn: true, .. } => {}
            Header { returned: Some(cause), .. } => {
                region.router.on_returned(region, &envelope, cause)
            }
            _ => region.host.receive(region, arrival, &envelope)?,
        }
        Ok(())
    }
}

impl Region {
    /// The one that belongs to `actors`.
    pub(crate) fn of(actors: &Arc<ActorsCore>) -> Arc<Self> {
        let mut slot = actors.region.lock();
        if let Some(region) = slot.as_ref().and_then(Weak::upgrade) {
            return region.downcast().expect("only this function sets it");
        }
        let region = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            actors: Arc::clone(actors),
            node: Arc::clone(&actors.node),
            host: Host::new(&actors.node),
            router: Router::default(),
            news: Arc::default(),
            end_cause: OnceLock::new(),
        });
        *slot = Some(Arc::downgrade(&region) as Weak<dyn Any + Send + Sync>);
        region
    }

    fn arc(&self) -> Arc<Self> {
        self.this.upgrade().expect("`self` is alive")
    }

    /// A sink that takes the tells for entities, and passes all `others` on.
    pub(crate) fn sink(&self, others: TellSink) -> TellSink {
        TellSink {
            sink: Arc::new(EntitySink { region: self.arc(), others: others.sink }),
            ..others
        }
    }

    pub(crate) fn declare<E, F>(
        &self,
        kind: EntityKind,
        declaration: Declaration,
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Result<Entities<E::Msg>, EntityError>
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let path = naming::path(&kind.name, "")?;
        if declaration.is_host {
            let singleton = declaration.is_singleton.then(|| path.into());
            self.host.declare(self, Kind::new(&kind, singleton, start))?;
            self.news.notify_one();
        } else if let Some(role) = kind.role {
            self.router.roles.lock().insert(KindId::of(&kind.name), role);
        }
        Entities::new(&self.arc(), &kind.name)
    }

    /// `has_lease` says whether this member may start a handler now.
    pub(crate) fn start(
        &self,
        own: ProcessId,
        has_lease: impl Fn() -> bool + Send + Sync + 'static,
    ) {
        self.host.start(own, Box::new(has_lease));
    }

    /// Waits until [`kinds`](Self::kinds) or [`handovers`](Self::handovers) may have changed. Cancel-safe.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Those that this node has declared as their host.
    pub(crate) fn kinds(&self) -> BTreeSet<KindId> {
        self.host.kinds()
    }

    pub(crate) fn is_in_use(&self) -> bool {
        !self.kinds().is_empty() || self.router.is_in_use()
    }

    /// Call this before a lease of the new view counts.
    pub(crate) fn on_placement(&self, placement: Placement) {
        let placement = Arc::new(placement);
        self.host.on_placement(self, &placement);
        self.router.on_placement(self, &placement, false);
        self.news.notify_one();
    }

    /// For a client, which hosts nothing.
    pub(crate) fn on_placement_of_client(&self, placement: Placement) {
        self.router.on_placement(self, &Arc::new(placement), false);
    }

    /// For the errors of a client that has no placement yet.
    pub(crate) fn explain_no_placement(&self, cause: String) {
        *self.router.why_no_placement.lock() = Some(cause);
    }

    /// Whether this node's messages of earlier epochs to `owner` are settled. [`news`](Self::news) reports a change.
    pub(crate) fn is_flushed(&self, owner: ProcessId) -> bool {
        self.router.is_flushed(owner)
    }

    /// Waits until this node's messages so far are handled or lost.
    pub(crate) async fn settled(&self) {
        self.router.settled().await;
    }

    /// The member that owns the entity, if there is one.
    pub(crate) fn owner_of(&self, name: &str, key: &str) -> Result<Option<Address>, EntityError> {
        let key = Key::new(name, &naming::path(name, key)?);
        Ok(self.host.placement().owner(key).map(|owner| owner.address.clone()))
    }

    /// The lease may have been renewed.
    pub(crate) fn on_lease(&self) {
        self.host.changed.notify_waiters();
    }

    /// Says why the membership ends. Only the first `cause` counts.
    pub(crate) fn explain_end(&self, cause: &dyn std::fmt::Display) {
        if self.node.is_running() {
            self.end_cause.get_or_init(|| cause.to_string());
        }
    }

    /// The error for a message that no owner will ever take.
    fn why_no_member(&self) -> CallError {
        match self.end_cause.get() {
            Some(cause) => CallError::Unavailable(cause.clone()),
            None if self.node.is_running() => CallError::Unavailable(
                "this node is leaving, and no other member hosts the kind".into(),
            ),
            None => CallError::ShuttingDown,
        }
    }

    /// Aborts all entities, for this `cause`. A member that `has_left` goes on sending to the owners that it knows, until they return a message.
    pub(crate) fn on_membership_ended(&self, has_left: bool, cause: Interruption) {
        let mut last =
            if has_left { Placement::clone(&self.host.placement()) } else { Placement::default() };
        let own = last.own.take();
        for owners in last.owners.values_mut() {
            owners.retain(|owner| Some(owner.process) != own);
        }
        self.host.end(self, cause);
        self.router.on_placement(self, &Arc::new(last), true);
    }

    /// What this member has to say to each other one.
    pub(crate) fn handovers(&self) -> Vec<(ProcessId, Handover)> {
        let (placement, mut running) = self.host.running_for_others();
        let is_cleared = placement.host_since.is_some() && running.is_empty();
        let cleared = BTreeSet::from_iter(placement.own.filter(|_| is_cleared));
        let is_handing_over = placement.is_leaving() || !running.is_empty();
        let slowest_hook_secs =
            if is_handing_over { self.host.hook_timer.slowest_secs() } else { 0 };
        let mut handovers = Vec::new();
        for member in placement.others() {
            let to = member.process;
            let handover = Handover {
                epoch: placement.epoch,
                running: running.remove(&to).unwrap_or_default(),
                is_flushed: !placement.leaving.contains(&to) || self.router.is_flushed(to),
                cleared: cleared.clone(),
                slowest_hook_secs,
            };
            handovers.push((to, handover));
        }
        handovers
    }

    /// Adds what this member has heard from the others to its `handover`.
    pub(crate) fn relay(&self, handover: &mut Handover) {
        handover.cleared.extend(self.host.cleared(handover.epoch));
    }

    pub(crate) fn is_host(&self, member: ProcessId) -> bool {
        self.host.placement().hosts.contains(&member)
    }

    /// Whether the fencing numbers of the present term may be too low for a store, or are running out.
    pub(crate) fn wants_later_term(&self) -> bool {
        self.host.wants_later_term()
    }

    pub(crate) fn on_handover(&self, from: ProcessId, handover: Handover) {
        self.host.hook_timer.on_slowest_of_other(handover.slowest_hook_secs);
        self.host.on_handover(from, handover);
    }

    /// Whether this member waits for a further handover from `member`.
    pub(crate) fn awaits(&self, member: ProcessId) -> bool {
        self.host.awaits(member)
    }

    pub(crate) fn stats(&self) -> EntityStats {
        let Self { host, router, .. } = self;
        let (kinds, moved) = host.counts();
        EntityStats { kinds, moved, buffered: router.buffered() }
    }

    /// Waits until a member that is leaving has no entity left, no message is on its way to one, and its own messages are handled.
    ///
    /// The others have `agreement` to choose the view that moves its entities, and `patience` to settle messages.
    /// So have the clients, for which `clients_flushed` waits.
    pub(crate) async fn hand_over(
        self: Arc<Self>,
        agreement: Duration,
        patience: Duration,
        clients_flushed: impl Future<Output = ()>,
    ) {
        let Self { host, router, .. } = &*self;
        router.begin_leaving();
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
        if host.placement().is_leaving() {
            let _ = timeout(patience, join(self.members_flushed(), clients_flushed)).await;
        }
        // Only a member can follow an entity that returns a message. A shutdown has a deadline of its own.
        let mut settled = pin!(router.settled());
        if timeout(patience, &mut settled).await.is_err() && !self.node.is_running() {
            settled.await;
        }
    }

    /// Waits until each other member has settled its messages to this one, which is leaving, or stays unreachable.
    async fn members_flushed(&self) {
        let host = &self.host;
        let is_awaited = |member: ProcessId| {
            let placement = host.placement();
            placement.is_leaving()
                && placement.others().any(|other| other.process == member)
                && host.awaits(member)
        };
        // Returns the member if it has given up on it.
        let flushed = async |member: Participant| {
            if let Ok(peer) = self.actors.transport.peer_or_self(&member.address) {
                tokio::select! {
                    biased;
                    () = host.until(|| !is_awaited(member.process)) => return None,
                    () = stays_unreachable(&peer) => {}
                }
            }
            Some(member.process)
        };
        let mut given_up = BTreeSet::new();
        // In a later epoch, a member that was done is awaited again.
        loop {
            let is_left =
                |it: &&Participant| !given_up.contains(&it.process) && is_awaited(it.process);
            let awaited = Vec::from_iter(host.placement().others().filter(is_left).cloned());
            if awaited.is_empty() {
                return;
            }
            given_up
                .extend(join_all(awaited.into_iter().map(&flushed)).await.into_iter().flatten());
        }
    }
}
