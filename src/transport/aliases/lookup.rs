//! [`Lookup`]: finds the node behind a name, and finds another one when that becomes unreachable.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::{Instant, sleep, timeout};

use crate::connection::accept::discovery::{Discovery, Found};
use crate::connection::registry::Registry;
use crate::error::{AssociationError, ConnectError, PeerError};
use crate::peer::status::Status;
use crate::peer::{Peer, PeerCore};
use crate::util::sync::Mutex;
use crate::wire::address::Address;

/// After a short burst, a Linux host reports a closed port only once in this time.
const ICMP_INTERVAL: Duration = Duration::from_secs(1);

/// How long a port that was just closed has to show that it is open again.
const REOPENED_WITHIN: Duration = Duration::from_millis(250);

/// The pause between two searches for another node.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);

/// For so long after its end, a lookup makes the next one count as repeated. Linux keeps an unanswered flow as long.
const REMEMBERED: Duration = Duration::from_secs(30);

pub(super) struct Lookup {
    alias: Address,
    registry: Arc<Registry>,
    /// The advertised address of the node behind the name, and when the lookup ended.
    ended: SetOnce<(Result<Address, ConnectError>, Instant)>,
    /// Whether the host has reported a closed port so lately that it may not repeat that, and no node has responded since.
    seems_closed: AtomicBool,
    /// The node of the previous lookup. It serves if this one fails, as long as it is connected.
    predecessor: Option<Address>,
    /// Whether the previous lookup has failed. Requests then do not wait for this one while they have a predecessor.
    is_retry: bool,
    /// The node that has responded since the first one became unreachable.
    successor: Mutex<Option<Address>>,
    /// Whether a task looks after it.
    has_task: AtomicBool,
}

#[derive(PartialEq, Eq)]
pub(super) enum Standing {
    /// It runs, its node takes requests, or it has just found no successor for a draining node.
    Holds,
    /// The next lookup can still learn from it.
    Outdated,
    Forgotten,
}

impl Lookup {
    /// It runs in a task, so that it goes on if the first who asked gives up. `last` is the previous lookup of the name.
    pub(super) fn start(
        alias: &Address,
        last: Option<&Self>,
        registry: &Arc<Registry>,
        discovery: Arc<dyn Discovery>,
    ) -> Arc<Self> {
        let lookup = Arc::new(Self {
            alias: alias.clone(),
            registry: Arc::clone(registry),
            ended: SetOnce::new(),
            seems_closed: last.is_some_and(Self::was_just_rejected).into(),
            predecessor: last.and_then(|last| last.node().or_else(|| last.predecessor.clone())),
            is_retry: last.is_some_and(|last| last.node().is_none()),
            successor: Mutex::new(None),
            has_task: AtomicBool::new(true),
        });
        // A node's own address leads to no other node.
        let is_repeated = last.is_some() && lookup.predecessor.as_ref() != Some(alias);
        let this = Arc::clone(&lookup);
        registry.node.runtime.spawn(async move {
            let found = tokio::select! {
                biased;
                _ = this.registry.node.closing() => Err(PeerError::ShuttingDown.into()),
                found = this.find(Arc::clone(&discovery), is_repeated) => found,
            };
            let _ = this.ended.set((found, Instant::now()));
            this.follow(discovery).await;
        });
        lookup
    }

    pub(super) async fn result(&self) -> Result<Address, ConnectError> {
        if self.is_retry
            && !self.ended.initialized()
            && let Some(predecessor) = self.connected_predecessor()
        {
            return Ok(predecessor);
        }
        let found = tokio::select! {
            biased;
            (found, _) = self.ended.wait() => self.successor.lock().clone().map_or_else(|| found.clone(), Ok),
            () = self.still_closed() => Err(AssociationError::PortClosed.into()),
        };
        found.or_else(|error| self.connected_predecessor().ok_or(error))
    }

    pub(super) fn standing(&self) -> Standing {
        let Some((found, at)) = self.ended.get() else { return Standing::Holds };
        let successor = self.successor.lock();
        let node = successor.as_ref().or(found.as_ref().ok());
        let has = |test: fn(&Status) -> bool| node.is_some_and(|node| self.status_of(node, test));
        let is_pausing = || {
            found.is_err() && at.elapsed() < SEARCH_PAUSE && self.connected_predecessor().is_some()
        };
        if node == Some(&self.registry.node.address) || has(takes_requests) || is_pausing() {
            Standing::Holds
        } else if at.elapsed() < REMEMBERED || has(|_| true) {
            Standing::Outdated
        } else {
            Standing::Forgotten
        }
    }

    /// The task ends with the node's connection, but another connection may have taken its place.
    pub(super) fn keep_following(self: &Arc<Self>, discovery: &Weak<dyn Discovery>) {
        if !self.has_task.load(Relaxed)
            && !self.has_task.swap(true, Relaxed)
            && let Some(discovery) = discovery.upgrade()
        {
            let this = Arc::clone(self);
            self.registry.node.runtime.spawn(async move { this.follow(discovery).await });
        }
    }

    /// The node that requests go to, once the lookup has succeeded.
    fn node(&self) -> Option<Address> {
        self.successor.lock().clone().or_else(|| self.ended.get()?.0.clone().ok())
    }

    fn connected_predecessor(&self) -> Option<Address> {
        self.predecessor.clone().filter(|node| self.status_of(node, |status| status.link.is_some()))
    }

    fn status_of(&self, node: &Address, test: fn(&Status) -> bool) -> bool {
        self.registry.get(node).is_some_and(|peer| test(&peer.status()))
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

    async fn find(
        &self,
        discovery: Arc<dyn Discovery>,
        is_repeated: bool,
    ) -> Result<Address, ConnectError> {
        let alias = self.alias.clone();
        let found =
            if is_repeated { discovery.identify_again(alias) } else { discovery.identify(alias) };
        let found = found.await?;
        self.seems_closed.store(false, Relaxed);
        self.connect(found).await
    }

    async fn connect(
        &self,
        Found { address, flow, incarnation }: Found,
    ) -> Result<Address, ConnectError> {
        if address == self.registry.node.address {
            return Ok(address);
        }
        let peer = Peer::new(self.registry.peer(&address)?);
        peer.core.dial_through(flow);
        let limit = self.registry.node.config.dial_timeout;
        let connected = timeout(limit, peer.connect()).await;
        let status = peer.core.status();
        let why = match connected {
            Ok(Err(error)) => return Err(error.into()),
            Ok(Ok(())) if status.incarnation == incarnation => {
                return Ok(address);
            }
            Ok(Ok(())) => advertised_twice(&address),
            Err(_) => match status.why_not_connected() {
                Some(AssociationError::Stale { .. }) => advertised_twice(&address),
                why => why.unwrap_or(AssociationError::NoAnswer(limit)),
            },
        };
        Err(why.into())
    }

    /// Looks for another node whenever the present one is unreachable, for as long as that takes requests.
    async fn follow(&self, discovery: Arc<dyn Discovery>) {
        let following = async {
            loop {
                // Nothing can take the place of a node that is known by its own address, or of this node.
                let node = self.node().filter(|node| *node != self.alias)?;
                let peer = self.registry.get(&node)?;
                let is_in_doubt =
                    |status: &Status| takes_requests(status) && status.unreachable.is_some();
                wait_for(&peer, |status| !takes_requests(status) || is_in_doubt(status)).await;
                if !takes_requests(&peer.status()) {
                    self.has_task.store(false, Relaxed);
                    return Some(());
                }
                tokio::select! {
                    biased;
                    () = wait_for(&peer, |status| !is_in_doubt(status)) => {}
                    other = self.search(&discovery, &peer) => {
                        *self.successor.lock() = Some(other);
                        // Requests that are held for it may go to the other one.
                        peer.changed.notify_waiters();
                    }
                }
            }
        };
        tokio::select! {
            biased;
            _ = self.registry.node.closing() => {}
            _ = following => {}
        }
    }

    /// Waits until a node other than `present` has responded and is connected.
    async fn search(&self, discovery: &Arc<dyn Discovery>, present: &PeerCore) -> Address {
        loop {
            match Arc::clone(discovery).identify_again(self.alias.clone()).await {
                // It is alive, so its driver repairs or replaces the connection.
                Ok(found) if found.address == present.address => {
                    if found.incarnation != present.status().incarnation {
                        present.dial_through(found.flow);
                    }
                    return pending().await;
                }
                Ok(found) => {
                    if let Ok(other) = self.connect(found).await {
                        return other;
                    }
                }
                Err(_) => {}
            }
            sleep(SEARCH_PAUSE).await;
        }
    }
}

fn takes_requests(status: &Status) -> bool {
    status.link.is_some() && !status.is_draining
}

async fn wait_for(peer: &PeerCore, holds: impl Fn(&Status) -> bool) {
    loop {
        let changed = peer.changed.notified();
        if holds(&peer.status()) {
            return;
        }
        changed.await;
    }
}

fn advertised_twice(address: &Address) -> AssociationError {
    AssociationError::Claim(format!(
        "another node that advertises {address} is connected or has started later; each replica needs an `advertise_host` of its own"
    ))
}
