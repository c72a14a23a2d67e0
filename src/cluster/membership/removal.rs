//! [`Removal`]: why a membership has ended.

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
