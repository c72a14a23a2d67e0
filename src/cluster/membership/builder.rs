//! [`ClusterBuilder`]: the settings of a membership, and its start.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use atomr_cluster::{ClusterEventBus, DowningStrategy};
use atomr_core::actor::ActorSystem;
use tokio::sync::{mpsc, watch};

use super::abstention_file::AbstentionFile;
use super::admission::Check;
use super::clock::Clock;
use super::errors::StartError;
use super::exchange::Exchange;
use super::hosting::Hosting;
use super::listing::Listing;
use super::memory_file::MemoryFile;
use super::progress::ProgressCheck;
use super::protocol::{KeepMajorityOrOldest, Lease, Membership, ProcessId, Record, Voters};
use super::state_folder::StateFolder;
use super::subscribers::Subscribers;
use super::task::Driver;
use super::tenure::Tenure;
use super::test_network::TestNetwork;
use super::{Cluster, publishing};
use crate::cluster::actors::RemoteActors;
use crate::cluster::entities::Region;
use crate::error::HandlerId;
use crate::messaging::sink::TellSink;
use crate::peer::Peer;
use crate::transport::ClusterTransport;
use crate::transport::seeds::Seeds;
use crate::typed::group::Group;
use crate::util::hash::hash;
use crate::util::standby::cover_on;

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
    /// With a `check`, that alone decides who joins. It also guards an operator's requests. Seeds and members then get the values of
    /// [`set_context`](ClusterTransport::set_context), and find them in the peer's [context](Peer::context).
    ///
    /// Without one, the node's [interceptor](ClusterTransport::intercept_incoming) decides: each process has to pass it once with the call
    /// `cluster-quic/join`. A node that has neither admits each peer.
    pub fn admit(self, check: impl Fn(&Peer) -> bool + Send + Sync + 'static) -> Self {
        Self { check: Some(Box::new(check)), ..self }
    }

    /// The same as [`Cluster::actors`]. Spawn exposed actors here, or within 3 s after the node has joined, because their messages wait only so long.
    pub fn actors(&self) -> &RemoteActors {
        &self.actors
    }

    /// Starts to join the cluster of `seeds`, and returns at once. [`Cluster::joined`] waits for the result. Each seed is
    /// `host:port` or a full address, and its DNS name may have many records. Give all nodes the same seeds, themselves included.
    ///
    /// If no seed answers as a member within 5 s, the seeds found a new cluster. That takes a majority of them, unless all others are known
    /// not to run. Until then the node waits. [`Cluster::found`] founds one by hand. On an in-process network without a member, the seeds do not
    /// wait those 5 s.
    ///
    /// A member that is removed while it is cut off leaves a small file for the next process at its address. That one joins any cluster
    /// that it finds, but counts towards founding only once the former cluster is known to have ended. The file is in `$STATE_DIRECTORY`
    /// if that is set. Otherwise it is in the user's state folder, usually `~/.local/state/cluster-quic`, or else in the temporary folder.
    ///
    /// This sets the node's default tell handler, and serves the calls `cluster-quic/join`, `members`, `entities`, `down` and `found`, and the
    /// feed `cluster-quic/directory`.
    ///
    /// # Seeds that do not respond
    ///
    /// | a seed that does not respond | is known not to run |
    /// |---|---|
    /// | has a closed port on this host, or is absent from the in-process or simulated network and not cut off | yes, so the first of three processes on a laptop founds |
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
        let seeds = find_seeds(&node, seeds)?;
        let region = Region::of(&actors.core);
        let sink = match sink {
            Some(sink) => actors.or_else(sink),
            None => TellSink::from(&actors),
        };
        node.on_tell_sink(region.sink(sink))?;
        let id = process_id(&node);
        let handlers = Exchange::start(&node, check)
            .and_then(|exchange| Ok((exchange, Subscribers::serve(&node, id)?)));
        let (exchange, subscribers) = handlers.inspect_err(|_| {
            node.remove_handler(HandlerId::Tells);
        })?;
        actors.on_joining();

        let address = node.address().clone();
        let incarnation = node.incarnation();
        let own = Record { id, address, incarnation, roles: roles.clone(), lease };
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
        region.start(own.id, move || of_entities.holds(&of_entities.hosts_until));
        let mut membership = Membership::new(tenure.clock.now(), own, Voters::new(strategy));
        let folder = StateFolder::of(node.node());
        let abstention_file = AbstentionFile::of(node.node(), folder.clone());
        let mut memory_file = MemoryFile::of(node.node(), folder);
        membership.inheritance = memory_file.read();
        membership.inheritance.abstention = abstention_file.read();
        let driver = Driver {
            membership,
            memory_file,
            abstention_file,
            held_votes: Vec::new(),
            exchange,
            transport: node.clone(),
            actors: actors.clone(),
            region: Arc::clone(&region),
            listing: Listing::default(),
            updates,
            tenure: Arc::clone(&tenure),
            progress: ProgressCheck::default(),
            hosting: Hosting::new(Arc::clone(&region), subscribers),
            test_network: TestNetwork::of(node.node()),
        };
        let publishing = publishing::publish(updated, listings.clone(), bus.clone());
        let publishing = node.node().application.spawn(publishing);
        let driving = driver.run(seeds, commanded);
        let membership = async { publishing::show_end(driving.await, publishing, listings).await };
        node.runtime().spawn(cover_on(node.runtime(), membership));
        let group = Arc::new(Group::watch(&node, listing.clone(), Listing::up));
        Ok(Cluster {
            node,
            actors,
            region,
            bus,
            commands,
            listing,
            tenure,
            roles: roles.into(),
            group,
        })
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

pub(crate) fn find_seeds(
    node: &ClusterTransport,
    seeds: impl IntoIterator<Item = impl ToString>,
) -> Result<Seeds, StartError> {
    let mut seeds = seeds.into_iter().peekable();
    if seeds.peek().is_none() {
        return Err(StartError::NoSeeds);
    }
    node.seeds(seeds).map_err(StartError::Seed)
}
