//! [`CallError`]: why a call has no response.

use super::{AssociationError, BudgetScope, Cycle, PeerError, StreamError};
use crate::wire::FrameError;
use crate::wire::call::Refusal;
use crate::wire::control::Fate;
use crate::wire::items::Abort;

/// Why a call has no response.
///
/// A call is never sent twice. After some of these errors, the peer may still have handled the call.
/// [`is_unhandled`](Self::is_unhandled) says whether a retry is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The peer has no handler for calls of this name. A [`MethodError`](crate::MethodError) includes the name, and this node
    /// also logs it once.
    #[error("the peer has no handler for calls of this name")]
    NoHandler,
    /// The peer's handler returned an error or panicked, or its response cannot be sent. Holds the error's text.
    #[error("the peer's handler failed: {0}")]
    Failed(String),
    /// No response came before the deadline.
    #[error("deadline exceeded while waiting for the response")]
    DeadlinePassed,
    /// The connection ended before the response came.
    #[error("connection lost before the response arrived: {0}")]
    ConnectionLost(AssociationError),
    /// No connection to the peer was established before the deadline. Holds the reason, if one is known: the peer has shut
    /// down, it is quarantined, or the last connection failed with this error.
    #[error("deadline exceeded while connecting{}", .0.as_ref().map(|e| format!(": {e}")).unwrap_or_default())]
    NotConnected(Option<AssociationError>),
    /// The request was not handled because a [`Limit`] of either node was reached. It waited until its deadline, or was shed
    /// because it could no longer finish in time. A [`MethodError`](crate::MethodError) names the limit.
    #[error(
        "too many requests in flight: max_calls, max_streams, max_concurrency or total_memory is reached"
    )]
    TooMany,
    /// The request is too large. A request may have up to [`MAX_FRAME`](crate::raw::MAX_FRAME) bytes. A typed payload must be 16 KiB
    /// smaller, to leave space for its header.
    #[error(
        "a request of {len} bytes exceeds the limit of {max}: use `open_stream` for larger data"
    )]
    #[non_exhaustive]
    TooLarge {
        /// The request's length in bytes. If encoding stopped at the limit, this is only a lower bound.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The request could not be serialized.
    #[error("the request cannot be encoded: {0}")]
    Encode(String),
    /// The peer could not decode the request, usually because its handler expects another type.
    #[error("the peer cannot decode the request: {0}")]
    QuestionRefused(String),
    /// The response or a stream's item could not be decoded, usually because this node expects another type.
    #[error("the response cannot be decoded: {0}")]
    Decode(String),
    /// This node or the peer is shutting down, and accepts no new calls. A [`MethodError`](crate::MethodError) says which.
    #[error("this node or the peer is shutting down")]
    ShuttingDown,
    /// The call is nested in more than 16 handlers of calls and byte streams, which suggests a loop.
    #[error("the call is nested in more than {max} handlers", max = crate::wire::bidi::MAX_DEPTH)]
    TooDeep,
    /// The call was made with [`fail_fast`](crate::handles::MethodCall::fail_fast), and the peer is not
    /// [reachable](crate::Peer::is_reachable).
    #[error("the peer is unreachable, and {} the call: {reason}", if *.sent { "may have handled" } else { "did not receive" })]
    #[non_exhaustive]
    Unreachable {
        /// Why the peer is unreachable.
        reason: AssociationError,
        /// Whether the request was sent, so that the peer may have handled it.
        sent: bool,
    },
    /// The message of a [broadcast](crate::Topic::broadcast) was not queued, because this budget for tells is exhausted.
    #[error("the lane is full: {0} is exhausted")]
    LaneFull(BudgetScope),
    /// This node cannot send to the peer, for example because it already knows too many peers.
    #[error(transparent)]
    Peer(PeerError),
    /// Tell handlers are deadlocked: the message of a [broadcast](crate::Topic::broadcast) cannot be handled until the handler
    /// that is waiting for it returns. The message stays queued, and is delivered afterwards.
    #[error("{cycle}")]
    #[non_exhaustive]
    Cycle {
        /// The nodes whose handlers wait for each other.
        cycle: Cycle,
    },
    /// An [interceptor](crate::ClusterTransport::intercept_incoming) of either node has refused the call. Holds its reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The other side has dropped its end of an [`Upload`](crate::Upload) or a [`Duplex`](crate::Duplex).
    #[error("stream cancelled by peer")]
    Cancelled,
    /// The deadline had passed before the request was sent, so it was not sent. Or an entity has not handled an ask, because the
    /// reply would have come too late.
    #[error("deadline exceeded before the request was sent or handled")]
    Expired,
    /// The [group](crate::group::Group) is empty.
    #[error("the group has no members")]
    NoMembers,
    /// No entity has taken the message. Holds the cause: its `start` has failed, it has no owner, or this node is no member.
    #[error("the entity is unavailable: {0}")]
    Unavailable(String),
    /// The entity has kept the ask's `ReplyTo`, and has stopped without a reply. Holds why it has stopped.
    #[error("the entity has stopped without a reply, because {0}")]
    EntityStopped(String),
    /// An entity awaits an ask to its own key. The message was not sent.
    #[error(
        "an entity awaits an ask to its own key, but it handles one message at a time: tell it, or await the ask in a task"
    )]
    AsksItself,
}

/// The limit behind a [`CallError::TooMany`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Limit {
    /// [`max_calls`](crate::ConfigBuilder::max_calls) of either node.
    #[error("too many calls in flight: max_calls is reached")]
    MaxCalls,
    /// The 16 MiB that all requests over 64 KiB to one peer share while they are being sent.
    #[error("too many calls in flight: large requests have taken all 16 MiB")]
    LargeRequests,
    /// [`Method::max_concurrency`](crate::Method::max_concurrency) at the peer.
    #[error("too many calls in flight: the method's max_concurrency is reached at the peer")]
    MaxConcurrency,
    /// The peer's [`total_memory`](crate::ConfigBuilder::total_memory). For a stream, it may also be this node's, if the streams with
    /// that peer have too many unread items.
    #[error("too many calls or streams: total_memory is exhausted")]
    TotalMemory,
    /// [`max_streams`](crate::ConfigBuilder::max_streams) of either node.
    #[error("too many open streams: max_streams is reached")]
    MaxStreams,
    /// The peer refused a stream, because it was running as many stream handlers as it allows.
    ///
    /// A new stream first waits, and is refused if no handler ends for 10 s.
    #[error("too many open streams: the peer's max_streams is reached")]
    PeerStreams,
    /// The peer's link is saturated with requests or responses over 64 KiB.
    ///
    /// A server decides on a request over 64 KiB from its header. The rest waits at the caller while the method has a backlog, or while the server
    /// lacks memory.
    ///
    /// If so many large requests or responses share the server's link that they would all be too late, they take turns, and the excess is shed.
    /// A call waits for its response's turn before its handler starts. Only the peers and methods whose messages have been late take turns.
    /// These limits apply:
    ///
    /// * The server needs two or three seconds to notice a saturated link. So most of a sudden overload's first calls fail.
    /// * For 10 s after a large request has been shed or has missed its deadline, the next ones to that peer take one more RTT. Their caller then
    ///   sends only the header, until the server asks for the rest.
    /// * At most 16 MiB of large messages are in flight to one peer, and further ones wait in order. Beside those, each method can always send
    ///   1 MiB, or one longer message.
    /// * The server cannot know a response's size in advance. So a peer's small reads wait with its late, large reads of the same method, unless
    ///   their time limits differ by a factor of four. Give the small reads a method of their own.
    /// * Goodput is lower if the deadline is only a second or two, or if handlers with large responses take a fifth of it.
    ///
    /// In simulations, 50 clients that keep four calls of 1 MiB each in flight through 100 Mbit/s get 95 % of the link from the 15th second
    /// on (`cargo test --all-features --test isolation admission::large -- --nocapture`). A client that asks for responses of 1 MiB at
    /// 1.5 times the rate of that link gets 95 % from the 30th second on (`cargo test --all-features --test programs excess -- --nocapture`).
    #[error("too many calls in flight: the peer cannot transfer more large messages in time")]
    PeerLargeRequests,
    /// The peer has [`Runtime::Isolated`](crate::Runtime::Isolated), and no worker thread of its application was free to start the
    /// handler.
    #[error("too many calls in flight: the worker threads of the peer's application are busy")]
    PeerRuntime,
    /// The 32 MiB that the background calls of [quorums](crate::group::Group::quorum) to one member share. Each call counts with
    /// its request and 4 KiB more.
    #[error("too many calls in flight: the member is 32 MiB behind the quorums")]
    QuorumBacklog,
    /// A limit of a newer peer that this release does not know.
    #[error("too many calls in flight: the peer is overloaded")]
    Other,
}

impl Limit {
    /// The limits for which a node refuses a call, with their numbers on the wire.
    const CODES: [(Self, &str); 4] = [
        (Self::TotalMemory, "1"),
        (Self::MaxConcurrency, "2"),
        (Self::PeerLargeRequests, "3"),
        (Self::PeerRuntime, "4"),
    ];

    /// What a call's refusal says.
    pub(crate) fn code(self) -> &'static str {
        Self::CODES.into_iter().find(|(limit, _)| *limit == self).map_or("", |(_, code)| code)
    }

    pub(crate) fn from_code(code: &str) -> Self {
        let known = Self::CODES.into_iter().find(|(_, known)| *known == code);
        known.map_or(Self::Other, |(limit, _)| limit)
    }
}

impl From<PeerError> for CallError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::ShuttingDown => Self::ShuttingDown,
            error => Self::Peer(error),
        }
    }
}

impl From<StreamError> for CallError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::NoHandler => Self::NoHandler,
            StreamError::Reset(_) | StreamError::Dropped => Self::Cancelled,
            StreamError::ConnectionLost(reason) => Self::ConnectionLost(reason),
            StreamError::NotConnected(reason) => Self::NotConnected(reason),
            StreamError::TooMany => Self::TooMany,
            StreamError::NameTooLong(_) => Self::Encode(error.to_string()),
            StreamError::ShuttingDown => Self::ShuttingDown,
            StreamError::TooDeep => Self::TooDeep,
            StreamError::Refused(text) => Self::Refused(text),
        }
    }
}

impl CallError {
    pub(crate) fn unsendable(error: FrameError) -> Self {
        match error {
            FrameError::TooLarge { len, max } => Self::TooLarge { len, max },
            error => Self::Encode(error.to_string()),
        }
    }

    /// The error that a peer has sent.
    pub(crate) fn refused(refusal: Refusal, text: String) -> Self {
        match refusal {
            Refusal::NoHandler => Self::NoHandler,
            Refusal::Failed => Self::Failed(text),
            Refusal::Undecodable => Self::QuestionRefused(text),
            Refusal::ShuttingDown => Self::ShuttingDown,
            Refusal::Overloaded => Self::TooMany,
            Refusal::Refused => Self::Refused(text),
        }
    }

    /// Why a message in a mailbox is lost, if it is.
    pub(crate) fn of_fate(fate: Fate) -> Option<Self> {
        match fate {
            Fate::Handled => None,
            Fate::Unhandled => Some(Self::NoHandler),
            Fate::Interrupted => {
                let cause = "the actor has panicked or stopped, and may have handled the message";
                Some(Self::Failed(cause.into()))
            }
        }
    }

    /// The inverse of [`refused`](Self::refused).
    pub(crate) fn refusal(&self) -> (Refusal, &str) {
        match self {
            Self::NoHandler => (Refusal::NoHandler, ""),
            Self::QuestionRefused(text) => (Refusal::Undecodable, text),
            Self::ShuttingDown => (Refusal::ShuttingDown, ""),
            Self::TooMany => (Refusal::Overloaded, "total_memory is exhausted"),
            Self::Refused(text) => (Refusal::Refused, text),
            Self::Failed(text) => (Refusal::Failed, text),
            _ => (Refusal::Failed, ""),
        }
    }

    /// The error with which a peer has ended a subscription or typed stream.
    pub(crate) fn aborted(abort: Abort) -> Self {
        match abort {
            Abort::NoHandler => Self::NoHandler,
            Abort::ShuttingDown => Self::ShuttingDown,
            Abort::DeadlinePassed => Self::DeadlinePassed,
            Abort::Refused(text) => Self::Refused(text),
            Abort::Undecodable(text) => Self::QuestionRefused(text),
            Abort::Failed(text) => Self::Failed(text),
        }
    }

    /// How a server ends a subscription or typed stream with this error.
    pub(crate) fn into_abort(self) -> Abort {
        match self {
            Self::NoHandler => Abort::NoHandler,
            Self::ShuttingDown => Abort::ShuttingDown,
            Self::DeadlinePassed | Self::Expired => Abort::DeadlinePassed,
            Self::Refused(text) => Abort::Refused(text),
            Self::QuestionRefused(text) => Abort::Undecodable(text),
            error => Abort::Failed(error.refusal().1.into()),
        }
    }

    /// A short name for the error in snake case, for metric labels and scripts.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NoHandler => "no_handler",
            Self::Failed(_) => "failed",
            Self::DeadlinePassed | Self::Expired => "deadline_passed",
            Self::ConnectionLost(_) => "connection_lost",
            Self::NotConnected(_) | Self::Peer(_) => "not_connected",
            Self::TooMany | Self::LaneFull(_) => "too_many",
            Self::TooLarge { .. } => "too_large",
            Self::Encode(_) => "unencodable",
            Self::QuestionRefused(_) | Self::Decode(_) => "undecodable",
            Self::ShuttingDown => "shutting_down",
            Self::TooDeep => "too_deep",
            Self::Unreachable { .. } => "unreachable",
            Self::Cycle { .. } | Self::AsksItself => "cycle",
            Self::Refused(_) => "refused",
            Self::Cancelled => "cancelled",
            Self::NoMembers => "no_members",
            Self::Unavailable(_) => "unavailable",
            Self::EntityStopped(_) => "entity_stopped",
        }
    }

    /// Whether the peer has certainly not handled the call, so that a retry is safe.
    ///
    /// A retry may succeed after [`NotConnected`](Self::NotConnected), [`Unavailable`](Self::Unavailable) and [`TooMany`](Self::TooMany).
    /// It may also succeed after [`NoHandler`](Self::NoHandler) if the peer has just started, and after [`ShuttingDown`](Self::ShuttingDown) if the peer
    /// restarts.
    ///
    /// For the error of a `send` on an open stream, the result refers only to that item, because the stream's handler has
    /// already started.
    pub fn is_unhandled(&self) -> bool {
        !matches!(
            self,
            Self::Failed(_)
                | Self::DeadlinePassed
                | Self::ConnectionLost(_)
                | Self::Decode(_)
                | Self::Cancelled
                | Self::EntityStopped(_)
                | Self::Cycle { .. }
                | Self::Unreachable { sent: true, .. }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_survives_the_wire_and_an_unknown_one_blames_no_setting() {
        for (limit, _) in Limit::CODES {
            assert_eq!(Limit::from_code(limit.code()), limit);
        }
        assert_eq!(["5", "too hot", ""].map(Limit::from_code), [Limit::Other; 3]);
    }
}
