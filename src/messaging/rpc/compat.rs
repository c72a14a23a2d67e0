//! Feeds and gRPC's server streams for peers of release 0.1.4 and older. Nothing here runs between newer nodes.
//!
//! All subscriptions to such a peer share a byte stream, and each has its own credit on top of that. These modules give each
//! subscription the frame reader or writer that a stream of its own would have.

#[cfg(feature = "tonic")]
pub(crate) mod claim;
pub(crate) mod client;
mod multiplexer;
pub(crate) mod parked;
pub(crate) mod server;
mod window;

/// The name of the byte stream.
pub(crate) const STREAM: &str = "cluster-quic/feeds";
/// The name of a second one, for the [parked] responses of gRPC.
pub(crate) const GRPC_STREAM: &str = "cluster-quic/grpc";
