//! What an application implements and declares: [`Entity`], [`EntityKind`], and the [`Instance`] that it gets.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use atomr_core::supervision::SupervisorStrategy;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Region;
use super::naming;
use super::reference::EntityRef;
use super::slot::Slot;

/// As in Akka.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_mins(2);

/// As in Orleans.
const DEFAULT_HOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an entity could not start. Any error converts into it with `?`.
pub type StartFailure = Box<dyn std::error::Error + Send + Sync>;

/// An actor of which the cluster runs at most one for each key. See [`Cluster::entities`](crate::atomr::Cluster::entities).
///
/// It has the methods of atomr's `Actor` that an entity needs. It is a trait of its own, because the node must check its lease before
/// each handler, and atomr lets nobody step in there.
pub trait Entity: Sized + Send + 'static {
    /// Its messages, which may hold a [`ReplyTo`](crate::atomr::ReplyTo), an [`EntityRef`] or an [`ActorHandle`](crate::atomr::ActorHandle).
    type Msg: Serialize + DeserializeOwned + Send + 'static;

    /// Handles one message at a time. An ask whose reply would come too late is skipped, and reported as unhandled.
    ///
    /// Only the end of its own member cancels this, at an `.await`: the member loses its entities to others, its shutdown's deadline passes,
    /// or it leaves and has waited for the [`hook_timeout`](EntityKind::hook_timeout). After that, or after a panic, the message is reported
    /// as possibly handled. A long handler should watch [`Instance::stop_requested`].
    fn handle(
        &mut self,
        instance: &Instance<Self>,
        message: Self::Msg,
    ) -> impl Future<Output = ()> + Send;

    /// Runs before the entity moves, and when it is idle or has [stopped itself](Instance::stop). The next instance starts after it.
    ///
    /// It does not run after a panic, a crash or the loss of the lease. So save what must not be lost in [`handle`](Self::handle). It is
    /// cancelled after the [`hook_timeout`](EntityKind::hook_timeout).
    fn post_stop(&mut self, instance: &Instance<Self>) -> impl Future<Output = ()> + Send {
        let _ = instance;
        async {}
    }

    /// Decides what follows a panic in [`handle`](Self::handle). By default a new instance takes the next message. With `Resume`, this
    /// one does. With `Stop` or `Escalate`, [`post_stop`](Self::post_stop) runs first. Limits of retries do not apply, because each
    /// message may start an entity.
    fn supervisor_strategy(&self) -> SupervisorStrategy {
        SupervisorStrategy::default()
    }
}

/// One life of an [`Entity`], from its start to its stop.
pub struct Instance<E> {
    pub(super) region: Arc<Region>,
    pub(super) slot: Arc<Slot>,
    pub(super) fence: u64,
    pub(super) entity: PhantomData<fn(E)>,
}

impl<E> Instance<E> {
    /// The entity's key, which is empty for a singleton.
    pub fn key(&self) -> &str {
        naming::split(&self.slot.path).map_or("", |(_, key)| key)
    }

    /// The fencing number. It is greater than that of each earlier instance of this key. Let your store remember the greatest that it
    /// has seen for the key, also in a read, and refuse a lower one. That stops an instance whose process was paused in the middle of
    /// a handler. If the store refuses this number, fail the start or panic, so that a new instance follows. So does
    /// [`stop`](Self::stop), but only with the next message.
    #[doc(alias("fencing_token", "epoch"))]
    pub fn fence(&self) -> u64 {
        self.fence
    }

    /// Whether this is still certain to be the only instance. It is when a handler starts. Check it in long handlers, and in tasks
    /// that the entity has spawned.
    pub fn has_lease(&self) -> bool {
        self.slot.is_run_by(self.fence) && self.region.host.has_lease()
    }

    /// Stops this instance after the present message. The next message starts a new one.
    pub fn stop(&self) {
        self.slot.stop(self.fence);
    }

    /// Waits until this instance is asked to stop, or has ended. Its key is moving, its member is leaving, or it was idle or has called
    /// [`stop`](Self::stop). The key's next instance waits for the present handler, so a long one should save its work and return. Cancel-safe.
    #[doc(alias("cancelled", "cancellation_token", "deactivation"))]
    pub async fn stop_requested(&self) {
        self.slot.stop_requested(self.fence).await;
    }

    /// A reference to this entity, which also reaches its later instances.
    pub fn self_ref(&self) -> EntityRef<E::Msg>
    where
        E: Entity,
    {
        EntityRef::at(&self.region, &self.slot.path)
    }
}

impl<E> Clone for Instance<E> {
    fn clone(&self) -> Self {
        Self { region: Arc::clone(&self.region), slot: Arc::clone(&self.slot), ..*self }
    }
}

impl<E> fmt::Debug for Instance<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance")
            .field("path", &self.slot.path)
            .field("fence", &self.fence)
            .finish()
    }
}

/// The name and the settings of a kind of entity, or of a singleton. A name alone converts into it.
#[derive(Debug, Clone)]
#[must_use]
pub struct EntityKind {
    pub(super) name: String,
    pub(crate) role: Option<String>,
    pub(super) idle_timeout: Duration,
    pub(super) hook_timeout: Duration,
}

impl EntityKind {
    /// The name is the same on all members. It has up to 128 bytes, and no slash.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            role: None,
            idle_timeout: DEFAULT_IDLE_TIMEOUT,
            hook_timeout: DEFAULT_HOOK_TIMEOUT,
        }
    }

    /// Only the members with this [role](crate::atomr::ClusterBuilder::roles) run the entities. The others only send.
    pub fn role(self, role: impl Into<String>) -> Self {
        Self { role: Some(role.into()), ..self }
    }

    /// An entity stops when it has had no message for so long: 2 minutes by default. It stops sooner if its member needs the memory for
    /// a new one. With `Duration::MAX` it does neither, like a singleton.
    #[doc(alias = "passivation")]
    pub fn idle_timeout(self, idle_timeout: Duration) -> Self {
        Self { idle_timeout, ..self }
    }

    /// A `start` or a `post_stop` is cancelled after so long: 30 s by default. So is a handler whose member
    /// [leaves](crate::atomr::Cluster::leave). [`Event::EntitiesInterrupted`](crate::Event::EntitiesInterrupted) reports each.
    ///
    /// Many entities may queue at one store. So the time of the slowest hook that has finished in the last minute is added.
    #[doc(alias("start_timeout", "stop_timeout", "activation_timeout"))]
    pub fn hook_timeout(self, hook_timeout: Duration) -> Self {
        Self { hook_timeout, ..self }
    }
}

impl From<&str> for EntityKind {
    fn from(name: &str) -> Self {
        Self::new(name)
    }
}

impl From<String> for EntityKind {
    fn from(name: String) -> Self {
        Self::new(name)
    }
}
