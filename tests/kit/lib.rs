//! What the tests and benchmarks share.

#![allow(missing_docs, clippy::new_without_default, reason = "not published")]

#[cfg(feature = "simulation")]
pub mod crowd;
pub mod ed25519;
mod events;
mod folder;
#[cfg(target_os = "linux")]
pub mod hosts;
mod identity;
pub mod keys;
mod log;
mod node;
mod percentile;
pub mod pki;
mod port;
pub mod process;
mod random;
#[cfg(feature = "simulation")]
pub mod raw;
#[cfg(feature = "simulation")]
pub mod seeds;
#[cfg(target_os = "linux")]
pub mod site;
#[cfg(feature = "simulation")]
pub mod star;
#[cfg(feature = "simulation")]
mod testbed;
pub mod trickle;
mod until;
mod watchdog;

pub use events::{dial_failed, down, event, incoming_refused};
pub use folder::Folder;
pub use identity::{HOST, identity, new_identity};
pub use log::Log;
pub use node::Node;
pub use percentile::percentile;
pub use port::free_port;
pub use random::Random;
#[cfg(feature = "simulation")]
pub use testbed::Testbed;
pub use until::{LIMIT, until};
pub use watchdog::Watchdog;
