//! [`RemoteActors`]: typed actors of different nodes send to each other and watch each other.
//!
//! An [`ActorRef`] to an actor on another node queues each message for its peer before `tell` returns, so the order is kept. The
//! queues ignore their budgets for these messages, because `ActorRef::tell` can neither wait nor refuse.
//!
//! * `remote` sends, and `incoming` receives what passes the `checks`.
//! * `handle` has the references in messages, and `ask` and `asker` the replies.
//! * `watch` is the watching side of death watch, and `watchers` the watched side. `monitor` checks the nodes of both.
//! * `exposure` has the exposed actors, `mailbox` observes what they handle, and `sweeper` notices that they have stopped.
//! * `startup` lets early messages wait for their actor, and `members` takes the news of a cluster.
//! * `entities` has the actors that a cluster places.

use std::any::type_name;
use std::collections::HashSet;
use std::fmt;
use std::net::Ipv6Addr;
use std::sync::{Arc, Once, OnceLock, Weak};

use atomr_core::actor::{
    Actor, ActorPath, ActorRef, ActorSystem, Address as AtomrAddress, Context, PathElement,
    RemoteProvider, RemoteRef, Sender,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::PeerError;
use crate::messaging::sink::{RemoteMessageSink, TellSink};
use crate::messaging::tell::dead_letters::DeadLetter;
use crate::node_state::NodeState;
use crate::node_state::memory::{Holder, PeerMemory};
use crate::payload::cbor;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::{Mutex, RwLock};
use crate::util::text::escape;
use crate::wire::address::{Address, AddressError};
use crate::wire::frame::FrameError;

mod ask;
mod asker;
mod checks;
mod entities;
mod exposure;
mod handle;
mod incoming;
mod mailbox;
mod members;
mod monitor;
mod remote;
mod startup;
mod sweeper;
mod watch;
mod watchers;

use ask::Asks;
pub use ask::{Ask, ReplyTo};
use asker::Asker;
pub(super) use entities::Region;
pub use entities::{Entities, Entity, EntityError, EntityKind, EntityRef, Instance, StartFailure};
use exposure::Exposures;
pub use handle::{ActorHandle, Watchable};
use incoming::{Incoming, NoActorMessages};
pub use mailbox::remote_sender;
use remote::{RemoteActor, typed};
use startup::Startup;
use sweeper::Sweeper;
use watch::Watches;
use watchers::Watchers;

/// The manifests of control messages between actors. `STOP`, `WATCH` and `UNWATCH` go to the actor that is stopped or
/// watched, and `TERMINATED` goes to the watcher. All but `STOP` name the other actor as the sender. An ordinary
/// message has its Rust type's name as manifest, which never contains a slash.
const STOP: &str = "atomr/stop";
const WATCH: &str = "atomr/watch";
const UNWATCH: &str = "atomr/unwatch";
const TERMINATED: &str = "atomr/terminated";

/// The manifests of the reply to an ask, and of the news that none will come.
const REPLY: &str = "atomr/reply";
const NO_REPLY: &str = "atomr/no-reply";

/// The target path of all replies, and the sender of each ask. No actor has it.
const ASK_PATH: &str = "/temp/ask";

/// The sender of an ask that has failed before it was sent. It is as long as [`ASK_PATH`].
const WITHDRAWN_PATH: &str = "/temp/off";

/// The actors of one [`ActorSystem`] on this node, and those that they can reach on other nodes.
///
/// 1. [`expose_actor`](Self::expose_actor) lets other nodes send to an actor of this node.
/// 2. [`on_tell_sink(&remote)`](ClusterTransport::on_tell_sink) passes the node's tells to the exposed actors. Call
///    it after you have exposed the first actors, because messages wait until then.
/// 3. [`actor_selection`](Self::actor_selection) gives an [`ActorRef`] to an actor of another node. An [`ActorHandle`] can also
///    ask, wait for capacity, and travel in messages.
///
/// Messages from one actor to another arrive in order and exactly once, even across reconnects, while both processes live and
/// no outage is longer than `retention`. `ActorRef::tell` never waits and never fails, so the queue of unsent messages is
/// unbounded, like atomr's own mailboxes. A message counts as handled once the actor has finished it. Any other
/// is reported like [any lost tell](ClusterTransport::on_dead_letter).
///
/// Messages are [encoded as those of a declaration](crate::manual::guide#payloads), so their types can change in a rolling upgrade. A
/// type must keep its name, but may move to another module.
///
/// ```
/// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork, atomr::RemoteActors};
/// # use atomr_core::prelude::{Actor, ActorRef, ActorSystem, Context, Props, async_trait};
/// struct Printer;
///
/// #[async_trait]
/// impl Actor for Printer {
///     type Msg = String;
///     async fn handle(&mut self, _: &mut Context<Self>, text: String) {
///         println!("{text}");
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (network, config) = (InProcessNetwork::new(), || Config::builder("demo").build());
/// # let a = ClusterTransport::in_process(config()?, &network, "a")?;
/// # let b = ClusterTransport::in_process(config()?, &network, "b")?;
/// # let system = || ActorSystem::create("demo", Default::default());
/// # let (system_a, system_b) = (system().await?, system().await?);
/// // On node b:
/// let remote = RemoteActors::new(&system_b, &b);
/// remote.expose_actor(system_b.actor_of(Props::create(|| Printer), "printer")?);
/// b.on_tell_sink(&remote)?;
///
/// // On node a:
/// let remote = RemoteActors::new(&system_a, &a);
/// let printer = remote.actor_selection(&format!("{}/user/printer", b.address()))?;
/// printer.tell("hello".to_owned());
/// # a.flush(b.address()).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RemoteActors {
    system: ActorSystem,
    inner: Arc<Inner>,
}

impl fmt::Debug for RemoteActors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteActors({})", self.inner.own)
    }
}

/// The actor system keeps this alive, so it must not hold the system or the node.
struct Inner {
    this: Weak<Self>,
    own: Address,
    /// The same address, as atomr wants it.
    local_address: AtomrAddress,
    /// The same address, as an ask names it.
    asker: Asker,
    transport: WeakTransport,
    node: Arc<NodeState>,
    exposures: Exposures,
    startup: Startup,
    /// The members of this node's cluster, while it is one.
    members: Mutex<HashSet<Address>>,
    /// The message types of all actors that were ever exposed.
    manifests: RwLock<HashSet<&'static str>>,
    /// The memory of the messages that this node has sent to its own actors.
    local_messages: Arc<Holder>,
    sweeper: Sweeper,
    watches: Mutex<Watches>,
    watchers: Mutex<Watchers>,
    /// Starts the task that checks the nodes of both.
    monitor: Once,
    asks: Asks,
    entities: entities::State,
}

impl RemoteActors {
    /// Connects `system` with the actors of other nodes. The system's own `actor_selection` then finds remote actors too.
    ///
    /// This does not keep the node alive.
    pub fn new(system: &ActorSystem, node: &ClusterTransport) -> Self {
        let inner = Arc::new_cyclic(|this| Inner {
            this: this.clone(),
            own: node.address().clone(),
            local_address: node.address().into(),
            asker: Asker::new(node.address().clone()),
            transport: node.downgrade(),
            node: Arc::clone(node.node()),
            exposures: Exposures::default(),
            startup: Startup::default(),
            members: Mutex::default(),
            manifests: RwLock::default(),
            local_messages: Arc::clone(
                &PeerMemory::new(&node.node().memory, node.address()).mailboxes,
            ),
            sweeper: Sweeper::default(),
            watches: Mutex::default(),
            watchers: Mutex::default(),
            monitor: Once::new(),
            asks: Asks::default(),
            entities: Default::default(),
        });
        system.set_remote_provider(Arc::clone(&inner) as Arc<dyn RemoteProvider>);
        Self { system: system.clone(), inner }
    }

    /// Lets other nodes send to `actor`, watch it and stop it, until it stops.
    ///
    /// An actor that expects replies must be exposed before it sends its request. It can expose itself in `pre_start`. For the first 3 s after the node
    /// has begun to take tells, or has joined its [`Cluster`](super::Cluster), a message waits for its actor to be exposed.
    pub fn expose_actor<M: DeserializeOwned + Send + 'static>(&self, actor: ActorRef<M>) {
        let inner = &*self.inner;
        let Some(exposed) = inner.exposures.add(inner, &actor) else { return };
        inner.manifests.write().insert(type_name::<M>());
        inner.sweeper.add(&self.system, exposed);
        inner.startup.changed.notify_waiters();
    }

    /// Returns a handle to the actor at `path`, such as `akka.quic://system@host:port/user/greeter`. Its messages
    /// are of type `M`. The actor need not exist yet. If `path` is on this node, the actor must be exposed.
    ///
    /// # Errors
    /// [`SelectionError`].
    pub fn actor_selection<M>(&self, path: &str) -> Result<ActorRef<M>, SelectionError>
    where
        M: Serialize + Send + 'static,
    {
        let (address, target) = split(path).map_err(SelectionError::Address)?;
        if address != self.inner.own {
            let actor = self.inner.remote(&address, target);
            actor.peer()?;
            return Ok(typed(Arc::new(actor)));
        }
        let not_exposed =
            || SelectionError::NotExposed { path: target.into(), message: type_name::<M>() };
        let exposed = self.inner.exposures.get(target);
        exposed.and_then(|exposed| exposed.typed().cloned()).ok_or_else(not_exposed)
    }

    /// Returns a handle to the actor at `path`, such as `akka.quic://system@host:port/user/greeter`, on this node or another. The
    /// actor need not exist yet.
    ///
    /// # Errors
    /// [`SelectionError::Address`].
    pub fn handle_at<M>(&self, path: &str) -> Result<ActorHandle<M>, SelectionError>
    where
        M: Serialize + Send + 'static,
    {
        ActorHandle::at(&self.inner, path).map_err(SelectionError::Address)
    }

    /// Returns a handle to `actor`. If it is an actor of this node, this [exposes](Self::expose_actor) it unless it is exposed.
    ///
    /// # Errors
    /// [`SelectionError::Address`] if `actor` belongs to another transport.
    pub fn handle_of<M>(&self, actor: &ActorRef<M>) -> Result<ActorHandle<M>, SelectionError>
    where
        M: Serialize + DeserializeOwned + Send + 'static,
    {
        let path = actor.path().to_string_without_address();
        if actor.is_remote() {
            let address =
                Address::try_from(&actor.path().address).map_err(SelectionError::Address)?;
            return Ok(ActorHandle::new(&self.inner, &address, &path));
        }
        self.expose_actor(actor.clone());
        Ok(ActorHandle::new(&self.inner, &self.inner.own, &path))
    }

    /// Returns a reference for replying to the actor that sent the present message, on this node or another. `M` is the type of its
    /// messages. Pass `ctx.sender()`.
    ///
    /// The sender must have sent with `tell_from`, or the result is `None`. It must be [exposed](Self::expose_actor) on its node, or
    /// the reply is reported lost.
    ///
    /// To reply later, keep this reference and not a clone of `ctx.sender()`. The node takes a message for handled when its `Sender`
    /// or that of a later message is dropped.
    pub fn sender<M: Serialize + Send + 'static>(&self, sender: &Sender) -> Option<ActorRef<M>> {
        let Some(actor) = sender.local() else { return remote_sender(sender) };
        // A sender of this node can also name a remote actor in its place.
        let address = if actor.path().address.has_global_scope() {
            &Address::try_from(&actor.path().address).ok()?
        } else {
            &self.inner.own
        };
        Some(typed(Arc::new(self.inner.remote(address, &actor.path().to_string_without_address()))))
    }

    /// Returns the message of a [dead letter](ClusterTransport::on_dead_letter), for example to send it to another actor. `None` if
    /// the letter was not for an actor whose messages are of type `M`. Also `None` for the message of an [ask](ActorHandle::ask), whose
    /// caller gets the error and may ask again.
    ///
    /// # Errors
    /// [`FrameError`], if the message was lost because it could not be encoded or was too large.
    pub fn decode_dead_letter<M: DeserializeOwned>(
        &self,
        letter: &DeadLetter<'_>,
    ) -> Option<Result<M, FrameError>> {
        let tell = &letter.tell;
        let is_told = tell.manifest == type_name::<M>()
            && !matches!(tell.sender_path, Some(ASK_PATH | WITHDRAWN_PATH))
            && entities::Tag::of(tell).is_none_or(|tag| tag.ask.is_none());
        is_told.then(|| {
            self.inner.decode(cbor::Sender::SameType, tell.payload).map_err(FrameError::Decode)
        })
    }

    /// Watches `target`, as `ctx.watch` does for actors of the same node. atomr's own `ctx.watch` does nothing for
    /// an `ActorRef` to another node, and takes no [`ActorHandle`].
    ///
    /// The watching actor's `on_terminated` is called once, for the first of these:
    ///
    /// * The target stops.
    /// * The target's process ends, is replaced, or is [quarantined](crate::Peer::quarantine).
    /// * The target's node cannot be reached for about twice the [`idle_timeout`](crate::ConfigBuilder::idle_timeout). It may still be
    ///   alive, and come back. This does not apply while both nodes are members of a [`Cluster`](super::Cluster).
    ///
    /// As in local atomr, `on_terminated` can overtake the target's last messages.
    pub fn watch<A: Actor, M: Send + 'static>(
        &self,
        ctx: &mut Context<A>,
        target: &impl Watchable<M>,
    ) {
        let target = target.as_actor_ref();
        if !target.is_remote() {
            return ctx.watch(target);
        }
        if let Err(error) = self.inner.watch(ctx.self_ref(), target.path()) {
            tracing::warn!(target = %escape(&target.path().to_string()), %error, "cannot watch this actor, so it is treated as stopped");
            ctx.self_ref().as_untyped().notify_watchers(target.path().clone());
        }
    }

    /// Ends [`watch`](Self::watch).
    pub fn unwatch<A: Actor, M: Send + 'static>(
        &self,
        ctx: &mut Context<A>,
        target: &impl Watchable<M>,
    ) {
        let target = target.as_actor_ref();
        match target.is_remote() {
            true => self.inner.unwatch(ctx.path(), target.path()),
            false => ctx.unwatch(target),
        }
    }

    /// Passes tells for exposed actors to them, and all others to `sink`. Use this if the application sends tells of
    /// its own, for example through `atomr-cluster`:
    /// `node.start(daemon.gossip_inbox(), remote.or_else(sink))`.
    ///
    /// `sink` gets no message for an actor that has stopped, because that is reported to its sender as lost.
    pub fn or_else(&self, sink: impl Into<TellSink>) -> TellSink {
        let sink = sink.into();
        let others = Arc::new(NoActorMessages { actors: Arc::clone(&self.inner), sink: sink.sink });
        TellSink { blocks: sink.blocks, ..self.sink(Some(others)) }
    }

    fn sink(&self, others: Option<Arc<dyn RemoteMessageSink>>) -> TellSink {
        self.inner.startup.end_soon();
        TellSink::new::<Self>(Arc::new(Incoming { actors: Arc::clone(&self.inner), others }))
    }
}

/// Passes all tells to the exposed actors.
impl From<&RemoteActors> for TellSink {
    fn from(remote: &RemoteActors) -> Self {
        remote.sink(None)
    }
}

/// Why [`RemoteActors::actor_selection`] found no actor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelectionError {
    /// The path does not begin with the address of a node.
    #[error("invalid node address in the actor path: {0}")]
    Address(AddressError),
    /// This node cannot send to the actor's node.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The path is on this node, but no actor with this message type is exposed there.
    #[error("this node exposes no actor for `{message}` at {}", escape(.path))]
    #[non_exhaustive]
    NotExposed {
        /// The path without the address.
        path: String,
        /// The type of the messages.
        message: &'static str,
    },
}

/// Splits an actor's full path into its node's address and the path there.
fn split(path: &str) -> Result<(Address, &str), AddressError> {
    let host = path.find("://").map_or(0, |scheme| scheme + 3);
    let end = path[host..].find('/').map_or(path.len(), |slash| host + slash);
    Ok((parse_address(&path[..end])?, &path[end..]))
}

/// atomr prints a numeric IPv6 host without brackets. It always adds the port, so the last colon ends the host.
fn parse_address(text: &str) -> Result<Address, AddressError> {
    text.parse().or_else(|error| {
        let parts =
            text.split_once('@').and_then(|(system, at)| Some((system, at.rsplit_once(':')?)));
        match parts {
            Some((system, (host, port))) if host.parse::<Ipv6Addr>().is_ok() => {
                format!("{system}@[{host}]:{port}").parse()
            }
            _ => Err(error),
        }
    })
}

impl Inner {
    fn arc(&self) -> Arc<Self> {
        self.this.upgrade().expect("`self` is alive")
    }

    /// A handle to the actor at `path` on the node at `address`.
    fn remote(&self, address: &Address, path: &str) -> RemoteActor {
        let names = path.split('/').filter(|name| !name.is_empty());
        let mut full = ActorPath::root(address.into());
        full.elements = names.map(PathElement::new).collect();
        RemoteActor {
            path: full,
            target: path.into(),
            address: address.clone(),
            peer: OnceLock::new(),
            transport: self.transport.clone(),
            node: Arc::clone(&self.node),
            local: (*address == self.own).then(|| self.this.clone()),
        }
    }
}

impl RemoteProvider for Inner {
    fn local_address(&self) -> &AtomrAddress {
        &self.local_address
    }

    fn resolve(&self, path: &ActorPath) -> Option<Arc<dyn RemoteRef>> {
        let address = Address::try_from(&path.address).ok().filter(|it| *it != self.own)?;
        let actor = self.remote(&address, &path.to_string_without_address());
        actor.peer().is_ok().then(|| Arc::new(actor) as Arc<dyn RemoteRef>)
    }
}
