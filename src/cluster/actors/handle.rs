//! [`ActorHandle`]: a typed reference to an actor that can travel in messages.

use std::any::type_name;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use atomr_core::actor::{ActorPath, ActorRef, Sender as AtomrSender};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::task::coop;

use super::checks::MAX_PATH;
use super::coding::{check_encoding, receiver};
use super::remote::{RemoteActor, encode, typed};
use super::{ActorsCore, split};
use crate::error::SendError;
use crate::messaging::mailbox::unencodable;
use crate::payload::scratch::Scratch;
use crate::transport::no_peer;
use crate::wire::address::{Address, AddressError};
use crate::wire::frame::FrameError;

/// A typed reference to an actor on any node; made by [`handle_at`](super::RemoteActors::handle_at) or
/// [`handle_of`](super::RemoteActors::handle_of). Put it into a message, and the receiver can tell, [ask](Self::ask) and
/// [watch](super::RemoteActors::watch) that actor.
///
/// It names a path, so it also reaches a later actor
/// that is exposed there. It works in the same way for an actor of this node: messages are encoded, and lost ones are reported.
///
/// ```
/// use std::time::Duration;
/// use atomr_core::prelude::{Actor, ActorSystem, Context, Props, async_trait};
/// use cluster_quic::atomr::{ActorHandle, RemoteActors, ReplyTo};
/// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// enum Message {
///     Add(u64),
///     Get(ReplyTo<u64>),
/// }
///
/// struct Counter(u64);
///
/// #[async_trait]
/// impl Actor for Counter {
///     type Msg = Message;
///
///     async fn handle(&mut self, _: &mut Context<Self>, message: Message) {
///         match message {
///             Message::Add(n) => self.0 += n,
///             Message::Get(reply) => reply.send(self.0),
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = ClusterTransport::in_process(Config::builder("demo").build()?, &InProcessNetwork::new(), "a")?;
/// # let system = ActorSystem::create("demo", Default::default()).await?;
/// # let actors = RemoteActors::new(&system, &node);
/// let counter: ActorHandle<Message> = actors.handle_of(&actors.spawn(Props::create(|| Counter(0)), "counter")?)?;
/// counter.tell(Message::Add(2));
/// assert_eq!(counter.ask(Message::Get, Duration::from_secs(5)).await?, 2);
/// # Ok(())
/// # }
/// ```
#[doc(alias("reference", "ActorRef"))]
pub struct ActorHandle<M: Send + 'static> {
    typed: ActorRef<M>,
    /// [`encode`]. Sending through `typed` would allocate twice for each message.
    encode: fn(&M) -> Result<Scratch, FrameError>,
    pub(super) actor: Arc<RemoteActor>,
    pub(super) actors: Arc<ActorsCore>,
}

impl<M: Serialize + Send + 'static> ActorHandle<M> {
    pub(super) fn new(actors: &Arc<ActorsCore>, address: &Address, path: &str) -> Self {
        let actor = Arc::new(actors.remote(address, path));
        let typed = typed(Arc::<RemoteActor>::clone(&actor));
        Self { typed, encode, actor, actors: Arc::clone(actors) }
    }

    pub(crate) fn at(actors: &Arc<ActorsCore>, path: &str) -> Result<Self, AddressError> {
        split(path).map(|(address, path)| Self::new(actors, &address, path))
    }

    /// Like `tell`, but applies backpressure, as [`Peer::tell_when_ready`](crate::Peer::tell_when_ready) does. It waits for a slow link,
    /// and while the actor has a backlog of about a quarter of [`lane_budget`](crate::ConfigBuilder::lane_budget) from this node.
    ///
    /// If actors wait for each other's mailboxes like this, they go on after 5 s without progress.
    ///
    /// Cancel-safe: if you drop the future before it completes, the message was not sent.
    ///
    /// # Errors
    /// The errors of `Peer::tell_when_ready`, and [`Encode`](SendError::Encode). All of them hand the message back.
    pub async fn tell_when_ready(&self, message: M) -> Result<(), SendError<M>> {
        let payload = match encode(&message) {
            Ok(payload) => payload,
            Err(error) => return Err(unencodable(error, message)),
        };
        let tell = self.actor.tell(type_name::<M>(), &payload);
        if self.actor.local.is_some() {
            coop::consume_budget().await;
            if let Some(exposed) = self.actors.exposures.get(&self.actor.target) {
                exposed.mailbox.wait_for_window().await;
            }
            let _reported = self.actor.send(&tell, None);
            return Ok(());
        }
        match self.actor.peer() {
            Ok(peer) => peer
                .mailboxes()
                .send_when_ready(&tell)
                .await
                .map_err(|error| error.with_message(message)),
            Err(error) => Err(no_peer(error, message)),
        }
    }
}

impl<M: Send + 'static> ActorHandle<M> {
    /// Sends `message`. This never waits and never fails: a message that is lost is [reported](crate::ClusterTransport::on_dead_letter).
    pub fn tell(&self, message: M) {
        self.send(&message, None);
    }

    /// Like [`tell`](Self::tell), and names the actor that [gets replies](super::RemoteActors::sender).
    pub fn tell_from(&self, message: M, sender: AtomrSender) {
        self.send(&message, sender.path());
    }

    fn send(&self, message: &M, sender: Option<&ActorPath>) {
        match (self.encode)(message) {
            Ok(payload) => self.actor.send_from(type_name::<M>(), &payload, sender),
            Err(error) => {
                _ = self.actor.report(&self.actor.tell(type_name::<M>(), &[]), error.into())
            }
        }
    }

    /// Stops the actor. As in local atomr, this overtakes the messages that it has not taken yet.
    pub fn stop(&self) {
        self.typed.stop();
    }

    /// The actor's path, with the address of its node.
    pub fn path(&self) -> &ActorPath {
        self.typed.path()
    }

    /// The same actor, for code that takes an [`ActorRef`]. atomr's `ctx.watch` does nothing for it, so use
    /// [`RemoteActors::watch`](super::RemoteActors::watch). That mistake does not compile with the handle itself:
    ///
    /// ```compile_fail,E0308
    /// # use atomr_core::prelude::{Actor, Context};
    /// fn watch<A: Actor>(ctx: &mut Context<A>, handle: cluster_quic::atomr::ActorHandle<u32>) {
    ///     ctx.watch(&handle);
    /// }
    /// ```
    pub fn actor_ref(&self) -> &ActorRef<M> {
        &self.typed
    }
}

/// Names the actor as the sender in `tell_from`.
impl<M: Send + 'static> From<&ActorHandle<M>> for AtomrSender {
    fn from(handle: &ActorHandle<M>) -> Self {
        handle.actor_ref().into()
    }
}

/// What [`RemoteActors::watch`](super::RemoteActors::watch) takes: an [`ActorHandle`] or an [`ActorRef`].
pub trait Watchable<M: Send + 'static> {
    /// The actor to watch.
    fn as_actor_ref(&self) -> &ActorRef<M>;
}

impl<M: Send + 'static> Watchable<M> for ActorHandle<M> {
    fn as_actor_ref(&self) -> &ActorRef<M> {
        &self.typed
    }
}

impl<M: Send + 'static> Watchable<M> for ActorRef<M> {
    fn as_actor_ref(&self) -> &ActorRef<M> {
        self
    }
}

impl<M: Send + 'static, T: Watchable<M>> Watchable<M> for &T {
    fn as_actor_ref(&self) -> &ActorRef<M> {
        T::as_actor_ref(self)
    }
}

impl<M: Send + 'static, T: Watchable<M>> Watchable<M> for Arc<T> {
    fn as_actor_ref(&self) -> &ActorRef<M> {
        T::as_actor_ref(self)
    }
}

impl<M: Send + 'static> Clone for ActorHandle<M> {
    fn clone(&self) -> Self {
        let actor = Arc::clone(&self.actor);
        let actors = Arc::clone(&self.actors);
        Self { typed: self.typed.clone(), encode: self.encode, actor, actors }
    }
}

impl<M: Send + 'static> fmt::Debug for ActorHandle<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ActorHandle").field(&self.path().to_string()).finish()
    }
}

/// Two handles are equal if they have the same path.
impl<M: Send + 'static> PartialEq for ActorHandle<M> {
    fn eq(&self, other: &Self) -> bool {
        self.path() == other.path()
    }
}

impl<M: Send + 'static> Eq for ActorHandle<M> {}

impl<M: Send + 'static> Hash for ActorHandle<M> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.path().hash(state);
    }
}

/// Works only in a message. To store a handle, store its [`path`](ActorHandle::path) as text.
impl<M: Send + 'static> Serialize for ActorHandle<M> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let instead = "store `path().to_string()`, and get the handle back with `handle_at`";
        check_encoding("an `ActorHandle`", instead)?;
        serializer.serialize_str(&format!("{}{}", self.actor.address, self.actor.target))
    }
}

/// Works only in a message to an actor, in a reply, and in [`decode_dead_letter`](super::RemoteActors::decode_dead_letter).
impl<'de, M: Serialize + Send + 'static> Deserialize<'de> for ActorHandle<M> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let path = String::deserialize(deserializer)?;
        if path.len() > MAX_PATH {
            return Err(D::Error::custom("an actor's path is too long"));
        }
        Self::at(&receiver()?, &path).map_err(D::Error::custom)
    }
}
