//! Why a membership has not begun, or has ended.

use std::time::Duration;

use super::protocol::LEASE_RANGE;
use crate::error::HandlerExists;
use crate::wire::address::AddressError;

/// Why a node is no member any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Removal {
    /// It has left.
    #[error("this node has left the cluster")]
    Left,
    /// Too few members have responded within its [lease](super::ClusterBuilder::lease). It was on the losing side of a partition, its
    /// process was paused, or too many others have crashed. Or its application has made no progress for a whole lease.
    #[error(
        "this node's lease has expired, because too few members responded or its runtime was blocked"
    )]
    LeaseExpired,
    /// Another member has downed or quarantined it, for example on an operator's word.
    #[error("another member has downed this node")]
    Downed,
    /// Its seeds have led to a separately founded cluster, which is at least as large. The other members of this node's
    /// cluster are [`Downed`](Self::Downed).
    #[error("the seeds lead to another cluster, which takes precedence over this node's")]
    OtherCluster,
    /// Its [`ClusterTransport`](crate::ClusterTransport) is shutting down. The others see that as leaving.
    #[error("the node is shutting down")]
    ShutDown,
}

/// Why [`Cluster::joined_within`](super::Cluster::joined_within) has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotJoined {
    /// The time is over, and the node still waits.
    #[error("this node has not joined yet: {reason}")]
    #[non_exhaustive]
    Waiting {
        /// For whom, and why.
        reason: String,
    },
    /// The membership ended before the node was up.
    #[error(transparent)]
    Removed(#[from] Removal),
}

/// Why [`ClusterBuilder::join`](super::ClusterBuilder::join) did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The list of seeds is empty.
    #[error("no seeds: list at least one, which may be this node's own address")]
    NoSeeds,
    /// A seed is neither `host:port` nor a full address.
    #[error("invalid seed: {0}")]
    Seed(AddressError),
    /// The lease is out of range.
    #[error("`lease` must be {:?} to {:?}, but is {lease:?}", LEASE_RANGE.start(), LEASE_RANGE.end())]
    #[non_exhaustive]
    Lease {
        /// The setting.
        lease: Duration,
    },
    /// The node already has a gossip inbox or a default tell handler. Pass your sink to [`ClusterBuilder::sink`](super::ClusterBuilder::sink) instead.
    #[error(transparent)]
    Handler(#[from] HandlerExists),
}

/// Why [`Cluster::leave`](super::Cluster::leave) did not end with the members' confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaveError {
    /// No member has confirmed it in time. The others may treat this node as crashed.
    #[error("no member has confirmed that this node left")]
    Unconfirmed,
    /// The membership had ended in another way.
    #[error(transparent)]
    Removed(Removal),
}
