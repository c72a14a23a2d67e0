//! Errors: one type for each operation. The text of an error contains its cause, so `source()` does not repeat it.
//! For that, fields are spelled `r#source`: thiserror would return a plain `source`.
//!
//! `association`, `call`, `stream`, `handler` and `cycle` each hold the error of that name. The others are here.

mod association;
mod call;
mod connect;
mod cycle;
mod handler;
mod stream;

use std::fmt;
use std::net::SocketAddr;

use crate::wire::address::{Address, AddressError};

pub use association::AssociationError;
pub(crate) use association::NO_SUCH_NAME;
pub use call::{CallError, Limit};
pub use connect::ConnectError;
pub use cycle::Cycle;
pub use handler::{HandlerExists, HandlerId};
pub use stream::StreamError;

/// Why a configuration was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The value is out of its range.
    #[error("{field} is {value}, but must be {must}")]
    #[non_exhaustive]
    OutOfRange {
        /// The setting.
        field: &'static str,
        /// Its value.
        value: String,
        /// The allowed range.
        must: String,
    },
    /// The node's own address cannot be built.
    #[error("invalid node address: {0}")]
    Address(AddressError),
}

impl From<AddressError> for ConfigError {
    fn from(error: AddressError) -> Self {
        Self::Address(error)
    }
}

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// The socket could not be opened: the port is in use, the address is not this machine's, …
    #[error("cannot open UDP socket {address}: {error}")]
    #[non_exhaustive]
    Socket {
        /// The address of the socket.
        address: SocketAddr,
        /// The system's error.
        error: std::io::Error,
    },
    /// The configuration does not suit the socket.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The identity cannot be used.
    #[error(transparent)]
    Identity(#[from] crate::identity::IdentityError),
    /// The node's own certificate does not cover the address that the node would advertise. Every peer would
    /// refuse it.
    #[error("the node would advertise {address}, but {mismatch}")]
    #[non_exhaustive]
    OwnName {
        /// The advertised address.
        address: Address,
        /// What the certificate covers.
        mismatch: crate::identity::NameMismatch,
    },
    /// The folder for qlog files could not be made.
    #[cfg(feature = "qlog")]
    #[error("cannot create the qlog directory {}: {error}", folder.display())]
    #[non_exhaustive]
    Qlog {
        /// The folder.
        folder: std::path::PathBuf,
        /// The system's error.
        error: std::io::Error,
    },
    /// The threads of the dedicated runtime could not be started.
    #[error("cannot start the dedicated runtime: {0}")]
    Runtime(std::io::Error),
    /// The call was made outside a tokio runtime, and the configuration has no
    /// [`Runtime::Dedicated`](crate::Runtime::Dedicated).
    #[error("no tokio runtime is running: call from within one, or configure Runtime::Dedicated")]
    NoRuntime,
    /// Another node of the in-process or simulated network has this address.
    #[error("address {0} is in use: shut its node down, or kill it")]
    AddressTaken(Address),
    /// The node's own certificate does not suit [`naming`](crate::ConfigBuilder::naming). Every peer would refuse it.
    #[error("the node's certificate does not match `naming`: {0}")]
    Naming(String),
}

impl BindError {
    pub(crate) fn socket(address: SocketAddr, error: std::io::Error) -> Self {
        Self::Socket { address, error }
    }

    #[cfg(feature = "qlog")]
    pub(crate) fn qlog(folder: std::path::PathBuf, error: std::io::Error) -> Self {
        Self::Qlog { folder, error }
    }
}

/// Why the node cannot send to a peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The text is not a valid address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// This is the node's own address. A node has no association with itself.
    #[error("{0} is this node's own address")]
    Own(Address),
    /// The node already knows `max_peers` peers, or as many as fit into `total_memory`.
    #[error("too many peers: the limit of max_peers or total_memory ({limit}) is reached")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// Peers with the same certificate on the same host already hold half of the `max_peers` slots. The other half is kept for
    /// other peers. This error applies only to incoming connections; no method of this node returns it.
    #[error(
        "too many peers share one certificate and host ({known}) for max_peers ({limit}): raise it \
         to twice their number, or give each its own certificate"
    )]
    #[non_exhaustive]
    TooManyOfOne {
        /// How many of these peers are known.
        known: usize,
        /// The limit `max_peers`.
        limit: usize,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    ShuttingDown,
}

/// Which budget is exhausted. Displays as the name of the setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BudgetScope {
    /// One lane to one peer; other lanes have capacity.
    Lane,
    /// All tell lanes to one peer; other peers have capacity.
    Peer,
    /// All tell lanes of the node.
    Node,
    /// This peer's share of the node's [`total_memory`](crate::ConfigBuilder::total_memory).
    Memory,
}

impl fmt::Display for BudgetScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lane => "lane_budget",
            Self::Peer => "peer_budget",
            Self::Node => "node_budget",
            Self::Memory => "total_memory",
        })
    }
}

/// Why a tell or a gossip message was not accepted for sending. The error hands a raw tell back as `T`. For other messages, `T`
/// is `()`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError<T> {
    /// A budget is exhausted. Wait with [`tell_when_ready`], try again later, or send less.
    ///
    /// [`tell_when_ready`]: crate::Peer::tell_when_ready
    #[error("the lane is full: {scope} is exhausted")]
    #[non_exhaustive]
    Full {
        /// The message that was not sent.
        message: T,
        /// Which budget.
        scope: BudgetScope,
    },
    /// The message is too large. A frame may have up to [`MAX_FRAME`](crate::raw::MAX_FRAME) bytes. A typed payload must be 16 KiB
    /// smaller, to leave space for its header.
    #[error(
        "a message of {len} bytes exceeds the limit of {max}: use `open_stream` for larger data"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The message that was not sent.
        message: T,
        /// The length of its frame or typed payload in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The message could not be serialized.
    #[error("cannot encode the message: {error}")]
    #[non_exhaustive]
    Encode {
        /// The message that was not sent.
        message: T,
        /// What the serializer said.
        error: String,
    },
    /// The node is shutting down, and accepts no new messages.
    #[error("the node is shutting down")]
    ShuttingDown(T),
    /// The peer is quarantined until it restarts with a later incarnation.
    #[error("the peer is quarantined")]
    Quarantined(T),
    /// This is a reply to a tell without a sender path, so nobody waits for it.
    #[error("the tell names no sender to reply to")]
    NoSender(T),
    /// The node cannot send to the peer.
    #[error("{error}")]
    #[non_exhaustive]
    Peer {
        /// The message that was not sent.
        message: T,
        /// The reason.
        error: PeerError,
    },
    /// Tell handlers are deadlocked: a budget is exhausted, and cannot be freed until the handler that is waiting for it
    /// returns.
    #[error("{cycle}")]
    #[non_exhaustive]
    Cycle {
        /// The message that was not sent.
        message: T,
        /// The nodes whose handlers wait for each other.
        cycle: Cycle,
    },
    /// A membership adapter owns the peer's inbox for raw gossip, and would discard the message. Use a
    /// [`GossipTopic`](crate::GossipTopic) instead.
    #[error("a membership adapter owns the gossip lane: send your own gossip with a `GossipTopic`")]
    Membership(T),
}

impl<T> SendError<T> {
    /// Takes the unsent message out of the error.
    pub fn into_inner(self) -> T {
        match self {
            Self::ShuttingDown(message)
            | Self::Quarantined(message)
            | Self::NoSender(message)
            | Self::Membership(message)
            | Self::Full { message, .. }
            | Self::TooLarge { message, .. }
            | Self::Encode { message, .. }
            | Self::Cycle { message, .. }
            | Self::Peer { message, .. } => message,
        }
    }

    /// Whether a budget is exhausted, so that a later attempt may succeed.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Full { .. })
    }

    /// The same cause for a caller that awaits the message's outcome.
    pub(crate) fn to_call_error(&self) -> CallError {
        match self {
            &Self::TooLarge { len, max, .. } => CallError::TooLarge { len, max },
            Self::Encode { error, .. } => CallError::Encode(error.clone()),
            Self::Full { scope, .. } => CallError::LaneFull(*scope),
            Self::Quarantined(_) => {
                CallError::Unreachable { reason: AssociationError::Quarantined, sent: false }
            }
            _ => CallError::ShuttingDown,
        }
    }

    pub(crate) fn without_message(self) -> SendError<()> {
        self.with_message(())
    }

    pub(crate) fn with_message<U>(self, message: U) -> SendError<U> {
        match self {
            Self::ShuttingDown(_) => SendError::ShuttingDown(message),
            Self::Quarantined(_) => SendError::Quarantined(message),
            Self::NoSender(_) => SendError::NoSender(message),
            Self::Membership(_) => SendError::Membership(message),
            Self::Full { scope, .. } => SendError::Full { message, scope },
            Self::TooLarge { len, max, .. } => SendError::TooLarge { message, len, max },
            Self::Encode { error, .. } => SendError::Encode { message, error },
            Self::Cycle { cycle, .. } => SendError::Cycle { message, cycle },
            Self::Peer { error, .. } => SendError::Peer { message, error },
        }
    }
}

/// Why a flush could not confirm that all tells were handled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FlushError {
    /// Some tells were lost. [`Event::TellsLost`](crate::Event::TellsLost) reports each loss.
    #[error("{frames} tells were lost since the last flush")]
    Lost {
        /// The number of lost tells to this peer that no earlier flush has reported.
        frames: u64,
    },
    /// The node cannot send to the peer.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// Tell handlers are deadlocked: the tells cannot be acknowledged until the handler that is flushing them returns. They
    /// stay queued, and are delivered afterwards.
    #[error("{cycle}")]
    #[non_exhaustive]
    Cycle {
        /// The nodes whose handlers wait for each other.
        cycle: Cycle,
    },
}

/// A [`CallContext`](crate::CallContext) would exceed its [limit](crate::CallContext::MAX_SIZE).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a context of {size} bytes exceeds the limit of {max}")]
#[non_exhaustive]
pub struct ContextTooLarge {
    /// The size that it would have.
    pub size: usize,
    /// The limit in bytes.
    pub max: usize,
}
