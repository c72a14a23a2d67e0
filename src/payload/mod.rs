//! What a message with a `serde` value carries.
//!
//! * `cbor` encodes the payload. Within it, `shared_bytes` saves copies, and `protobuf` embeds the messages of prost.
//! * `raw` marks that payload for the `serde` values outside declarations.
//! * `scratch` has the buffer for encoding a tell.
//! * `context` has the named values and the deadline.
//! * `grpc` has the payloads of gRPC's requests and responses.

pub(crate) mod cbor;
pub(crate) mod context;
pub(crate) mod grpc;
#[cfg(feature = "prost")]
pub mod protobuf;
pub(crate) mod raw;
pub(crate) mod scratch;
pub mod shared_bytes;
