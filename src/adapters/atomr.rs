//! Lets an `atomr-cluster` use this library in place of atomr's own transports (feature `atomr`).
//!
//! **Start at [`Cluster`].** It makes a node a member of a cluster that survives crashes, restarts and partitions, and gives access
//! to the node's [`RemoteActors`].
//!
//! # atomr's own daemon
//!
//! A program can also run atomr's own daemon. [`ClusterTransport`] implements `atomr_cluster::GossipTransport`. Its `start` accepts
//! the sender that a daemon's `gossip_inbox()` returns, and any `atomr_cluster::RemoteMessageSink`. Addresses convert both ways.
//! [`upgrade`] moves a running cluster from `TcpClusterTransport` to QUIC.
//!
//! These lines change in a program that uses `TcpClusterTransport`:
//!
//! ```diff
//! -let transport = Arc::new(TcpClusterTransport::new(self_addr, bind));
//! -let address = transport.listen().await?;
//! +let config = Config::builder(system_name).cluster("shop").bind(bind).build()?;
//! +let identity = ClusterSecret::from_file("cluster.secret")?.identity(&config)?;
//! +let transport = Arc::new(ClusterTransport::bind(config, &identity)?);
//! +let address = atomr_core::actor::Address::from(transport.address());
//!  let daemon = Arc::new(spawn_daemon(address, transport.clone(), ClusterEventBus::new(), DaemonConfig::default()));
//! -transport.start(daemon.gossip_inbox(), sink);
//! +transport.start(daemon.gossip_inbox(), sink)?;
//! -transport.send_remote(&target, target_path, manifest, payload, sender_path);
//! +transport.send_remote(&target, target_path, manifest, payload, sender_path)?;
//! -transport.shutdown().await;
//! +transport.shutdown(Duration::from_secs(5)).await;
//! ```
//!
//! * `sink` must be typed as `Arc<dyn atomr_cluster::RemoteMessageSink>`. `deliver` may run concurrently for different targets. If
//!   it blocks, pass `TellSink::from(sink).blocking()`.
//! * `advertise_host` replaces `with_advertised`.
//! * To run `RemoteActors` on the same node, pass `remote.or_else(sink)` to `start`, and omit `on_tell_sink`.
//!
//! The daemon neither joins through a seed nor detects dead nodes. Use [`join_through`] to join, and [`down_lost_members`] to remove
//! dead nodes:
//!
//! ```rust
//! use std::{sync::Arc, time::Duration};
//!
//! use atomr_cluster::ClusterDaemonHandle;
//! use atomr_core::actor::Address;
//! use cluster_quic::ClusterTransport;
//! use cluster_quic::atomr::{JoinError, down_lost_members, join_through};
//!
//! async fn join(node: &ClusterTransport, daemon: &Arc<ClusterDaemonHandle>, seed: &Address) -> Result<(), JoinError> {
//!     join_through(node, daemon, vec!["backend".into()], seed, Duration::from_secs(30)).await?;
//!     down_lost_members(node, daemon, Duration::from_secs(60));
//!     Ok(())
//! }
//! ```
//!
//! The first node calls `daemon.join(Member::new(address, roles))` instead of `join_through`.
//!
//! The node corrects the gossip that its daemon receives. So a member that has left or was downed is removed once, and may then
//! restart at its address. These limits of the daemon remain, and `Cluster` has none of them:
//!
//! * `down_lost_members` acts only on a node that reaches a majority. So a cluster of two downs nobody, and the minority of a partition
//!   keeps running until you restart it.
//! * The split-brain resolver of `spawn_daemon_with_sbr` never acts, because the daemon never marks a member unreachable.
//! * The daemon publishes no event for most changes that it learns by gossip.
//! * The lowest address counts as the oldest member.
//!
//! Numeric IPv6 addresses do not work with atomr's daemons. They read the sender's address of every gossip message
//! with atomr's `Address::parse`, which cannot read them. Advertise a host name that resolves to IPv6.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use atomr_cluster::{ClusterDaemonHandle, GossipPdu, GossipTransport, Member, MemberStatus};
use atomr_core::actor::Address as AtomrAddress;
use tokio::task::JoinHandle;
use tokio::task::coop;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{PeerError, SendError};
use crate::messaging::sink::TellSink;
use crate::peer::Peer;
use crate::telemetry::stats::{PeerState, PeerStats};
use crate::transport::{ClusterTransport, no_peer};
use crate::util::tasks::Pulse;
use crate::util::text::escape;
use crate::wire::address::{Address, AddressError, SCHEME};
use crate::wire::frame::{RemoteTell, RemoteTellRef};

mod actors;
pub(crate) mod cluster;
pub(super) mod filter;
mod notices;
mod placement;
#[cfg(test)]
mod tests;
pub mod upgrade;

pub use actors::{
    ActorHandle, Ask, Entities, Entity, EntityError, EntityKind, EntityRef, Instance, RemoteActors,
    ReplyTo, SelectionError, StartFailure, Watchable, remote_sender,
};
pub use cluster::{Cluster, ClusterBuilder, LeaveError, NotJoined, Removal, StartError};

impl From<&Address> for AtomrAddress {
    fn from(address: &Address) -> Self {
        Self::remote(SCHEME, address.system(), address.host(), address.port())
    }
}

impl From<Address> for AtomrAddress {
    fn from(address: Address) -> Self {
        Self::from(&address)
    }
}

/// Fails for an address without host or port, and for the scheme of another transport.
impl TryFrom<&AtomrAddress> for Address {
    type Error = AddressError;

    fn try_from(address: &AtomrAddress) -> Result<Self, AddressError> {
        let (Some(host), Some(port)) = (&address.host, address.port) else {
            return Err(AddressError::Local { address: address.to_string() });
        };
        if address.protocol != SCHEME {
            return Err(AddressError::Scheme { scheme: address.protocol.clone() });
        }
        Self::new(address.system.as_str(), host.as_str(), port)
    }
}

impl TryFrom<AtomrAddress> for Address {
    type Error = AddressError;

    fn try_from(address: AtomrAddress) -> Result<Self, AddressError> {
        Self::try_from(&address)
    }
}

/// Sending is best effort, as the trait requires: a failure is logged, not returned. Gossip that a daemon sends to itself is
/// dropped.
///
/// If the node's gossip inbox belongs to a daemon, the node corrects what that daemon receives. A member that has left or was
/// downed is then removed once, and stays out until it joins again.
impl GossipTransport for ClusterTransport {
    fn send(&self, target: &AtomrAddress, mut pdu: GossipPdu) {
        filter::on_send(self, target, &mut pdu);
        send_unfiltered(self, target, &pdu);
    }
}

fn send_unfiltered(transport: &ClusterTransport, target: &AtomrAddress, pdu: &GossipPdu) {
    match Address::try_from(target) {
        Ok(to) => send_pdu(transport, &to, pdu),
        Err(error) => not_sent(transport, target, &error),
    }
}

fn send_pdu(transport: &ClusterTransport, to: &Address, pdu: &GossipPdu) {
    if !transport.has_room_for(to) {
        return;
    }
    match transport.send_gossip(to, pdu) {
        Ok(())
        | Err(SendError::ShuttingDown(()) | SendError::Peer { error: PeerError::Own(_), .. }) => {}
        Err(error) => not_sent(transport, &to.into(), &error),
    }
}

/// Logs that gossip was not sent. This can happen in every gossip round, so warnings are limited in number, and
/// further ones are logged at debug level.
fn not_sent(transport: &ClusterTransport, target: &AtomrAddress, error: &dyn fmt::Display) {
    // The address may come from gossip, and atomr does not check it.
    let target = escape(&target.to_string());
    match transport.node().may_log(std::time::Instant::now()) {
        true => tracing::warn!(%target, %error, "gossip not sent"),
        false => tracing::debug!(%target, %error, "gossip not sent"),
    }
}

/// An `atomr_cluster::RemoteMessageSink` is not told which node sent a tell.
impl From<Arc<dyn atomr_cluster::RemoteMessageSink>> for TellSink {
    fn from(sink: Arc<dyn atomr_cluster::RemoteMessageSink>) -> Self {
        let deliver = move |_: &Address, tell: RemoteTellRef<'_>| {
            sink.deliver(tell.target_path, tell.manifest, tell.payload, tell.sender_path);
        };
        Self::new::<dyn atomr_cluster::RemoteMessageSink>(Arc::new(deliver))
    }
}

impl ClusterTransport {
    /// Sends a tell, with the parameters of `TcpClusterTransport::send_remote`. Unlike that method, this one returns an error
    /// that holds the tell if it was not accepted. A tell to the node's own address goes to its own sink.
    ///
    /// `Ok` means only that the tell is queued, so it is also the result if the two nodes refuse each other. A burst that exceeds
    /// [`lane_budget`](crate::ConfigBuilder::lane_budget), 32 MiB by default, gets errors. Raise that budget, or use
    /// [`tell_when_ready`](Self::tell_when_ready).
    ///
    /// # Errors
    /// [`SendRemoteError`].
    pub fn send_remote(
        &self,
        target: &AtomrAddress,
        target_path: String,
        manifest: String,
        payload: Vec<u8>,
        sender_path: Option<String>,
    ) -> Result<(), SendRemoteError> {
        let tell = RemoteTell { target_path, manifest, payload, sender_path };
        let to = match Address::try_from(target) {
            Ok(to) => to,
            Err(error) => return Err(SendRemoteError::Address { error, tell: Box::new(tell) }),
        };
        let sent = match self.downgrade().peer_or_self(&to) {
            Ok(peer) => peer.tell(tell),
            Err(error) => Err(no_peer(error, tell)),
        };
        sent.map_err(|error| SendRemoteError::Send(Box::new(error)))
    }
}

/// Why [`ClusterTransport::send_remote`] did not accept a tell.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SendRemoteError {
    /// The target is not an address of this transport.
    #[error("{error}")]
    Address {
        /// What is wrong with it.
        error: AddressError,
        /// The tell that was not sent.
        tell: Box<RemoteTell>,
    },
    /// The transport did not accept the tell.
    #[error(transparent)]
    Send(Box<SendError<RemoteTell>>),
}

/// Makes `daemon` a member of the cluster that `seed` belongs to.
///
/// The daemon first joins its own address, with `roles`, so do not call `daemon.join` too. Then this function tells
/// the seed about the node, and asks it for the members that it knows. It returns once gossip has flowed both ways, or
/// fails after `within`. The other members learn about the node by gossip. The first node of a cluster has no seed and
/// only joins itself: `daemon.join(Member::new(own_address, vec![]))`.
///
/// `seed` must be the member's current address. A node that was upgraded to QUIC can still be reached at its old address, but
/// it responds under the new one, so this function would time out.
///
/// Calling `daemon.join` with the seed's address is not enough, over any transport. A daemon advances its own vector clock in
/// every round. So a seed that does not know this node sees two concurrent clocks, responds with its own members, and usually
/// never asks for this node's. This function therefore pushes this node's entry to the seed.
///
/// It does not add the seed to this node's members, because such an entry would say `Joining` and have no roles. The next round
/// of gossip would spread that entry, and overwrite what the other nodes know about the seed.
///
/// # Errors
/// [`JoinError`]. After any error but [`Own`](JoinError::Own), another call may succeed. Cancel-safe.
pub async fn join_through(
    transport: &impl GossipTransport,
    daemon: &ClusterDaemonHandle,
    roles: Vec<String>,
    seed: &AtomrAddress,
    within: Duration,
) -> Result<(), JoinError> {
    coop::consume_budget().await;
    let own = daemon.address().clone();
    if *seed == own {
        return Err(JoinError::Own { address: own });
    }
    let was_up = AtomicBool::new(false);
    let refusals =
        || daemon.snapshot().version.versions.get(&notices::refusal_key(seed, &own)).copied();
    let refused_before = refusals();
    daemon.join(Member::new(own.clone(), roles.clone()));
    // A round marks it `Up`. Until then, a member that still gossips to this port would learn the entry as `Joining`, and send it back.
    daemon.tick();
    let (name, from) = (seed.to_string(), own.to_string());
    let heard = || daemon.snapshot().version.versions.get(&name).copied();
    // atomr's merge keeps the entry that arrives last. So never send one that says `Joining`: it could replace
    // `Up`.
    let up = |member: &Member| member.address == own && member.status == MemberStatus::Up;
    let introductions = async {
        let mut last = None;
        // Send the entry twice. The first may be displaced by newer gossip, or be lost if both nodes dialled at
        // once and its connection is the one that is closed. The second follows an answer of the seed's, so it
        // has a connection that works.
        for _ in 0..2 {
            let entry = loop {
                if let Some(entry) = daemon.snapshot().state.members.into_iter().find(up) {
                    break entry;
                }
                sleep(Duration::from_millis(1)).await;
            };
            was_up.store(true, Ordering::Relaxed);
            // Gossip may have brought back the entry of this address's previous process, which had other roles.
            let envelope = notices::introduction(&own, Member { roles: roles.clone(), ..entry });
            daemon.apply_gossip(envelope.clone());
            GossipTransport::send(transport, seed, envelope);
            let mut asked: Option<Instant> = None;
            while heard() <= last {
                if refusals() > refused_before {
                    return Err(JoinError::Refused { seed: seed.clone() });
                }
                if asked.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
                    let version = daemon.snapshot().version;
                    let status = GossipPdu::Status { from: from.clone(), version };
                    GossipTransport::send(transport, seed, status);
                    asked = Some(Instant::now());
                }
                sleep(Duration::from_millis(1)).await;
            }
            last = heard();
        }
        Ok(())
    };
    timeout(within, introductions).await.map_err(|_| match was_up.load(Ordering::Relaxed) {
        true => JoinError::SeedSilent { seed: seed.clone(), within },
        false => JoinError::NotUp { within },
    })?
}

/// How long to wait for the seed's answer before asking again.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// Why [`join_through`] did not bring a node into the cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The seed's address is this node's own. Nothing was done.
    #[error("{address} is this node's own address: join through another node")]
    #[non_exhaustive]
    Own {
        /// The address.
        address: AtomrAddress,
    },
    /// This node's own daemon did not mark the node as `Up`. The daemon has ended, or it has downed this address.
    #[error("the local daemon did not mark this node Up within {within:?}")]
    #[non_exhaustive]
    NotUp {
        /// How long the call waited.
        within: Duration,
    },
    /// The seed runs a [`Cluster`], which has no daemons as members.
    #[error(
        "seed {seed} refuses this node: it runs `atomr::Cluster`, which atomr's daemon cannot join"
    )]
    #[non_exhaustive]
    Refused {
        /// The seed.
        seed: AtomrAddress,
    },
    /// No gossip from the seed arrived in time.
    #[error("no gossip from seed {seed} within {within:?}")]
    #[non_exhaustive]
    SeedSilent {
        /// The seed.
        seed: AtomrAddress,
        /// How long the call waited.
        within: Duration,
    },
}

/// Starts a task that downs each member of `daemon` that this node has been unable to reach for the duration `after`.
///
/// An atomr daemon does not notice dead nodes: a killed member stays `Up` until somebody calls `down`. This task
/// calls it. It also [quarantines](crate::Peer::quarantine) the lost process: if that process is still alive, it
/// is refused until it is restarted.
///
/// The time counts from the end of the member's last association, or from the first dial if there was no association.
///
/// Gossip from another node can bring a downed member back. If that happens within 5 s, the task downs the member again at
/// once. If it happens later, the task waits for `after` again, because the node may have restarted.
///
/// The task downs members only while this node reaches more than half of all members, so only one side of a partition does. In a
/// cluster of two, nobody is downed: use a [`Cluster`] there. Choose `after` well above both the idle timeout and the time that a restart takes.
///
/// The task ends with the daemon, with the transport, or when you abort the handle. Call within a tokio runtime.
pub fn down_lost_members(
    transport: &ClusterTransport,
    daemon: &Arc<ClusterDaemonHandle>,
    after: Duration,
) -> JoinHandle<()> {
    let daemon = Arc::downgrade(daemon);
    tokio::spawn(watch(transport.downgrade(), daemon, after))
}

async fn watch(
    transport: crate::transport::WeakTransport,
    daemon: Weak<ClusterDaemonHandle>,
    after: Duration,
) {
    let period = (after / 4).clamp(Duration::from_millis(20), Duration::from_secs(1));
    let mut lost: HashMap<AtomrAddress, Lost> = HashMap::new();
    let mut pulse = Pulse::new();
    loop {
        let settling = |lost: &Lost| lost.down.is_some_and(|at| at.elapsed() < SETTLING);
        sleep(if lost.values().any(settling) { RETRY_INTERVAL } else { period }).await;
        let (Some(transport), Some(daemon)) = (transport.upgrade(), daemon.upgrade()) else {
            return;
        };
        let gap = pulse.beat(period);
        lost.values_mut().for_each(|lost| lost.since += gap);
        let alive = |member: &Member| {
            use MemberStatus::{Leaving, Up, WeaklyUp};
            matches!(member.status, Up | WeaklyUp | Leaving)
        };
        let members = daemon.snapshot().state.members.into_iter().filter(alive);
        let members: Vec<_> = members.map(|member| member.address).collect();
        for (member, lost) in &mut lost {
            if !members.contains(member) {
                lost.down.get_or_insert_with(Instant::now);
            }
        }
        // A member that is down stays here for a moment, because gossip may bring it back.
        lost.retain(|member, lost| {
            lost_member(&transport, member).is_some() && (lost.down.is_none() || settling(lost))
        });
        let unreachable = members.iter().filter(|it| lost_member(&transport, it).is_some()).count();
        let has_majority = 2 * unreachable < members.len();
        for member in members {
            let Some(peer) = lost_member(&transport, &member) else { continue };
            let handle = || transport.peer(&peer.address).ok();
            let new = || Lost { _peer: handle(), since: Instant::now(), down: None };
            let lost = lost.entry(member.clone()).or_insert_with(new);
            if !has_majority {
                // When a partition heals, the links do not all return at once.
                lost.since = Instant::now();
            }
            if lost.since.elapsed() < after || !has_majority {
                continue;
            }
            if lost.down.is_none() {
                tracing::warn!(%member, "unreachable for {after:?}: marking it down");
            }
            lost.down = Some(Instant::now());
            // Name the lost process's incarnation: the node may have restarted already, and must not be refused.
            if let (Some(life), Ok(peer)) = (peer.incarnation, transport.peer(&peer.address)) {
                peer.quarantine(life);
            }
            daemon.down(member);
        }
    }
}

/// The period of the checks after a member was downed. It is much shorter than a gossip interval, so a member that
/// gossip brings back is usually downed again before the next round spreads it.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// How long after a downing the checks come that often.
const SETTLING: Duration = Duration::from_secs(5);

/// A node that cannot be reached.
struct Lost {
    since: Instant,
    /// The transport does not forget a peer while somebody holds it.
    _peer: Option<Peer>,
    /// When the member was first seen to be down, or last downed here.
    down: Option<Instant>,
}

fn lost_member(transport: &ClusterTransport, member: &AtomrAddress) -> Option<PeerStats> {
    lost_peer(transport, &Address::try_from(member).ok()?)
}

/// Returns the peer's statistics if this node cannot reach it. A peer whose connection was closed as idle is
/// not lost. A lost peer stays lost even when nobody sends to it and it is no longer dialled.
fn lost_peer(transport: &ClusterTransport, address: &Address) -> Option<PeerStats> {
    transport.peer_stats(address).filter(|peer| match peer.state {
        PeerState::Connected => false,
        PeerState::Connecting => true,
        // A quarantined peer is not dialled, so it may have no error.
        PeerState::Idle => {
            peer.quarantined.is_some()
                || !matches!(peer.last_error, None | Some(crate::error::AssociationError::Idle))
        }
    })
}
