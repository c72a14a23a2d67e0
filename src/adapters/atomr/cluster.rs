//! [`Cluster`]: a node's membership in an atomr cluster.
//!
//! * `protocol` is the state machine. It gets the time from `clock` and the state of the seeds from `census`.
//! * Its messages and those of an `operator` travel in an `envelope`, and count only after `admission`.
//!   `operator_client` is the operator's end.
//! * `progress` notices that the application has stopped, and `hosting` connects the node's `entities`.
//! * `listing` turns its listings into atomr's snapshot and events, and `task` connects all that to the node.
//! * The application reads the `tenure` without that task.
//! * `removal` says why a membership has ended, and `errors` why a call has failed.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DaemonSnapshot, DowningStrategy, Member};
use atomr_core::actor::{ActorSystem, Address as AtomrAddress};
use tokio::sync::{mpsc, watch};
use tokio::task::coop;
use tokio::time::timeout;

use super::RemoteActors;
use crate::error::{HandlerExists, HandlerId};
use crate::messaging::sink::{TellSink, gossip_inbox};
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::typed::group::Group;
use crate::util::hash::hash;
use crate::util::standby::cover_on;
use crate::wire::address::Address;

mod admission;
mod census;
mod clock;
mod entities;
mod envelope;
mod errors;
mod hosting;
mod listing;
pub(crate) mod operator;
pub(crate) mod operator_client;
mod progress;
mod protocol;
mod removal;
mod task;
mod tenure;

use admission::{Admission, Check};
use clock::Clock;
pub use errors::{LeaveError, NotJoined, StartError};
use hosting::Hosting;
use listing::Listing;
use progress::ProgressCheck;
use protocol::{KeepMajorityOrOldest, Lease, Membership, ProcessId, Record, Voters};
pub use removal::Removal;
use task::{Command, Driver};
use tenure::Tenure;

/// How many received messages wait for the state machine.
const INBOX_MESSAGES: usize = 256;

/// A node's membership in an atomr cluster. It takes the place of atomr's daemon, and survives crashes, restarts and partitions.
///
/// ```
/// use atomr_core::actor::ActorSystem;
/// use cluster_quic::atomr::Cluster;
/// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let config = Config::builder("shop").advertise_port(4400).build()?;
/// # let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "shop-0")?;
/// let system = ActorSystem::create("shop", Default::default()).await?;
/// let cluster = Cluster::builder(&system, &node).roles(["backend"]).join(["shop-0:4400", "shop-1:4400"])?;
/// cluster.joined().await?;
/// assert!(cluster.is_oldest());
/// cluster.leave().await?;
/// # Ok(())
/// # }
/// ```
///
/// A member holds a [lease](ClusterBuilder::lease), which the other members renew by acknowledging its heartbeats. If too few of
/// them do, the member downs itself, and [`removed`](Self::removed) returns. The others remove it only after that, and
/// [quarantine](crate::Peer::quarantine) its process. A node is a member only once: to join again, start a new
/// [`ClusterTransport`].
///
/// Clones are handles to the same membership, and keep the node alive. When the last one is dropped, the node leaves as soon as its
/// [entities](Self::entities) have moved, so another member may be the oldest straight away. [`leave`](Self::leave) gives the
/// oldest member a heartbeat to stop its work.
#[derive(Clone)]
#[must_use = "dropping the last handle leaves the cluster"]
#[doc(alias("membership", "split_brain_resolver"))]
pub struct Cluster {
    node: ClusterTransport,
    actors: RemoteActors,
    bus: ClusterEventBus,
    commands: mpsc::UnboundedSender<Command>,
    listing: watch::Receiver<Listing>,
    tenure: Arc<Tenure>,
    roles: Arc<[String]>,
    group: Arc<Group>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({})", self.node.address())
    }
}

impl Cluster {
    /// Prepares `node` and the actors of `system` for a cluster. [`join`](ClusterBuilder::join) starts the membership.
    pub fn builder(system: &ActorSystem, node: &ClusterTransport) -> ClusterBuilder {
        ClusterBuilder {
            node: node.clone(),
            actors: RemoteActors::new(system, node),
            roles: Vec::new(),
            strategy: Arc::new(KeepMajorityOrOldest),
            lease: Lease::DEFAULT.length(),
            bus: ClusterEventBus::new(),
            sink: None,
            check: None,
        }
    }

    /// This node's address.
    pub fn address(&self) -> AtomrAddress {
        self.node.address().into()
    }

    /// Exposes this node's actors, and reaches those of other nodes.
    pub fn actors(&self) -> &RemoteActors {
        &self.actors
    }

    /// The bus on which this node publishes each change of its [`snapshot`](Self::snapshot) once. To get the events from the
    /// start, pass your own bus to [`ClusterBuilder::events`]. If a subscriber panics, the later ones miss that event.
    pub fn events(&self) -> &ClusterEventBus {
        &self.bus
    }

    /// The members, the oldest first, and those of them that this node cannot reach. The list is empty until this node joins. Once
    /// this node is removed, the list lacks it and no longer changes. `version` is always empty.
    pub fn snapshot(&self) -> DaemonSnapshot {
        self.listing.borrow().snapshot(self.node.address())
    }

    /// The members that are up, as a [`Group`] to call. It includes this node and unreachable members, and is empty until this node has
    /// joined. After this node's removal it keeps the last of the others.
    pub fn group(&self) -> Group {
        Group::clone(&self.group)
    }

    /// Those members of the [`group`](Self::group) that have this [role](ClusterBuilder::roles).
    pub fn group_with_role(&self, role: impl Into<String>) -> Group {
        let (listing, role) = (self.listing.clone(), role.into());
        self.group.filter(move |member| {
            listing.borrow().members.get(member).is_some_and(|it| it.record.roles.contains(&role))
        })
    }

    /// The member that joined first. It stays the oldest until it is removed, even while it is
    /// unreachable. `None` while this node is no member.
    pub fn oldest(&self) -> Option<Member> {
        let listing = self.listing.borrow();
        listing.oldest().filter(|_| listing.removal.is_none()).cloned()
    }

    /// Whether this node is up and is the oldest member. That is true on at most one node at a time. It turns `false` the moment that
    /// the lease expires, also if the process was paused or its Linux or Windows machine suspended. So call this before each step that needs a singleton.
    pub fn is_oldest(&self) -> bool {
        // The application has to see the predecessor's removal first.
        self.tenure.holds(&self.tenure.oldest_until)
            && !self.tenure.is_leaving.load(Ordering::Relaxed)
            && self.oldest().is_some_and(|oldest| oldest.address == self.address())
    }

    /// Waits until this node is up. The wait has no time limit, because seeds may start later. The log says what the node
    /// waits for, and so does [`joined_within`](Self::joined_within). Cancel-safe.
    ///
    /// A process that has restarted with its clock set back joins within 45 s.
    ///
    /// # Errors
    /// [`Removal`]: the membership ended before the node was up.
    pub async fn joined(&self) -> Result<(), Removal> {
        self.wait(
            |listing| if listing.has_joined { Some(Ok(())) } else { listing.removal.map(Err) },
        )
        .await
        .unwrap_or(Err(Removal::ShutDown))
    }

    /// Like [`joined`](Self::joined), but gives up after `limit`. The node goes on trying. Cancel-safe.
    ///
    /// # Errors
    /// [`NotJoined`] says for whom the node waits, and why.
    pub async fn joined_within(&self, limit: Duration) -> Result<(), NotJoined> {
        let Ok(joined) = timeout(limit, self.joined()).await else {
            let obstacle = self.listing.borrow().obstacle.as_ref().map(ToString::to_string);
            return Err(NotJoined::Waiting {
                reason: obstacle.unwrap_or("it has just started".into()),
            });
        };
        Ok(joined?)
    }

    /// Founds a cluster on an operator's word, although too few seeds respond. Call it on one node only, and **only if no member of
    /// an earlier cluster still runs:** if one does and cannot be reached, there are two clusters.
    ///
    /// It returns at once. A node that hears of a cluster within 5 s of its start, or knows one, joins that instead.
    #[doc(alias("bootstrap", "force"))]
    pub fn found(&self) {
        let _ = self.commands.send(Command::Found);
    }

    /// Stops the membership's task for `time`, as a suspend of the machine does.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn suspend(&self, time: Duration) {
        let _ = self.commands.send(Command::Suspend(time));
    }

    /// Waits until this node is no member any more, and says why. Stop the node's singletons then, and usually the process: if the
    /// node was downed, the others take over its work after two more heartbeats (2 s by default). Cancel-safe.
    ///
    /// This also returns if all worker threads are blocked, provided that `main` itself awaits it, and not a task. End the process with
    /// [`std::process::exit`] then, because a return from `#[tokio::main]` waits for those threads.
    #[doc(alias("downed", "on_member_removed"))]
    pub async fn removed(&self) -> Removal {
        self.wait(|listing| listing.removal).await.unwrap_or(Removal::ShutDown)
    }

    /// Leaves the cluster, which takes one to four heartbeats (seconds by default). The node stops being
    /// [the oldest](Self::is_oldest) at once, and the others remove it at least a heartbeat later. The node itself goes on running.
    ///
    /// Its [entities](Self::entities) move first, and this waits without a limit for the handlers that they are running. So do not await it
    /// in an entity. It also waits for up to a lease until this node's own messages to entities are handled.
    ///
    /// Cancelling the wait does not stop the leaving.
    ///
    /// If this is the last member that hosts a kind, its entities finish their mailboxes and run `post_stop`. Its own later messages to them
    /// are reported.
    ///
    /// # Errors
    /// [`LeaveError`]. The node is no member after an error either.
    pub async fn leave(&self) -> Result<(), LeaveError> {
        self.tenure.is_leaving.store(true, Ordering::Relaxed);
        let _ = self.commands.send(Command::Leave);
        match self.wait(|listing| listing.removal.zip(listing.is_confirmed)).await {
            Some((Removal::Left, true)) => Ok(()),
            Some((Removal::Left, false)) => Err(LeaveError::Unconfirmed),
            Some((removal, _)) => Err(LeaveError::Removed(removal)),
            None => Err(LeaveError::Removed(Removal::ShutDown)),
        }
    }

    /// Downs `member` on an operator's word. The others remove it once it has heard of that, or once its lease has expired. Returns
    /// `false`, and does nothing, unless both it and this node are members.
    pub fn down(&self, member: &AtomrAddress) -> bool {
        let Ok(address) = Address::try_from(member) else { return false };
        let listing = self.listing.borrow();
        match listing.members.get(&address) {
            Some(listed) if listing.is_up(self.node.address()) => {
                self.commands.send(Command::Down(listed.record.id)).is_ok()
            }
            _ => false,
        }
    }

    /// Waits until `read` returns something. `None` if the node's runtime has ended before.
    async fn wait<T>(&self, read: impl Fn(&Listing) -> Option<T>) -> Option<T> {
        coop::consume_budget().await;
        let mut listings = self.listing.clone();
        let listing = listings.wait_for(|listing| read(listing).is_some()).await.ok()?;
        read(&listing)
    }
}

/// The settings of a [`Cluster`]; made by [`Cluster::builder`].
#[must_use = "call `join`"]
pub struct ClusterBuilder {
    node: ClusterTransport,
    actors: RemoteActors,
    roles: Vec<String>,
    strategy: Arc<dyn DowningStrategy>,
    lease: Duration,
    bus: ClusterEventBus,
    sink: Option<TellSink>,
    check: Option<Check>,
}

impl fmt::Debug for ClusterBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterBuilder({})", self.node.address())
    }
}

impl ClusterBuilder {
    /// This member's roles. By default it has none.
    pub fn roles(self, roles: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { roles: roles.into_iter().map(Into::into).collect(), ..self }
    }

    /// Decides which side of a partition stays. By default the majority does, and in a tie the side with the oldest member.
    ///
    /// Give all nodes the same strategy, and one with which two sides cannot both win. A node applies `DownSelf` and `DownAll` to
    /// itself. With `Stay`, as from atomr's `NoSbr`, unreachable members stay until you call [`Cluster::down`], and no node joins
    /// meanwhile. The strategy sees the members that have a vote, each as `Up` and with its rank in age as its `up_number`.
    /// It runs on the transport's runtime, so it must not block.
    ///
    /// With atomr's `KeepOldestStrategy`, a crash of the oldest member ends the whole cluster. `KeepMajorityStrategy` downs both sides of a
    /// tie. With `NoSbr` no lease expires, so a member that you down while it is cut off learns that only when it can connect again.
    pub fn downing(self, strategy: impl DowningStrategy + 'static) -> Self {
        Self { strategy: Arc::new(strategy), ..self }
    }

    /// For how long this node stays a member while it is cut off or paused: 20 s by default, and between 1 s and 10 minutes.
    ///
    /// The node sends 20 heartbeats in that time, but at least one a second. After a crash, the others remove it when its lease and
    /// at most eight more heartbeats have passed. A heartbeat interval must be longer than half of the RTT. Members may have
    /// different leases.
    ///
    /// A member also downs itself if its application makes no progress for a whole lease. Progress is any remote message or call that is
    /// finished, and any turn of the runtime's queue. On Linux, worker threads that are not blocked count too, for up to 15 leases.
    #[doc(alias = "stable_after")]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Publishes on `bus`, whose subscribers then get every event from the start. They run on the application's runtime.
    pub fn events(self, bus: ClusterEventBus) -> Self {
        Self { bus, ..self }
    }

    /// Passes the raw tells that are not for an exposed actor to `sink`. It gets no actor's message of a type that an exposed actor takes
    /// or has taken, because that returns to its sender as a dead letter. Topics and prefix handlers need no such call.
    pub fn sink(self, sink: impl Into<TellSink>) -> Self {
        Self { sink: Some(sink.into()), ..self }
    }

    /// Decides which nodes may take part in the cluster, usually by their [identity](Peer::identity). This node ignores the
    /// membership messages of all others, so they can neither join nor down anybody. `check` runs for each message, and must not block.
    ///
    /// Without it, the node's [interceptor](ClusterTransport::intercept_incoming) decides. The node asks it whether the peer may use
    /// any handler, and runs none. It ignores a peer that may use none, if the node itself may use one.
    ///
    /// With either, seeds and members get the values of [`set_context`](ClusterTransport::set_context), and find them in the
    /// peer's [context](Peer::context).
    pub fn admit(self, check: impl Fn(&Peer) -> bool + Send + Sync + 'static) -> Self {
        Self { check: Some(Box::new(check)), ..self }
    }

    /// The same as [`Cluster::actors`]. Expose actors here, or within 3 s after the node has joined, because their messages wait only so long.
    pub fn actors(&self) -> &RemoteActors {
        &self.actors
    }

    /// Starts to join the cluster of `seeds`, and returns at once. [`Cluster::joined`] waits for the result. Each seed is
    /// `host:port` or a full address, and its DNS name may have many records. Give all nodes the same seeds, themselves included.
    ///
    /// If no cluster shows itself for 5 s, the seeds found one. That takes a majority of them, unless all others are known not to
    /// run. Until then the node waits. [`Cluster::found`] founds one by hand.
    ///
    /// This sets the node's gossip inbox and its default tell handler.
    ///
    /// # Seeds that do not respond
    ///
    /// | a seed that does not respond | is known not to run |
    /// |---|---|
    /// | has a closed port on this host, or is absent from the in-process or simulated network | yes, so the first of three processes on a laptop founds |
    /// | has a name that DNS says does not exist, while this node's own name resolves | yes, so the first pod of a StatefulSet founds |
    /// | is silent, has a closed port on another host, or cannot be resolved | no, because a partition looks the same |
    ///
    /// A resolver may return an old or partial answer. So founding takes 35 s instead of 5 s if one name stands for many nodes, or if it
    /// relies on a name that does not exist. In Kubernetes, set `publishNotReadyAddresses` on the service, so that DNS lists each pod that runs.
    ///
    /// # Errors
    /// [`StartError`]; the node's handlers are then unchanged.
    pub fn join(
        self,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Cluster, StartError> {
        let Self { node, actors, roles, strategy, lease, bus, sink, check } = self;
        let lease = Lease::try_from(lease).map_err(|_| StartError::Lease { lease })?;
        let seeds = find(&node, seeds)?;
        let (inbox, gossip) = gossip_inbox(INBOX_MESSAGES);
        if node.handlers().gossip.inbox.is_set() {
            return Err(HandlerExists::new(HandlerId::Gossip).into());
        }
        node.on_tell_sink(sink.map_or_else(|| (&actors).into(), |sink| actors.or_else(sink)))?;
        node.set_gossip_receiver(Box::new(inbox))?;
        actors.on_joining();

        let (address, incarnation) = (node.address().clone(), node.incarnation());
        let own =
            Record { id: process_id(&node), address, incarnation, roles: roles.clone(), lease };
        let (commands, commanded) = mpsc::unbounded_channel();
        let (updates, updated) = mpsc::unbounded_channel();
        let (listings, listing) = watch::channel(Listing::default());
        let tenure = Arc::new(Tenure {
            clock: Clock::new(),
            oldest_until: Default::default(),
            hosts_until: Default::default(),
            is_leaving: false.into(),
        });
        let of_entities = Arc::clone(&tenure);
        actors.region().start(own.id, move || of_entities.holds(&of_entities.hosts_until));
        let driver = Driver {
            membership: Membership::new(tenure.clock.now(), own, Voters::new(strategy)),
            admission: Admission::new(check),
            transport: node.clone(),
            actors: actors.clone(),
            listing: Listing::default(),
            updates,
            tenure: Arc::clone(&tenure),
            progress: ProgressCheck::default(),
            hosting: Hosting::new(actors.region()),
        };
        let publishing = task::publish(updated, listings.clone(), bus.clone());
        let publishing = node.node().application.spawn(publishing);
        let driving = driver.run(seeds, gossip, commanded);
        let membership = async { task::show_end(driving.await, publishing, listings).await };
        node.runtime().spawn(cover_on(node.runtime(), membership));
        let group = Arc::new(Group::watch(&node, listing.clone(), Listing::up));
        Ok(Cluster { node, actors, bus, commands, listing, tenure, roles: roles.into(), group })
    }
}

/// A simulation has to repeat, and its incarnations differ. Real ones come from wall clocks, so they may not.
fn process_id(node: &ClusterTransport) -> ProcessId {
    let name = format!("{} {}", node.address(), node.incarnation());
    let salt = match node.node().config.hosts {
        Some(_) => 0,
        None => RandomState::new().hash_one(()),
    };
    ProcessId(hash(name.as_bytes()) ^ salt)
}

fn find(
    node: &ClusterTransport,
    seeds: impl IntoIterator<Item = impl ToString>,
) -> Result<Seeds, StartError> {
    let mut seeds = seeds.into_iter().peekable();
    if seeds.peek().is_none() {
        return Err(StartError::NoSeeds);
    }
    node.seeds(seeds).map_err(StartError::Seed)
}
