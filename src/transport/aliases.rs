//! Connects to a node by any name that reaches it.

mod lookup;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::lookup::{Lookup, Standing};
use super::ClusterTransport;
use crate::error::{ConnectError, PeerError};
use crate::util::sync::Mutex;
use crate::wire::address::Address;

/// The latest lookup of each name. All who ask meanwhile share it.
#[derive(Default)]
pub(super) struct Aliases(Mutex<BTreeMap<Address, Arc<Lookup>>>);

impl ClusterTransport {
    /// Connects to whichever node is at `host_and_port`, and returns its advertised address. The host may be any name that reaches the
    /// node, such as `localhost`, a pod's IP address or the name of a Kubernetes Service.
    ///
    /// This verifies that the node belongs to the cluster, and that its certificate covers the address that it advertises. It
    /// does not verify the name that you pass, so any member that gets the packets can respond.
    ///
    /// While that node is connected, this method returns at once. Otherwise it asks again, so call it before each request to
    /// follow a server that another one replaces. It also asks again when that node is draining or unreachable, and returns it for as long
    /// as no other one responds. The first call after a draining node's refusal waits for that answer.
    ///
    /// # Through a Kubernetes Service
    ///
    /// A client need not be able to reach the names that the pods advertise. It tries several source ports, because conntrack keeps a UDP flow
    /// with its pod. Requests keep the old connection until another pod has responded.
    ///
    /// A service still cannot do this for UDP:
    ///
    /// * **Tell a client that its pod has left.** The first request to a draining pod fails. After a crash or a deleted flow, so do the requests of
    ///   the next 0.1 to 1 s, and they take up to `idle_timeout` to fail.
    /// * **Balance requests.** A client stays with one pod. To spread its requests, use `Group::discover` with the headless service.
    /// * **Move a client that may use only one source port,** behind a firewall. It reaches another pod when its flow is deleted or expires.
    ///
    /// # Errors
    /// [`ConnectError`] as soon as one attempt has failed. A port that was closed less than a second ago still counts as closed if no
    /// node responds within 250 ms. The attempt then goes on, and serves a later call.
    #[doc(alias("alias", "resolve", "url"))]
    pub async fn connect(&self, host_and_port: &str) -> Result<Address, ConnectError> {
        let alias = Address::of_system(self.address().system(), host_and_port);
        self.connect_alias(&alias.map_err(PeerError::from)?).await
    }

    pub(crate) async fn connect_alias(&self, alias: &Address) -> Result<Address, ConnectError> {
        let lookup = self.lookup(alias)?;
        tokio::select! {
            biased;
            found = lookup.result() => found,
            _ = self.node().ended.wait() => Err(PeerError::ShuttingDown.into()),
        }
    }

    /// The lookup that runs or still holds, or else a new one.
    fn lookup(&self, alias: &Address) -> Result<Arc<Lookup>, PeerError> {
        let (registry, discovery) = (&self.0.registry, &self.0.discovery);
        let mut lookups = self.0.aliases.0.lock();
        let last = lookups.get(alias).cloned();
        if let Some(last) = last.as_ref().filter(|last| last.standing() == Standing::Holds) {
            last.keep_following(discovery);
            return Ok(Arc::clone(last));
        }
        lookups.retain(|_, lookup| lookup.standing() != Standing::Forgotten);
        let discovery = discovery.upgrade().ok_or(PeerError::ShuttingDown)?;
        let lookup = Lookup::start(alias, last.as_deref(), registry, discovery);
        lookups.insert(alias.clone(), Arc::clone(&lookup));
        Ok(lookup)
    }
}
