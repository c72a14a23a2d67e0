//! [`Cluster`]: a node's membership in an atomr cluster.
//!
//! * The `builder` starts it.
//! * `protocol` is the state machine. It gets the time from `clock` and the state of the seeds from `census`. The `test_network` spares it a wait.
//! * The `memory_file` and the `abstention_file` in the `state_folder` tell the next process of its former cluster.
//! * The `exchange` sends its messages as the `content` of a gossip topic. Those from the `inbox` count only after `admission`.
//!   `foreign` finds the nodes that speak another protocol.
//! * An `operator` gets a `report`, and `operator_client` is that end.
//! * `progress` notices that the application has stopped, and `hosting` connects the node's `entities` and the clients, which are its `subscribers`.
//! * `listing` turns its listings into atomr's snapshot and events, which `publishing` shows. `task` connects all that to the node.
//! * The application reads the `tenure` without that task.
//! * `removal` says why a membership has ended, and `errors` why a call has failed.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DaemonSnapshot, Member};
use atomr_core::actor::Address as AtomrAddress;
use tokio::sync::{mpsc, watch};
use tokio::task::coop;
use tokio::time::timeout;

use super::actors::RemoteActors;
use super::entities::Region;
use crate::transport::ClusterTransport;
use crate::typed::group::Group;
use crate::wire::address::Address;

mod abstention_file;
mod admission;
mod builder;
mod census;
mod clock;
mod content;
mod entities;
mod errors;
mod exchange;
mod foreign;
mod hosting;
mod inbox;
mod listing;
mod memory_file;
pub(crate) mod operator;
pub(crate) mod operator_client;
mod progress;
mod protocol;
mod publishing;
mod removal;
pub(crate) mod report;
mod state_folder;
mod subscribers;
mod task;
mod tenure;
mod test_network;

pub use builder::ClusterBuilder;
pub(super) use builder::find_seeds;
pub use errors::{LeaveError, NotJoined, StartError};
use listing::Listing;
pub use removal::Removal;
use task::Command;
use tenure::Tenure;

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
    region: Arc<Region>,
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
        let listing = self.listing.clone();
        let role = role.into();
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

    /// Founds a cluster on an operator's word, although too few seeds or former members respond. Call it on one node only, and **only if no member of
    /// an earlier cluster still runs:** if one does and cannot be reached, there are two clusters.
    ///
    /// It returns at once. A node that hears of a cluster within 5 s of its start, or knows one, joins that instead.
    #[doc(alias("bootstrap", "force"))]
    pub fn found(&self) {
        let _ = self.commands.send(Command::Found);
    }

    /// Stops the membership's task for `time`, as a suspend of the machine does. Suspends that overlap do not add up.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn suspend(&self, time: Duration) {
        let _ = self.commands.send(Command::SuspendUntil(tokio::time::Instant::now() + time));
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
    /// Its [entities](Self::entities) move first, and this waits for the handlers that they are running. It cancels those after their kind's
    /// [`hook_timeout`](crate::atomr::EntityKind::hook_timeout), so do not await it in an entity. It also waits for up to a lease until this node's own messages to entities are handled.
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
