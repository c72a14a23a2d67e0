//! One use of the API, and how it ended.

use std::io;

use cluster_quic::errors::{AssociationError, FlushError};
use cluster_quic::{CallError, MethodError, SendError, StreamError};
use serde::{Deserialize, Serialize};

use crate::journal::Seconds;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// Succeeds when the tell is accepted.
    Tell,
    /// The same from a handler, so no flush is meant for it.
    Reply,
    Flush,
    /// A flush that is to report a failed handler, and succeeds if it does.
    FlushOfFailure,
    /// One member's part of a broadcast.
    Broadcast,
    /// The wait for a member's next gossip.
    Gossip,
    Call,
    FailFastCall,
    NestedCall,
    /// A call that an interceptor is to refuse, and succeeds if it does.
    RefusedCall,
    /// Many calls, dropped at once.
    CancelledCalls,
    /// Calls in `buffer_unordered`, with further ones in the loop's body.
    BufferedCalls,
    /// These three go to a group, so any member's faults may excuse them.
    AnyCall,
    HedgedCall,
    Quorum,
    OpenStream,
    /// A round trip in a long-lived byte stream.
    Echo,
    CloseStream,
    Upload,
    ResetUpload,
    Subscribe,
    FeedItem,
    /// These three are those of `atomr::Cluster`.
    Ask,
    Join,
    Leave,
    Shutdown,
}

impl Kind {
    pub(crate) fn is_to_group(self) -> bool {
        matches!(self, Self::AnyCall | Self::HedgedCall | Self::Quorum)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub(crate) kind: Kind,
    pub(crate) id: u64,
    pub(crate) to: usize,
    /// Further pairs of members that it waits for.
    pub(crate) also: Vec<(usize, usize)>,
    /// Whom the handler serves that makes it. That handler is paused while large responses of its name wait for the path to the caller.
    pub(crate) caller: Option<usize>,
    pub(crate) began: Seconds,
    /// From when on it depends on the connection: a stream may break between two uses.
    pub(crate) since: Seconds,
    /// The deadline that the library is to keep.
    pub(crate) limit: Option<Seconds>,
    /// How long it waits on purpose.
    pub(crate) takes: Seconds,
    pub(crate) bytes: usize,
    pub(crate) outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Ok,
    /// Its future was dropped.
    Cancelled,
    Failed(Failure),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    /// Whether the library says that no handler ran.
    pub(crate) unhandled: bool,
    pub(crate) text: String,
}

/// Decides which faults can excuse a failure.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Deadline,
    /// An ask to an unreachable node ends at its deadline, or when the cluster removes that node.
    DeadlineOrRemoval,
    Unreachable,
    /// gRPC does not wait for a peer that has not started.
    PortClosed,
    /// The connection or the peer's process has ended.
    Broken,
    /// One of the two nodes has quarantined the other.
    Quarantined,
    /// None can.
    Wrong,
}

impl Failure {
    pub(crate) fn new(cause: Cause, text: impl ToString) -> Self {
        Self { cause, unhandled: false, text: text.to_string() }
    }
}

/// Fails unless a result is `right`.
pub(crate) fn ensure(right: bool, otherwise: &str) -> Result<(), Failure> {
    if right { Ok(()) } else { Err(Failure::new(Cause::Wrong, otherwise)) }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        use CallError as E;
        let cause = match error {
            E::DeadlinePassed | E::Expired | E::NotConnected(_) | E::TooMany => Cause::Deadline,
            E::Unreachable { reason: AssociationError::Quarantined, .. } => Cause::Quarantined,
            E::Unreachable { .. } => Cause::Unreachable,
            E::ConnectionLost(_) | E::ShuttingDown | E::Cancelled => Cause::Broken,
            _ => Cause::Wrong,
        };
        Self { unhandled: error.is_unhandled(), ..Self::new(cause, error) }
    }
}

impl From<MethodError> for Failure {
    fn from(error: MethodError) -> Self {
        match error {
            MethodError::Call { error, .. } => error.into(),
            error => Self::new(Cause::Wrong, error),
        }
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        use StreamError as E;
        let cause = match error {
            E::NotConnected(_) | E::TooMany => Cause::Deadline,
            E::ConnectionLost(_) | E::ShuttingDown | E::Dropped => Cause::Broken,
            _ => Cause::Wrong,
        };
        Self::new(cause, error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.downcast::<StreamError>() {
            Ok(error) => error.into(),
            Err(error) => Self::new(Cause::Wrong, error),
        }
    }
}

impl From<FlushError> for Failure {
    fn from(error: FlushError) -> Self {
        let lost = matches!(error, FlushError::Lost { .. });
        Self::new(if lost { Cause::Broken } else { Cause::Wrong }, error)
    }
}

/// The workload stays far below the budgets, so only a shutdown or a quarantine may refuse a tell.
impl<T> From<SendError<T>> for Failure {
    fn from(error: SendError<T>) -> Self {
        let cause = match error {
            SendError::ShuttingDown(_) => Cause::Broken,
            SendError::Quarantined(_) => Cause::Quarantined,
            _ => Cause::Wrong,
        };
        Self { unhandled: true, ..Self::new(cause, error) }
    }
}
