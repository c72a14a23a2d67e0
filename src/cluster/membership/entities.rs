//! The methods with which a [`Cluster`] declares entities and singletons.

use super::Cluster;
use crate::cluster::entities::{
    Declaration, Entities, Entity, EntityError, EntityKind, EntityRef, Instance, StartFailure,
};

impl Cluster {
    /// Declares a kind of [entity](crate::manual::entities): one actor for each key, which the cluster runs on one of the members that
    /// have made this call. `start` makes an entity when its first message comes, and usually loads its state.
    ///
    /// ```
    /// use std::time::Duration;
    /// use cluster_quic::atomr::{Cluster, Entity, Instance, ReplyTo};
    /// # use cluster_quic::{ClusterTransport, Config, InProcessNetwork};
    ///
    /// struct Visits(u64);
    ///
    /// impl Entity for Visits {
    ///     type Msg = ReplyTo<u64>;
    ///
    ///     async fn handle(&mut self, _: &Instance<Self>, reply: ReplyTo<u64>) {
    ///         self.0 += 1;
    ///         reply.send(self.0);
    ///     }
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let config = Config::builder("shop").advertise_port(4400).build()?;
    /// # let node = ClusterTransport::in_process(config, &InProcessNetwork::new(), "shop-0")?;
    /// # let system = atomr_core::actor::ActorSystem::create("shop", Default::default()).await?;
    /// # let cluster = Cluster::builder(&system, &node).join(["shop-0:4400"])?;
    /// # cluster.joined().await?;
    /// let visits = cluster.entities("visits", |_instance| async { Ok(Visits(0)) })?;
    /// assert_eq!(visits.get("/home")?.ask(|reply| reply, Duration::from_secs(5)).await?, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If `start` fails or panics, it is called again after a pause that grows from about 0.1 to 5 s. From the sixth failure on, which is
    /// after about 3 s, the waiting messages are reported to their senders with its error. If many starts fail slowly, as with an overloaded
    /// store, only a few are repeated at a time until they succeed. A start is cancelled after the [`hook_timeout`](EntityKind::hook_timeout),
    /// and the second time the messages are reported.
    ///
    /// The node owns `start`, so one that captures this `Cluster` keeps it alive until the membership ends.
    ///
    /// An interceptor sees each message as a tell to `/entity/<name>/<key>`, on the owner and also on a sender that gets it back.
    ///
    /// The [fencing numbers](crate::atomr::Instance::fence) fit an `i64`. A new cluster takes its first one from the clock.
    ///
    /// # Errors
    /// [`EntityError`]: the name is invalid, or this node hosts it already.
    #[doc(alias("sharding", "grain", "virtual_actor"))]
    pub fn entities<E, F>(
        &self,
        kind: impl Into<EntityKind>,
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Result<Entities<E::Msg>, EntityError>
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let kind = kind.into();
        let declaration = Declaration { is_host: self.hosts(&kind), is_singleton: false };
        self.region.declare(kind, declaration, start)
    }

    /// Declares a singleton: an [entity](Self::entities) of which the cluster has only one. It starts without a message, and is never
    /// stopped for being idle. It runs on the oldest of the members that have made this call, so a member that joins never takes it.
    ///
    /// # Errors
    /// [`EntityError`]: the name is invalid, or this node hosts it already.
    pub fn singleton<E, F>(
        &self,
        kind: impl Into<EntityKind>,
        start: impl Fn(Instance<E>) -> F + Send + Sync + 'static,
    ) -> Result<EntityRef<E::Msg>, EntityError>
    where
        E: Entity,
        F: Future<Output = Result<E, StartFailure>> + Send + 'static,
    {
        let kind = kind.into();
        let declaration = Declaration { is_host: self.hosts(&kind), is_singleton: true };
        self.region.declare(kind, declaration, start)?.get("")
    }

    fn hosts(&self, kind: &EntityKind) -> bool {
        kind.role.as_ref().is_none_or(|role| self.roles.contains(role))
    }
}
