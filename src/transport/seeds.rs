//! [`Seeds`]: finds the nodes behind a few names, for a membership protocol.
//!
//! * If a seed is alive but is not in the node's list of members, or if it has restarted, the node sends it a join request
//!   every second. Those requests also merge the two sides after a partition.
//! * The node resolves a seed's name every second until it leads to a member, and then every 5 s. During a DNS outage it
//!   keeps the last records, and it drops them when the name no longer exists.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::{JoinSet, coop};
use tokio::time::{Instant, sleep_until};

use super::ClusterTransport;
use crate::connection::accept::discovery::{Discovery, Found, Pending};
use crate::connection::registry::Registry;
use crate::error::AssociationError;
use crate::node_state::NodeState;
use crate::peer::PeerCore;
use crate::telemetry::event::Event;
use crate::wire::address::{Address, AddressError, Incarnation};
use lost::LostMembers;

mod findings;
mod lost;
mod occupants;

pub(crate) use occupants::Occupant;

/// How often an absent seed is tried, and a name is resolved that leads to no member.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The same for a closed port during the first `dial_timeout`, as a dial to a silent seed repeats its packets.
const STARTING_INTERVAL: Duration = Duration::from_millis(250);

/// How often a name is resolved that leads to a member. A new node does not wait for that, because it has seeds too.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// Limits the handshakes for a name with many records.
const MAX_PROBES: usize = 32;

impl ClusterTransport {
    /// Starts discovering the nodes at `seeds`, for a membership protocol of your own. Each seed is `host:port` or a full
    /// address. A seed's DNS name may have many records, and need not appear in any certificate.
    ///
    /// ```no_run
    /// # use std::collections::HashSet;
    /// # async fn example(node: cluster_quic::ClusterTransport) -> Result<(), Box<dyn std::error::Error>> {
    /// # let members = HashSet::<cluster_quic::Address>::new();
    /// let mut seeds = node.seeds(["demo.default.svc.cluster.local:4400"])?;
    /// while let Some(seed) = seeds.absent(|address| members.contains(address)).await {
    ///     node.send_gossip(&seed, "let me join")?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`AddressError`] for the first seed that is neither `host:port` nor a full address.
    pub fn seeds(
        &self,
        seeds: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Seeds, AddressError> {
        let mut found = Seeds::new(self);
        for seed in seeds {
            found.add(Address::of_system(self.address().system(), &seed.to_string())?);
        }
        Ok(found)
    }
}

/// Discovers the seed nodes through which this node joins a cluster; made by [`ClusterTransport::seeds`]. It does not keep this
/// node alive.
///
/// It resolves each seed's name repeatedly, and asks the node behind each DNS record for its advertised address. That node's
/// certificate must cover the advertised address. [`Event::DialFailed`] reports why a seed cannot be used, once for each kind
/// of error.
///
/// # A membership protocol of your own
///
/// Send heartbeats on a [gossip topic](crate::GossipTopic). Pace them with `sleep`, because a tokio `interval` sends a burst of
/// missed ticks after a pause.
///
/// * **Send a join request** to each seed that [`absent`](Self::absent) returns.
/// * **Timestamp each message.** Gossip to an unreachable peer is queued for up to `retention` (60 s) and may reach the peer's next
///   incarnation. A sequence number would not show the new process that the message is stale, because that process has seen no earlier
///   number.
/// * **Stop sending to departed members,** or the node keeps dialling them.
/// * **Identify a member by address and incarnation,** and gossip both. `Event::PeerUp` reports only the peers that this node is
///   connected to.
/// * **Check `node.has_room_for(&address)`** before using an address learnt from gossip, or a faulty member can exhaust `max_peers`.
/// * **Fence a dead member with `peer.quarantine(incarnation)`,** which refuses it until it restarts. Pass the incarnation that was
///   declared dead: the latest `PeerUp` may already name its successor.
#[must_use = "call `absent` in a loop"]
#[doc(alias("discovery", "bootstrap"))]
pub struct Seeds {
    registry: Arc<Registry>,
    discovery: Weak<dyn Discovery>,
    /// The records of each name. They stay while it cannot be resolved.
    names: BTreeMap<Address, Entry<Vec<Address>>>,
    lost: LostMembers,
    records: BTreeMap<Address, Entry<Found>>,
    tasks: JoinSet<Done>,
    absent: VecDeque<Address>,
    began: Instant,
    /// The records of this node's own name, if that is a seed. The node need not find itself there.
    own_records: Vec<Address>,
    /// Whether it goes on during a shutdown, until the node closes.
    outlasts_drain: bool,
}

/// Something that is found out again and again.
struct Entry<T> {
    value: Option<T>,
    /// The next attempt. `None` while one is in flight.
    due: Option<Instant>,
    attempted: Instant,
    /// Of the last attempt.
    error: Option<AssociationError>,
}

impl<T> Entry<T> {
    fn new() -> Self {
        let now = Instant::now();
        Self { value: None, due: Some(now), attempted: now, error: None }
    }

    fn is_tried(&self) -> bool {
        self.value.is_some() || self.error.is_some()
    }

    fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Ends an attempt to use `seed`, and reports an error that is new.
    fn end(&mut self, registry: &Registry, seed: &Address, error: Option<&AssociationError>) {
        let node = &registry.node;
        let futile = error.is_some_and(AssociationError::is_misconfiguration);
        let retry_in = if futile { node.config.backoff_max } else { RETRY_INTERVAL };
        self.due = Some(Instant::now() + retry_in);
        let before = std::mem::replace(&mut self.error, error.cloned()).map(|error| error.kind());
        if let Some(error) = error.filter(|error| before != Some(error.kind())).cloned() {
            let now = Instant::now().into_std();
            let lacks_route = matches!(error, AssociationError::NoRoute(_));
            if (!lacks_route || node.log_of_routes.lock().line(now)) && node.may_log(now) {
                tracing::warn!(%seed, %error, ?retry_in, "dial failed");
            }
            node.emit(Event::DialFailed { peer: seed.clone(), error, retry_in });
        }
    }
}

enum Done {
    Resolved(Address, Result<Vec<Address>, AssociationError>),
    Identified(Address, Result<Found, AssociationError>),
}

impl fmt::Debug for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names.keys().map(Address::to_string)).finish()
    }
}

impl Seeds {
    pub(crate) fn new(transport: &ClusterTransport) -> Self {
        Self {
            registry: Arc::clone(&transport.0.registry),
            discovery: transport.0.discovery.clone(),
            names: BTreeMap::new(),
            lost: LostMembers::default(),
            records: BTreeMap::new(),
            tasks: JoinSet::new(),
            absent: VecDeque::new(),
            began: Instant::now(),
            own_records: Vec::new(),
            outlasts_drain: false,
        }
    }

    /// For a node whose shutdown waits for messages that need the seeds.
    pub(crate) fn outlasting_drain(self) -> Self {
        Self { outlasts_drain: true, ..self }
    }

    pub(crate) fn add(&mut self, seed: Address) {
        self.names.entry(seed).or_insert_with(Entry::new);
    }

    /// Treats a lost member as a seed until it is a member again, or `limit` has passed.
    #[cfg(any(feature = "foca", feature = "chitchat"))]
    pub(crate) fn look_for(&mut self, member: Address, limit: Option<Duration>) {
        self.lost.add(member, Instant::now(), limit.map(crate::util::tasks::after));
        self.update_records();
    }

    #[cfg(feature = "chitchat")]
    pub(crate) fn system(&self) -> &str {
        self.registry.node.address.system()
    }

    /// The membership protocol has heard of this node, so a dial to it need not wait for a backoff.
    #[cfg(feature = "foca")]
    pub(crate) fn note_alive(&self, member: &Address) {
        if let Some(peer) = self.registry.get(member) {
            peer.was_found(None);
        }
    }

    /// Waits for a seed that is alive, and that either is not a member according to `is_member` or has restarted. Returns the
    /// seed's advertised address, to which you send your protocol's join request. Returns `None` once this node shuts down.
    ///
    /// The same seed is returned every second until it is a member, and again whenever it stops being one. So keep calling this
    /// method after you have joined, because that merges the cluster after a partition. This node's own address is never
    /// returned.
    ///
    /// Cancel-safe.
    pub async fn absent(&mut self, is_member: impl Fn(&Address) -> bool) -> Option<Address> {
        loop {
            if let Some(seed) = self.step(&is_member).await? {
                return Some(seed);
            }
        }
    }

    /// Until then a closed port may mean that a seed is starting together with this node.
    pub(crate) fn grace_end(&self) -> Instant {
        self.began + self.registry.node.config.dial_timeout
    }

    /// Like [`absent`](Self::absent), but also returns, without a seed, whenever it has learnt something.
    pub(crate) async fn step(
        &mut self,
        is_member: &impl Fn(&Address) -> bool,
    ) -> Option<Option<Address>> {
        coop::consume_budget().await;
        self.start_due(is_member)?;
        if let Some(seed) = self.absent.pop_front() {
            return Some(Some(seed));
        }
        let now = Instant::now();
        // A record that is overdue waits for the end of another probe.
        let records = self.records.values().map(|record| record.due);
        let dues = self.names.values().map(|name| name.due).chain(records).flatten();
        let next = dues.filter(|due| *due > now || self.tasks.is_empty()).min();
        let next = next.unwrap_or(now + RETRY_INTERVAL).min(now + RETRY_INTERVAL);
        tokio::select! {
            biased;
            () = end(&self.registry.node, self.outlasts_drain) => return None,
            Some(Ok(done)) = self.tasks.join_next() => match done {
                Done::Resolved(name, records) => self.resolved(&name, records),
                Done::Identified(record, found) => self.identified(&record, found, is_member),
            },
            () = sleep_until(next) => {}
        }
        Some(None)
    }

    /// `None` if the node shuts down.
    fn start_due(&mut self, is_member: &impl Fn(&Address) -> bool) -> Option<()> {
        let (node, outlasts_drain) = (&self.registry.node, self.outlasts_drain);
        let goes_on = if outlasts_drain { !node.is_closing() } else { node.is_running() };
        let discovery = self.discovery.upgrade().filter(|_| goes_on)?;
        let now = Instant::now();
        if self.lost.prune(now, is_member) {
            self.update_records();
        }
        let Self { registry, names, records, tasks, absent, .. } = self;
        for (name, entry) in names.iter_mut().filter(|(_, entry)| entry.is_due(now)) {
            let found = entry.value.iter().flatten().filter_map(|r| records.get(r)?.value.as_ref());
            let joined = found.into_iter().any(|found| is_member(&found.address));
            if joined && entry.error.is_none() && now < entry.attempted + RESOLVE_INTERVAL {
                entry.due = Some(now + RETRY_INTERVAL);
            } else {
                (entry.due, entry.attempted) = (None, now);
                let lookup = Arc::clone(&discovery).records(name.clone());
                spawn(tasks, registry, outlasts_drain, lookup, name.clone(), Done::Resolved);
            }
        }
        let mut due: Vec<_> = records.iter_mut().filter(|(_, entry)| entry.is_due(now)).collect();
        due.sort_by_key(|(_, entry)| entry.due);
        for (record, entry) in due {
            let own = &registry.node.address;
            // Behind a load balancer, a record that has led to this node may lead to another one next time.
            let is_stale = record != own && now >= entry.attempted + RESOLVE_INTERVAL;
            let found = entry.value.as_mut().filter(|f| !(is_stale && f.address == *own));
            if let Some((is_absent, found)) =
                found.and_then(|f| Some((check(registry, f, is_member)?, f)))
            {
                if is_absent && !absent.contains(&found.address) {
                    absent.push_back(found.address.clone());
                }
                entry.due = Some(now + RETRY_INTERVAL);
            } else if tasks.len() < MAX_PROBES {
                (entry.due, entry.attempted) = (None, now);
                let probe = Arc::clone(&discovery).identify(record.clone());
                spawn(tasks, registry, outlasts_drain, probe, record.clone(), Done::Identified);
            }
        }
        Some(())
    }

    fn resolved(&mut self, name: &Address, records: Result<Vec<Address>, AssociationError>) {
        let Some(entry) = self.names.get_mut(name) else { return };
        let own = &self.registry.node.address;
        // Its own name need not resolve on the node itself.
        let records = if name == own {
            self.own_records = records.unwrap_or_default();
            Ok(vec![own.clone()])
        } else {
            records
        };
        entry.end(&self.registry, name, records.as_ref().err());
        entry.value = match records {
            Ok(records) => Some(records),
            Err(error) if error.is_unknown_name() => None,
            Err(_) => return,
        };
        self.update_records();
    }

    fn update_records(&mut self) {
        let own = &self.registry.node.address;
        let mut known = std::mem::take(&mut self.records);
        let of_names = self.names.values().flat_map(|name| name.value.iter().flatten());
        for record in of_names.chain(self.lost.addresses()) {
            let new = || {
                // Most often a numeric seed is the advertised address. A connection to it then saves the probe.
                let was_connected = |peer: Arc<PeerCore>| peer.status().associations > 0;
                let is_known =
                    record == own || self.registry.get(record).is_some_and(was_connected);
                let found = Found { address: record.clone(), incarnation: None, flow: None };
                Entry { value: is_known.then_some(found), ..Entry::new() }
            };
            self.records
                .entry(record.clone())
                .or_insert_with(|| known.remove(record).unwrap_or_else(new));
        }
    }

    fn identified(
        &mut self,
        record: &Address,
        found: Result<Found, AssociationError>,
        is_member: &impl Fn(&Address) -> bool,
    ) {
        let is_starting =
            matches!(found, Err(AssociationError::PortClosed)) && Instant::now() < self.grace_end();
        let Some(entry) = self.records.get_mut(record) else { return };
        let mut names =
            self.names.values().filter(|n| n.value.iter().flatten().any(|r| r == record));
        let is_seed = names.clone().next().is_some();
        if !is_seed {
            // The absence of a lost member is no news.
            entry.error = found.as_ref().err().cloned();
        }
        entry.end(&self.registry, record, found.as_ref().err());
        let Ok(mut found) = found else {
            if is_starting {
                entry.due = Some(Instant::now() + STARTING_INTERVAL);
            }
            if !is_seed {
                let backoff = self.lost.backoff(record, Instant::now());
                entry.due = entry.due.map(|due| due + backoff);
            }
            return;
        };
        // During a DNS outage nothing says that another node at this IP address belongs to the name.
        let is_other = entry.value.as_ref().is_some_and(|before| before.address != found.address);
        if is_other && is_seed && names.all(|name| name.error.is_some()) {
            return;
        }
        // Taken, because it may keep a spare port open.
        let at = found.flow.take().map(|flow| flow.to);
        let before = entry.value.replace(found.clone()).filter(|f| f.address == found.address);
        if !self.registry.has_room_for(&found.address) {
            return;
        }
        // This fails for the node itself.
        let Ok(peer) = self.registry.peer(&found.address) else { return };
        peer.was_found(at);
        let restarted = differ(before.and_then(|f| f.incarnation), found.incarnation);
        if (restarted || !is_member(&found.address)) && !self.absent.contains(&found.address) {
            self.absent.push_back(found.address);
        }
    }
}

/// Whether both are known, and are different processes.
fn differ(before: Option<Incarnation>, now: Option<Incarnation>) -> bool {
    before.zip(now).is_some_and(|(before, now)| before != now)
}

/// Whether a seed that was found before is absent. `None` if only a probe can tell.
fn check(
    registry: &Registry,
    found: &mut Found,
    is_member: &impl Fn(&Address) -> bool,
) -> Option<bool> {
    if found.address == registry.node.address {
        return Some(false);
    }
    let member = is_member(&found.address);
    let Some(peer) = registry.get(&found.address) else { return member.then_some(false) };
    let status = peer.status();
    match (status.why_unreachable(), &status.link) {
        (None, Some(_)) => {
            let before = std::mem::replace(&mut found.incarnation, status.incarnation);
            Some(!member || differ(before, status.incarnation))
        }
        (None, None) => member.then_some(false),
        (Some(_), _) => None,
    }
}

/// Waits until the discovery has to end.
fn end(node: &Arc<NodeState>, outlasts_drain: bool) -> impl Future<Output = ()> + use<> {
    let node = Arc::clone(node);
    async move { if outlasts_drain { _ = node.closing().await } else { node.shutting_down().await } }
}

/// Runs `work` on the node's runtime. It ends with the node, whose socket it holds.
fn spawn<T: 'static>(
    tasks: &mut JoinSet<Done>,
    registry: &Registry,
    outlasts_drain: bool,
    work: Pending<T>,
    about: Address,
    done: fn(Address, Result<T, AssociationError>) -> Done,
) {
    let shutting_down = end(&registry.node, outlasts_drain);
    let task = async move {
        tokio::select! {
            biased;
            () = shutting_down => done(about, Err(AssociationError::ShuttingDown)),
            result = work => done(about, result),
        }
    };
    tasks.spawn_on(task, &registry.node.runtime);
}
