//! Connects to a node by any name that reaches it.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

use super::ClusterTransport;
use crate::connection::accept::discovery::{Discovery, Found};
use crate::connection::registry::Registry;
use crate::error::{AssociationError, ConnectError, PeerError};
use crate::peer::Peer;
use crate::util::sync::Mutex;
use crate::wire::address::Address;

/// After a short burst, a Linux host reports a closed port only once in this time.
const ICMP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a port that was just closed has to show that it is open again.
const REOPENED_WITHIN: Duration = Duration::from_millis(250);

/// The latest lookup of each name. All who ask meanwhile share it.
#[derive(Default)]
pub(super) struct Aliases(Mutex<BTreeMap<Address, Arc<Lookup>>>);

struct Lookup {
    /// The advertised address of the node behind the name, and when the lookup ended.
    ended: SetOnce<(Result<Address, ConnectError>, Instant)>,
    /// Whether the host has reported a closed port so lately that it may not repeat that, and no node has responded since.
    seems_closed: AtomicBool,
}

impl Lookup {
    async fn result(&self) -> Result<Address, ConnectError> {
        tokio::select! {
            biased;
            (found, _) = self.ended.wait() => found.clone(),
            () = self.still_closed() => Err(AssociationError::PortClosed.into()),
        }
    }

    /// The lookup goes on after this, so a slow handshake still serves later requests.
    async fn still_closed(&self) {
        if self.seems_closed.load(Relaxed) {
            sleep(REOPENED_WITHIN).await;
        }
        if !self.seems_closed.load(Relaxed) {
            pending().await
        }
    }

    fn was_just_rejected(&self) -> bool {
        self.ended.get().is_some_and(|(found, at)| {
            matches!(found, Err(ConnectError::Dial(AssociationError::PortClosed)))
                && at.elapsed() < ICMP_INTERVAL
        })
    }
}

impl ClusterTransport {
    /// Connects to whichever node is at `host_and_port`, and returns its advertised address. The host may be any name that reaches the
    /// node, such as `localhost`, a pod's IP address or the name of a Kubernetes Service.
    ///
    /// This verifies that the node belongs to the cluster, and that its certificate covers the address that it advertises. It
    /// does not verify the name that you pass, so any member that gets the packets can respond.
    ///
    /// While that node is connected, this method returns at once. Otherwise it asks again, so call it before each request to
    /// follow a server that another one replaces.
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

    /// Makes the next use of `alias` ask again, although its node is still connected.
    #[cfg(feature = "tonic")]
    pub(crate) fn forget_alias(&self, alias: &Address) {
        self.0
            .aliases
            .0
            .lock()
            .retain(|other, lookup| other != alias || !lookup.ended.initialized());
    }

    /// The lookup that runs or still holds, or else a new one.
    fn lookup(&self, alias: &Address) -> Result<Arc<Lookup>, PeerError> {
        let registry = &self.0.registry;
        let is_connected = |address: &Address| {
            registry.get(address).is_some_and(|peer| peer.status().link.is_some())
        };
        let holds = |lookup: &Lookup| match lookup.ended.get() {
            None => true,
            Some((found, _)) => {
                found.as_ref().is_ok_and(|found| found == self.address() || is_connected(found))
            }
        };
        let mut lookups = self.0.aliases.0.lock();
        if let Some(lookup) = lookups.get(alias).filter(|lookup| holds(lookup)) {
            return Ok(Arc::clone(lookup));
        }
        lookups.retain(|_, lookup| holds(lookup) || lookup.was_just_rejected());
        let discovery = self.0.discovery.upgrade().ok_or(PeerError::ShuttingDown)?;
        let seems_closed = lookups.get(alias).is_some_and(|last| last.was_just_rejected());
        let lookup = Arc::new(Lookup { ended: SetOnce::new(), seems_closed: seems_closed.into() });
        lookups.insert(alias.clone(), Arc::clone(&lookup));
        let (result, registry, alias) = (Arc::clone(&lookup), Arc::clone(registry), alias.clone());
        // In a task, so that it goes on if the first who asked gives up.
        self.node().runtime.spawn(async move {
            let found = tokio::select! {
                biased;
                _ = registry.node.closing() => Err(PeerError::ShuttingDown.into()),
                found = find(discovery, &registry, alias, &result) => found,
            };
            let _ = result.ended.set((found, Instant::now()));
        });
        Ok(lookup)
    }
}

async fn find(
    discovery: Arc<dyn Discovery>,
    registry: &Registry,
    alias: Address,
    lookup: &Lookup,
) -> Result<Address, ConnectError> {
    let Found { address, at, incarnation } = discovery.identify(alias).await?;
    lookup.seems_closed.store(false, Relaxed);
    if address == registry.node.address {
        return Ok(address);
    }
    let peer = Peer::new(registry.peer(&address)?);
    peer.0.dial_through(at);
    let limit = registry.node.config.dial_timeout;
    let why = |_| peer.0.status().why_not_connected().unwrap_or(AssociationError::NoAnswer(limit));
    timeout(limit, peer.connect()).await.map_err(why)??;
    if incarnation.is_some() && peer.0.status().incarnation != incarnation {
        let text = format!("another node that advertises {address} is connected");
        return Err(AssociationError::Claim(text).into());
    }
    Ok(address)
}
