//! Connects other libraries to a node. Each adapter is behind its feature.
//!
//! * `foca` and `chitchat` are membership protocols.
//! * `openraft_0_10` is a network for Raft.
//! * `tonic` carries gRPC, `atomr` that actor system, and `metrics` publishes statistics.
//! * `inbox` sets the inbox for raw gossip, and needs no feature.

#[cfg(feature = "atomr")]
pub mod atomr;
#[cfg(feature = "chitchat")]
pub mod chitchat;
#[cfg(feature = "foca")]
pub mod foca;
mod inbox;
#[cfg(feature = "metrics")]
pub mod metrics;
#[cfg(feature = "openraft-0_10")]
pub mod openraft_0_10;
#[cfg(feature = "tonic")]
pub mod tonic;
