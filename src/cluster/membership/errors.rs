//! Why a membership has not begun, or has not ended as asked.

use std::time::Duration;

use super::protocol::LEASE_RANGE;
use super::removal::Removal;
use crate::error::HandlerExists;
use crate::wire::address::AddressError;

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

/// Why [`ClusterBuilder::join`](super::ClusterBuilder::join) or a [`ClusterClient`](crate::atomr::ClusterClient) did not start.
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
    /// The node already has a `Cluster` or a default tell handler. Pass your sink to [`ClusterBuilder::sink`](super::ClusterBuilder::sink) instead.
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
