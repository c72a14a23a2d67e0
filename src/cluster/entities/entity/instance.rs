//! [`Instance`]: what an entity can do and know about its own life.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::Entity;
use crate::cluster::actors::{ActorHandle, SelectionError};
use crate::cluster::entities::Region;
use crate::cluster::entities::naming::{self, EntityError};
use crate::cluster::entities::reference::{Entities, EntityRef};
use crate::cluster::entities::slot::Slot;
use crate::cluster::entities::slot::triggers::{Message, Source, Trigger};

/// One life of an [`Entity`], from its start to its stop.
pub struct Instance<E> {
    pub(in crate::cluster::entities) region: Arc<Region>,
    pub(in crate::cluster::entities) slot: Arc<Slot>,
    pub(in crate::cluster::entities) fence: u64,
    pub(in crate::cluster::entities) entity: PhantomData<fn(E)>,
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
    /// that the entity has spawned. It is false once the member has been cut off for a quarter of its lease, which is 5 s by default.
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

    /// Exempts this instance from being stopped when it is idle or memory is short, or revokes that. Such an instance is also replaced at
    /// once after a panic. To start it after a move or a crash too, [list its key](crate::atomr::EntityKind::start_keys).
    #[doc(alias("passivation", "delay_deactivation"))]
    pub fn keep_alive(&self, is_kept: bool) {
        self.slot.keep_alive(self.fence, is_kept);
    }

    /// All entities of the kind with this `name`, which may be this one's own. Their messages must be of the type `M`.
    ///
    /// # Errors
    /// [`EntityError`]: the name is invalid.
    pub fn entities<M>(&self, name: &str) -> Result<Entities<M>, EntityError> {
        Entities::new(&self.region, name)
    }

    /// The singleton with this `name`. Its messages must be of the type `M`.
    ///
    /// # Errors
    /// [`EntityError`]: the name is invalid.
    pub fn singleton<M>(&self, name: &str) -> Result<EntityRef<M>, EntityError> {
        self.entities(name)?.get("")
    }

    /// As [`RemoteActors::handle_at`](crate::atomr::RemoteActors::handle_at), for the stored [`path`](ActorHandle::path) of a handle.
    ///
    /// # Errors
    /// [`SelectionError::Address`].
    pub fn handle_at<M>(&self, path: &str) -> Result<ActorHandle<M>, SelectionError>
    where
        M: Serialize + Send + 'static,
    {
        ActorHandle::at(&self.region.actors, path).map_err(SelectionError::Address)
    }
}

impl<E: Entity> Instance<E> {
    /// A reference to this entity, which also reaches its later instances.
    pub fn self_ref(&self) -> EntityRef<E::Msg> {
        EntityRef::at(&self.region, &self.slot.path)
    }

    /// Lets this instance handle `message` after `delay`.
    ///
    /// A timer ends with its instance, and does not keep that from being idle. So set a timer that must survive in `start`, from a stored
    /// deadline, and call [`keep_alive`](Self::keep_alive). Timers that are due take turns with the messages in the mailbox.
    ///
    /// # Errors
    /// [`EntityError::TooManyTriggers`]: the instance has 100 000 timers and watches.
    #[doc(alias("timer", "schedule_once", "reminder"))]
    pub fn tell_after(&self, delay: Duration, message: E::Msg) -> Result<Trigger, EntityError> {
        Trigger::after(&self.slot, self.fence, delay, Source::Once(Box::new(message)))
    }

    /// Like [`tell_after`](Self::tell_after), but after each `interval`. If the timer is due again when its handler ends, it waits
    /// for another interval.
    ///
    /// # Errors
    /// [`EntityError::TooManyTriggers`] and [`EntityError::ZeroInterval`].
    #[doc(alias("periodic", "interval", "tick"))]
    pub fn tell_every(
        &self,
        interval: Duration,
        message: impl Fn() -> E::Msg + Send + Sync + 'static,
    ) -> Result<Trigger, EntityError> {
        if interval.is_zero() {
            return Err(EntityError::ZeroInterval);
        }
        let make = Arc::new(move || Box::new(message()) as Message);
        Trigger::after(&self.slot, self.fence, interval, Source::Repeated(make, interval))
    }

    /// Lets this instance handle `message` when `actor` has stopped, in the cases that
    /// [`RemoteActors::watch`](crate::atomr::RemoteActors::watch) lists. Like a timer, a watch ends with its instance.
    ///
    /// # Errors
    /// [`EntityError::TooManyTriggers`].
    #[doc(alias("death_watch", "watch_with", "monitor"))]
    pub fn watch<M: Send + 'static>(
        &self,
        actor: &ActorHandle<M>,
        message: E::Msg,
    ) -> Result<Trigger, EntityError> {
        Trigger::watching(
            &self.slot,
            self.fence,
            &self.region.actors,
            actor.path(),
            Box::new(message),
        )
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
