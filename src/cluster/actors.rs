//! [`RemoteActors`]: typed actors of different nodes send to each other and watch each other.
//!
//! An [`ActorRef`] to an actor on another node queues each message for its peer before `tell` returns, so the order is kept. The
//! queues ignore their budgets for these messages, because `ActorRef::tell` can neither wait nor refuse.
//!
//! * `remote` sends, and `incoming` receives what passes the `checks`.
//! * `selection` reads the path of an actor.
//! * `handle` has the references in messages, which `coding` supports, and `ask`, `reply_to` and `asker` the replies.
//! * `watch` is the watching side of death watch, and `watchers` the watched side. `monitor` checks the nodes of both.
//! * `exposure` has the exposed actors. Each is started with an `observer`, through which its `mailbox` learns what it has handled.
//!   The sender of each message there is a `token`.
//! * `startup` lets early messages wait for their actor, and `members` takes the news of a cluster.

use std::any::{Any, type_name};
use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, OnceLock, Weak};
use std::time::Duration;

use atomr_core::actor::{
    Actor, ActorPath, ActorRef, ActorSystem, ActorSystemError, Address as AtomrAddress, Context,
    PathElement, Props, RemoteProvider, RemoteRef, Sender,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::messaging::sink::{RemoteMessageSink, TellSink};
use crate::messaging::tell::dead_letters::DeadLetter;
use crate::node_state::NodeState;
use crate::node_state::memory::{Holder, PeerMemory};
use crate::payload::cbor;
use crate::transport::{ClusterTransport, WeakTransport};
use crate::util::sync::{Mutex, RwLock};
use crate::util::text::escape;
use crate::wire::address::Address;
use crate::wire::frame::FrameError;
use crate::wire::mailbox::Header;

pub(super) mod ask;
mod asker;
pub(super) mod checks;
pub(super) mod coding;
mod exposure;
mod handle;
mod incoming;
mod mailbox;
mod members;
mod monitor;
mod observer;
pub(super) mod remote;
pub(super) mod reply_to;
mod selection;
mod startup;
mod token;
pub(super) mod watch;
mod watchers;

pub use ask::Ask;
use ask::Asks;
use asker::Asker;
use exposure::Exposures;
pub use handle::{ActorHandle, Watchable};
use incoming::{Incoming, NoActorMessages};
use remote::{RemoteActor, is_no_sender, typed};
pub use reply_to::ReplyTo;
pub use selection::SelectionError;
use selection::split;
use startup::Startup;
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

/// The target path of all replies. No actor has it.
const REPLY_PATH: &str = "/temp/ask";

/// The actors of one [`ActorSystem`] on this node, and those that they can reach on other nodes.
///
/// 1. [`spawn`](Self::spawn) starts an actor that is *exposed*: other nodes can send to it.
/// 2. [`on_tell_sink(&remote)`](ClusterTransport::on_tell_sink) passes the node's tells to the exposed actors. Call
///    it after you have spawned the first actors, because messages wait until then.
/// 3. [`actor_selection`](Self::actor_selection) gives an [`ActorRef`] to an actor of another node. An [`ActorHandle`] can also
///    ask, wait for capacity, and travel in messages.
///
/// Messages from one actor to another arrive in order and exactly once, even across reconnects, while both processes live and
/// no outage is longer than `retention`. `ActorRef::tell` never waits and never fails, so the queue of unsent messages is
/// unbounded, like atomr's own mailboxes. A message counts as handled once its handler has returned. Any other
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
/// remote.spawn(Props::create(|| Printer), "printer")?;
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
    pub(super) core: Arc<ActorsCore>,
}

impl fmt::Debug for RemoteActors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteActors({})", self.core.own)
    }
}

/// What the actors of one node share. The actor system keeps this alive, so it must not hold the system or the node.
pub(crate) struct ActorsCore {
    this: Weak<Self>,
    pub(super) own: Address,
    /// The same address, as atomr wants it.
    local_address: AtomrAddress,
    /// The same address, as an ask names it.
    asker: Asker,
    pub(super) transport: WeakTransport,
    pub(super) node: Arc<NodeState>,
    exposures: Exposures,
    startup: Startup,
    /// The members of this node's cluster, while it is one.
    members: Mutex<HashSet<Address>>,
    /// The message types of all actors that were ever exposed.
    manifests: RwLock<HashSet<&'static str>>,
    /// The memory of the messages that this node has sent to its own actors.
    pub(super) local_messages: Arc<Holder>,
    watches: Mutex<Watches>,
    watchers: Mutex<Watchers>,
    /// Starts the task that checks the nodes of both.
    monitor: Once,
    asks: Asks,
    /// The node's entities, while anything uses them. A message that is decoded here may hold references to them.
    pub(super) region: Mutex<Option<Weak<dyn Any + Send + Sync>>>,
}

impl RemoteActors {
    /// Connects `system` with the actors of other nodes. The system's own `actor_selection` then finds remote actors too.
    ///
    /// This does not keep the node alive.
    pub fn new(system: &ActorSystem, node: &ClusterTransport) -> Self {
        let core = ActorsCore::new(node);
        system.set_remote_provider(Arc::clone(&core) as Arc<dyn RemoteProvider>);
        Self { system: system.clone(), core }
    }

    /// Starts an actor as `ActorSystem::actor_of` does, and *exposes* it: other nodes can send to it, watch it and stop it, until it
    /// stops. It keeps the interceptor and the supervisor strategy of its `props`.
    ///
    /// For the first 3 s after the node has begun to take tells, or has joined its [`Cluster`](crate::atomr::Cluster), a message waits for
    /// its actor to be spawned.
    ///
    /// # Errors
    /// Those of `actor_of`, as for a name that is taken.
    #[doc(alias("expose_actor", "actor_of"))]
    pub fn spawn<A>(
        &self,
        props: Props<A>,
        name: &str,
    ) -> Result<ActorRef<A::Msg>, ActorSystemError>
    where
        A: Actor<Msg: DeserializeOwned>,
    {
        observer::spawn(&self.core, props, |props| self.system.actor_of(props, name))
    }

    /// Like [`spawn`](Self::spawn), for a child of the actor with the context `ctx`. Use it in place of `ctx.spawn`.
    ///
    /// # Errors
    /// `ActorSystemError::Spawn`, with the error of `ctx.spawn`.
    pub fn spawn_child<A>(
        &self,
        ctx: &mut Context<impl Actor>,
        props: Props<A>,
        name: &str,
    ) -> Result<ActorRef<A::Msg>, ActorSystemError>
    where
        A: Actor<Msg: DeserializeOwned>,
    {
        // atomr does not export the type of that error.
        let spawned = observer::spawn(&self.core, props, |props| ctx.spawn(props, name));
        spawned.map_err(|error| ActorSystemError::Spawn(error.to_string()))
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
        if address != self.core.own {
            let actor = self.core.remote(&address, target);
            actor.peer()?;
            return Ok(typed(Arc::new(actor)));
        }
        let not_exposed =
            || SelectionError::NotExposed { path: target.into(), message: type_name::<M>() };
        let exposed = self.core.exposures.get(target);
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
        ActorHandle::at(&self.core, path).map_err(SelectionError::Address)
    }

    /// Returns a handle to `actor`.
    ///
    /// # Errors
    /// * [`SelectionError::NotExposed`]: it is an actor of this node that was not started with [`spawn`](Self::spawn) or
    ///   [`spawn_child`](Self::spawn_child).
    /// * [`SelectionError::Address`]: it belongs to another transport.
    pub fn handle_of<M>(&self, actor: &ActorRef<M>) -> Result<ActorHandle<M>, SelectionError>
    where
        M: Serialize + Send + 'static,
    {
        let path = actor.path().to_string_without_address();
        if actor.is_remote() {
            let address =
                Address::try_from(&actor.path().address).map_err(SelectionError::Address)?;
            return Ok(ActorHandle::new(&self.core, &address, &path));
        }
        // An exposed actor may stop at any time, so that is no error. Its messages are reported.
        if !self.core.exposures.contains(&path, actor) && !actor.is_terminated() {
            return Err(SelectionError::NotExposed { path, message: type_name::<M>() });
        }
        Ok(ActorHandle::new(&self.core, &self.core.own, &path))
    }

    /// Returns a reference for replying to the actor that sent the present message, on this node or another. `M` is the type of its
    /// messages. Pass `ctx.sender()`.
    ///
    /// The sender must have sent with `tell_from`, or the result is `None`. It must be [exposed](Self::spawn) on its node, or
    /// the reply is reported lost.
    pub fn sender<M: Serialize + Send + 'static>(&self, sender: &Sender) -> Option<ActorRef<M>> {
        if let Sender::Remote { path, handle } = sender
            && path.address.has_global_scope()
        {
            return Some(typed(Arc::clone(handle)));
        }
        let path = sender.path().filter(|path| !is_no_sender(path))?;
        // A sender of this node can also name a remote actor in its place.
        let address = if path.address.has_global_scope() {
            &Address::try_from(&path.address).ok()?
        } else {
            &self.core.own
        };
        Some(typed(Arc::new(self.core.remote(address, &path.to_string_without_address()))))
    }

    /// How many replies have reached this node after their [ask](ActorHandle::ask) had ended, most often at its timeout.
    pub fn late_replies(&self) -> u64 {
        self.core.node.late_replies.load(Ordering::Relaxed)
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
        self.core.decode_dead_letter(letter)
    }

    /// Watches `target`, as `ctx.watch` does for actors of the same node. atomr's own `ctx.watch` does nothing for
    /// an `ActorRef` to another node, and takes no [`ActorHandle`].
    ///
    /// The watching actor's `on_terminated` is called once, for the first of these:
    ///
    /// * The target stops.
    /// * The target's process ends, is replaced, or is [quarantined](crate::Peer::quarantine).
    /// * The target's node cannot be reached for about twice the [`idle_timeout`](crate::ConfigBuilder::idle_timeout). It may still be
    ///   alive, and come back. This does not apply while both nodes are members of a [`Cluster`](crate::atomr::Cluster).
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
        let name = ctx.path().to_string_without_address();
        if let Err(error) = self.core.watch(ctx.self_ref().clone(), name, target.path()) {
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
            true => self.core.unwatch(ctx.path().to_string_without_address(), target.path()),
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
        let others = Arc::new(NoActorMessages { actors: Arc::clone(&self.core), sink: sink.sink });
        TellSink { blocks: sink.blocks, ..self.core.sink(Some(others)) }
    }
}

/// Passes all tells to the exposed actors.
impl From<&RemoteActors> for TellSink {
    fn from(remote: &RemoteActors) -> Self {
        remote.core.sink(None)
    }
}

impl ActorsCore {
    pub(super) fn new(node: &ClusterTransport) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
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
            watches: Mutex::default(),
            watchers: Mutex::default(),
            monitor: Once::new(),
            asks: Asks::default(),
            region: Mutex::default(),
        })
    }

    /// `others` gets the tells that are for no exposed actor.
    pub(super) fn sink(&self, others: Option<Arc<dyn RemoteMessageSink>>) -> TellSink {
        self.startup.end_soon();
        TellSink::new::<RemoteActors>(Arc::new(Incoming { actors: self.arc(), others }))
    }

    pub(super) fn decode_dead_letter<M: DeserializeOwned>(
        &self,
        letter: &DeadLetter<'_>,
    ) -> Option<Result<M, FrameError>> {
        let (header, message) = Header::split(letter.tell.payload);
        let header = header.unwrap_or_default();
        // A message that this node has failed to return is not its own.
        if letter.tell.manifest != type_name::<M>()
            || header.ask.is_some()
            || header.returned.is_some()
        {
            return None;
        }
        Some(
            self.decode(cbor::Sender::SameType, message, Duration::ZERO)
                .map_err(FrameError::Decode),
        )
    }

    fn arc(&self) -> Arc<Self> {
        self.this.upgrade().expect("`self` is alive")
    }

    /// A handle to the actor at `path` on the node at `address`.
    pub(super) fn remote(&self, address: &Address, path: &str) -> RemoteActor {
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

impl RemoteProvider for ActorsCore {
    fn local_address(&self) -> &AtomrAddress {
        &self.local_address
    }

    fn resolve(&self, path: &ActorPath) -> Option<Arc<dyn RemoteRef>> {
        let address = Address::try_from(&path.address).ok().filter(|it| *it != self.own)?;
        let actor = self.remote(&address, &path.to_string_without_address());
        actor.peer().is_ok().then(|| Arc::new(actor) as Arc<dyn RemoteRef>)
    }
}
