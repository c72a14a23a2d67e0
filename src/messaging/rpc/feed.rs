//! Both ends of subscriptions. All subscriptions to one peer share a byte stream, and each has its own flow control. So an idle
//! one takes no permit, and no buffers of QUIC.

pub(crate) mod batch;
pub(crate) mod client;
pub(crate) mod outlet;
pub(crate) mod parked;
pub(crate) mod server;
pub(crate) mod window;

/// The name of the byte stream.
pub(crate) const STREAM: &str = "cluster-quic/feeds";
/// The name of a second one, for the [parked] responses of gRPC.
pub(crate) const GRPC_STREAM: &str = "cluster-quic/grpc";
