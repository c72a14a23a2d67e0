//! [`ConnectError`]: why a client has not reached a server.

use std::sync::Arc;

use super::{AssociationError, BindError, PeerError};

/// Why [`connect`](crate::ClusterTransport::connect) has failed, or a gRPC `Endpoint`.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The server has not responded, or one side has refused the other.
    #[error("cannot connect: {0}")]
    Dial(#[from] AssociationError),
    /// The address is invalid, or this node takes no further peer.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// An `Endpoint` could not start its node.
    #[error("cannot start the client's node: {0}")]
    Bind(#[source] Arc<BindError>),
    /// An `Endpoint` was given neither credentials nor a node.
    #[error("mutual TLS needs an identity: call `credentials` or `node` on the endpoint")]
    NoCredentials,
}
