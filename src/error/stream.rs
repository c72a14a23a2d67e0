//! [`StreamError`]: why a byte stream could not be opened, or ended early.

use std::io;

use super::AssociationError;

/// Why a byte stream could not be opened, or ended early.
///
/// Reading and writing return this error wrapped in an [`io::Error`]:
///
/// ```
/// # use cluster_quic::StreamError;
/// # let error = std::io::Error::from(StreamError::Reset(7));
/// let reason = error.get_ref().and_then(|e| e.downcast_ref::<StreamError>());
/// assert_eq!(reason, Some(&StreamError::Reset(7)));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The peer has no handler for streams of this name.
    #[error("the peer has no handler for streams of this name")]
    NoHandler,
    /// The peer [reset](crate::ByteStream::reset) the stream. Holds the reason code that its application gave.
    #[error("stream reset by peer with code {0}")]
    Reset(u32),
    /// The peer dropped the stream without finishing it: its handler returned early or panicked, or its process ended.
    #[error("the peer dropped the stream without finishing it")]
    Dropped,
    /// The connection has ended.
    #[error("connection lost: {0}")]
    ConnectionLost(AssociationError),
    /// There was no connection to the peer for 10 s. Holds the last error of a connection, if there was one.
    #[error("timed out after 10 s while connecting{}", .0.as_ref().map(|e| format!(": {e}")).unwrap_or_default())]
    NotConnected(Option<AssociationError>),
    /// One of three limits was reached:
    ///
    /// * This node had [`max_streams`](crate::ConfigBuilder::max_streams) streams open to the peer for 10 s.
    /// * The peer was running twice `max_streams` handlers for this node's streams, and none of them ended for 10 s.
    /// * The peer's `total_memory` is exhausted.
    #[error("too many open streams: max_streams or total_memory is reached")]
    TooMany,
    /// The name has more than 4096 bytes.
    #[error("a name of {0} bytes exceeds the limit of {max}", max = crate::wire::bidi::MAX_NAME)]
    NameTooLong(usize),
    /// This node or the peer is shutting down, and accepts no new streams.
    #[error("this node or the peer is shutting down")]
    ShuttingDown,
    /// The stream is nested in more than 16 handlers of calls and byte streams, which suggests a loop.
    #[error("the stream is nested in more than {max} handlers", max = crate::wire::bidi::MAX_DEPTH)]
    TooDeep,
    /// An [interceptor](crate::ClusterTransport::intercept_incoming) refused the stream. The text is the interceptor's reason
    /// only if the interceptor is this node's own.
    #[error("refused: {0}")]
    Refused(String),
}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        let kind = match error {
            StreamError::NoHandler => io::ErrorKind::NotFound,
            StreamError::Reset(_) | StreamError::Dropped => io::ErrorKind::ConnectionReset,
            StreamError::NotConnected(_) | StreamError::TooMany => io::ErrorKind::TimedOut,
            StreamError::NameTooLong(_) | StreamError::TooDeep => io::ErrorKind::InvalidInput,
            StreamError::Refused(_) => io::ErrorKind::PermissionDenied,
            StreamError::ConnectionLost(_) | StreamError::ShuttingDown => {
                io::ErrorKind::ConnectionAborted
            }
        };
        Self::new(kind, error)
    }
}
