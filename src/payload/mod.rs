//! What a typed request carries.

pub(crate) mod cbor;
pub(crate) mod context;
#[cfg(feature = "prost")]
pub mod protobuf;
pub mod shared_bytes;
