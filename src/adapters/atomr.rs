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
//! `docs/atomr-migration.md` shows the lines that change in a program that uses `TcpClusterTransport`.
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

use std::fmt;
use std::sync::Arc;

use atomr_cluster::{GossipPdu, GossipTransport};
use atomr_core::actor::Address as AtomrAddress;

use crate::error::{PeerError, SendError};
use crate::messaging::sink::TellSink;
use crate::transport::{ClusterTransport, no_peer};
use crate::util::text::escape;
use crate::wire::address::{Address, AddressError};
use crate::wire::frame::{RemoteTell, RemoteTellRef};

pub(super) mod filter;
mod joining;
mod lost_members;
mod notices;
#[cfg(test)]
mod tests;
pub mod upgrade;

pub use crate::cluster::actors::{
    ActorHandle, Ask, RemoteActors, ReplyTo, SelectionError, Watchable,
};
pub use crate::cluster::client::ClusterClient;
pub use crate::cluster::entities::{
    Entities, Entity, EntityError, EntityKind, EntityRef, Instance, StartFailure, Trigger,
};
pub use crate::cluster::membership::{
    Cluster, ClusterBuilder, LeaveError, NotJoined, Removal, StartError,
};
pub use joining::{JoinError, join_through};
pub use lost_members::down_lost_members;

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
