//! What a typed request carries.
//!
//! * `cbor` encodes the payload. Within it, `shared_bytes` saves copies, and `protobuf` embeds the messages of prost.
//! * `context` has the named values and the deadline.

pub(crate) mod cbor;
pub(crate) mod context;
#[cfg(feature = "prost")]
pub mod protobuf;
pub mod shared_bytes;
