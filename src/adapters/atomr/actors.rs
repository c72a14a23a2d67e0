//! [`RemoteActors`]: typed actors of different nodes send to each other and watch each other.
//!
//! An [`ActorRef`] to an actor on another node puts each message into the tell lane of its peer before `tell`
//! returns, so the order is kept. The lane ignores its budgets for these messages, because `ActorRef::tell` can
//! neither wait nor refuse.
//!
//! * `remote` sends, and `incoming` receives. `handle` has the references in messages, and `ask` the replies.
//! * `watch` is the watching side of death watch, and `watchers` the watched side. `monitor` checks the nodes of both.
//! * `sentry` and `sweeper` notice that an exposed actor has stopped.

use std::any::{Any, type_name};
use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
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
use crate::payload::cbor;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::{Mutex, RwLock};
use crate::util::text::escape;
use crate::wire::address::{Address, AddressError};
use crate::wire::frame::FrameError;

mod ask;
mod handle;
mod incoming;
mod monitor;
mod remote;
mod sentry;
mod sweeper;
mod watch;
mod watchers;

use ask::Asks;
pub use ask::{Ask, ReplyTo};
pub use handle::ActorHandle;
use incoming::{Incoming, NoActorMessages, Target};
pub use remote::remote_sender;
use remote::{RemoteActor, typed};
use sentry::{ExposureId, Sentry};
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
/// unbounded, like atomr's own mailboxes. A message counts as handled once it is in the actor's mailbox. One that does not get
/// there is reported like [any lost tell](ClusterTransport::on_dead_letter).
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
    transport: WeakTransport,
    node: Arc<NodeState>,
    /// By path, as in `/user/greeter`.
    exposed: RwLock<foldhash::HashMap<String, Arc<Exposed>>>,
    /// The message types of all actors that were ever exposed.
    manifests: RwLock<HashSet<&'static str>>,
    sweeper: Sweeper,
    watches: Mutex<Watches>,
    watchers: Mutex<Watchers>,
    /// Starts the task that checks the nodes of both.
    monitor: Once,
    asks: Asks,
}

/// An actor that other nodes can reach.
struct Exposed {
    actor: Box<dyn Target>,
    id: ExposureId,
    sentry: ActorRef<()>,
    /// Set before the sentry withdraws the actor and tells its watchers.
    has_stopped: Arc<AtomicBool>,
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
            transport: node.downgrade(),
            node: Arc::clone(node.node()),
            exposed: RwLock::default(),
            manifests: RwLock::default(),
            sweeper: Sweeper::default(),
            watches: Mutex::default(),
            watchers: Mutex::default(),
            monitor: Once::new(),
            asks: Asks::default(),
        });
        system.set_remote_provider(Arc::clone(&inner) as Arc<dyn RemoteProvider>);
        Self { system: system.clone(), inner }
    }

    /// Lets other nodes send to `actor`, watch it and stop it, until it stops.
    ///
    /// An actor that expects replies must be exposed before it sends its request. It can expose itself in `pre_start`.
    pub fn expose_actor<M: DeserializeOwned + Send + 'static>(&self, actor: ActorRef<M>) {
        let path = actor.path().to_string_without_address();
        self.inner.manifests.write().insert(type_name::<M>());
        let id = ExposureId::next();
        let has_stopped = Arc::<AtomicBool>::default();
        // Without a lock, because atomr calls the application's observer.
        match Sentry::start(&self.system, &self.inner, &actor, id, Arc::clone(&has_stopped)) {
            Ok(sentry) => {
                let entry = Arc::new(Exposed { actor: Box::new(actor), id, sentry, has_stopped });
                self.inner.sweeper.add(Arc::clone(&entry));
                let mut exposed = self.inner.exposed.write();
                // The sentry removes the actor from this map when it stops.
                let _replaced = (!entry.has_stopped()).then(|| exposed.insert(path, entry));
                drop(exposed);
            }
            Err(error) => tracing::error!(%path, %error, "cannot expose this actor to other nodes"),
        }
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
        self.inner.local(target).ok_or_else(not_exposed)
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
        // A predecessor of the same name may still look alive. Only clones of one reference share the memory of their path.
        let is_exposed =
            self.inner.local::<M>(&path).is_some_and(|it| std::ptr::eq(it.path(), actor.path()));
        if !is_exposed && !actor.is_terminated() {
            self.expose_actor(actor.clone());
        }
        Ok(ActorHandle::new(&self.inner, &self.inner.own, &path))
    }

    /// Returns a reference for replying to the actor that sent the present message, on this node or another. `M` is the type of its
    /// messages. Pass `ctx.sender()`.
    ///
    /// The sender must have sent with `tell_from`, or the result is `None`. It must be [exposed](Self::expose_actor) on its node, or
    /// the reply is reported lost.
    pub fn sender<M: Serialize + Send + 'static>(&self, sender: &Sender) -> Option<ActorRef<M>> {
        let Some(actor) = sender.local() else { return remote_sender(sender) };
        // A sender of this node can also name a remote actor in its place.
        let address = if actor.is_remote() {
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
        let is_told = tell.manifest == type_name::<M>() && tell.sender_path != Some(ASK_PATH);
        is_told.then(|| {
            self.inner.decode(cbor::Sender::SameType, tell.payload).map_err(FrameError::Decode)
        })
    }

    /// Watches `target`, as `ctx.watch` does for actors of the same node. atomr's own `ctx.watch` does nothing for
    /// actors of other nodes.
    ///
    /// The watching actor's `on_terminated` is called once, for the first of these:
    ///
    /// * The target stops.
    /// * The target's process ends, is replaced, or is [quarantined](crate::Peer::quarantine).
    /// * The target's node cannot be reached for about twice the
    ///   [`idle_timeout`](crate::ConfigBuilder::idle_timeout). It may still be alive, and come back.
    ///
    /// As in local atomr, `on_terminated` can overtake the target's last messages.
    pub fn watch<A: Actor, M: Send + 'static>(&self, ctx: &mut Context<A>, target: &ActorRef<M>) {
        if !target.is_remote() {
            return ctx.watch(target);
        }
        if let Err(error) = self.inner.watch(ctx.self_ref(), target.path()) {
            tracing::warn!(target = %escape(&target.path().to_string()), %error, "cannot watch this actor, so it is treated as stopped");
            ctx.self_ref().as_untyped().notify_watchers(target.path().clone());
        }
    }

    /// Ends [`watch`](Self::watch).
    pub fn unwatch<A: Actor, M: Send + 'static>(&self, ctx: &mut Context<A>, target: &ActorRef<M>) {
        match target.is_remote() {
            true => self.inner.unwatch(ctx.path(), target.path()),
            false => ctx.unwatch(target),
        }
    }

    /// Passes tells for exposed actors to them, and all others to `sink`. Use this if the application sends tells of
    /// its own, for example through `atomr-cluster`:
    /// `node.start(daemon.gossip_inbox(), remote.or_else(sink))`.
    ///
    /// `sink` also gets the messages for actors that have stopped. To report one as lost, return an error from its `try_deliver`.
    pub fn or_else(&self, sink: impl Into<TellSink>) -> TellSink {
        let TellSink { sink, blocks, .. } = sink.into();
        TellSink { blocks, ..self.sink(Some(sink)) }
    }

    /// Like [`or_else`](Self::or_else), but a message for an actor that has stopped returns to its sender.
    pub(super) fn beside(&self, sink: TellSink) -> TellSink {
        let others = Arc::new(NoActorMessages { actors: Arc::clone(&self.inner), sink: sink.sink });
        TellSink { blocks: sink.blocks, ..self.sink(Some(others)) }
    }

    fn sink(&self, others: Option<Arc<dyn RemoteMessageSink>>) -> TellSink {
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
    Ok((path[..end].parse()?, &path[end..]))
}

impl Exposed {
    fn has_stopped(&self) -> bool {
        self.has_stopped.load(Ordering::Acquire)
    }
}

impl Inner {
    /// The exposed actor at `path`, if its messages are of type `M`.
    fn local<M: Send + 'static>(&self, path: &str) -> Option<ActorRef<M>> {
        let exposed = self.exposed(path)?;
        let actor: &dyn Any = &*exposed.actor;
        actor.downcast_ref().cloned()
    }

    fn exposed(&self, path: &str) -> Option<Arc<Exposed>> {
        self.exposed.read().get(path).cloned()
    }

    /// Ends the exposure of the actor at `path`. Another actor may have taken the path already.
    fn withdraw(&self, path: &str, id: ExposureId) {
        let mut exposed = self.exposed.write();
        if exposed.get(path).is_some_and(|exposed| exposed.id == id) {
            exposed.remove(path);
        }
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

    /// The sender of a message from the node at `from`. It may be on any node.
    fn sender(&self, from: &Address, path: &str) -> Sender {
        if path == ASK_PATH {
            return Sender::None;
        }
        let (address, path) = match path.starts_with('/') {
            true => (from.clone(), path),
            false => match split(path) {
                Ok(split) => split,
                Err(_) => return Sender::None,
            },
        };
        if address == self.own {
            let exposed = self.exposed(path);
            return exposed.map_or(Sender::None, |it| Sender::Local(it.actor.untyped()));
        }
        // An answer makes the node a known peer, and a member could name any number of nodes.
        let has_room = |transport: ClusterTransport| transport.has_room_for(&address);
        if address != *from && !self.transport.upgrade().is_some_and(has_room) {
            return Sender::None;
        }
        let actor = self.remote(&address, path);
        Sender::Remote { path: actor.path.clone(), handle: Arc::new(actor) }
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
