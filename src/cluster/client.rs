//! [`ClusterClient`]: reaches the entities of a cluster from a node that is no member.
//!
//! A client has the router that members have. Its `follower` gets the directory from each member.

mod follower;

use std::fmt;
use std::sync::Arc;

use self::follower::Follower;
use super::actors::{ActorsCore, RemoteActors};
use super::entities::{Entities, EntityError, EntityRef, Region};
use super::membership::{StartError, find_seeds};
use crate::transport::ClusterTransport;

/// Sends to the [entities](crate::manual::entities) of a [`Cluster`](crate::atomr::Cluster) from a process that is no member, such as a
/// gateway. It has no vote, hosts nothing, and adds no gossip.
///
/// ```no_run
/// use std::time::Duration;
/// use cluster_quic::atomr::{ClusterClient, ReplyTo};
/// use cluster_quic::{ClusterSecret, ClusterTransport};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let node = ClusterTransport::client(&ClusterSecret::from_file("cluster.secret")?)?;
/// let client = ClusterClient::connect(&node, ["shop-0.internal:4400", "shop-1.internal:4400"])?;
/// let visits = client.entities::<ReplyTo<u64>>("visits")?;
/// println!("{}", visits.get("/home")?.ask(|reply| reply, Duration::from_secs(5)).await?);
/// # Ok(())
/// # }
/// ```
///
/// Its references are those that a member has, with the same order and the same reports of losses. It connects to each member, and sends
/// straight to an entity's owner. It follows moves, and finds the cluster again after all members have restarted.
///
/// A member that leaves waits for up to its lease until the clients that it can reach have their messages back. The messages that
/// any other client has sent there are reported as lost.
///
/// A member's interceptor sees the client's messages, and a subscription to `cluster-quic/directory`, which lists the members.
///
/// The client works for as long as its node does. This handle keeps the node alive, but references do not.
#[derive(Clone)]
#[doc(alias("gateway", "proxy", "EntityClient"))]
pub struct ClusterClient {
    node: ClusterTransport,
    region: Arc<Region>,
}

impl ClusterClient {
    /// Starts to look for the cluster of `seeds`, and returns at once. Messages wait until it is found. Each seed is `host:port` or a
    /// full address, as for [a member](crate::atomr::ClusterBuilder::join).
    ///
    /// This sets the node's default tell handler.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn connect(
        node: &ClusterTransport,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Self, StartError> {
        Self::start(node, ActorsCore::new(node), seeds)
    }

    /// The same for a node that has exposed `actors` too, for example subscribers of entities. It passes their messages to them.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn connect_with(
        node: &ClusterTransport,
        actors: &RemoteActors,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Self, StartError> {
        Self::start(node, Arc::clone(&actors.core), seeds)
    }

    fn start(
        node: &ClusterTransport,
        actors: Arc<ActorsCore>,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Self, StartError> {
        let seeds = find_seeds(node, seeds)?.outlasting_drain();
        let region = Region::of(&actors);
        node.on_tell_sink(region.sink(actors.sink(None)))?;
        node.runtime().spawn(Follower::new(actors, Arc::clone(&region)).run(seeds));
        Ok(Self { node: node.clone(), region })
    }

    /// All entities of the kind with this `name`. Their messages must be of the type `M`.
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
}

impl fmt::Debug for ClusterClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterClient({})", self.node.address())
    }
}
