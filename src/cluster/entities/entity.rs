//! What an application implements and declares: [`Entity`] and [`EntityKind`].

mod instance;
mod key_list;

use std::time::Duration;

use atomr_core::supervision::SupervisorStrategy;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::instance::Instance;
pub(super) use self::key_list::KeyList;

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
    /// Its messages, which may hold a [`ReplyTo`](crate::atomr::ReplyTo), an [`EntityRef`](crate::atomr::EntityRef) or an [`ActorHandle`](crate::atomr::ActorHandle).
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

/// The name and the settings of a kind of entity, or of a singleton. A name alone converts into it.
#[derive(Debug, Clone)]
#[must_use]
pub struct EntityKind {
    pub(super) name: String,
    pub(crate) role: Option<String>,
    pub(super) idle_timeout: Duration,
    pub(super) hook_timeout: Duration,
    pub(super) start_keys: Option<KeyList>,
}

impl EntityKind {
    /// The name is the same on all members. It has up to 128 bytes, and no slash.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            role: None,
            idle_timeout: DEFAULT_IDLE_TIMEOUT,
            hook_timeout: DEFAULT_HOOK_TIMEOUT,
            start_keys: None,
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

    /// The keys that `list` returns start without a message. It usually reads them from your store, such as those of all open auctions.
    ///
    /// A member calls it whenever it may have got further keys: when it joins, and when another one has left or crashed. It then starts the
    /// listed keys that it owns. If `list` fails or exceeds the [`hook_timeout`](Self::hook_timeout), or a listed key cannot start, it warns and calls
    /// `list` again, after 1 to 16 s. Only the members' memory limits the number of keys. A key of more than 1024 bytes is reported as
    /// [`KeyTooLong`](crate::observability::Interruption::KeyTooLong).
    ///
    /// A listed entity still stops when it is idle, unless it calls [`Instance::keep_alive`]. Each entity of such a kind starts again at once
    /// after a panic, because its handler may have stored that it must run.
    #[doc(alias("remember_entities", "reminders"))]
    pub fn start_keys<F>(self, list: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, StartFailure>> + Send + 'static,
    {
        Self { start_keys: Some(KeyList::new(list)), ..self }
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
