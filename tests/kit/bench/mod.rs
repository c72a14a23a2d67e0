//! What only the benchmarks share.

pub mod beside_bulk;
mod command_line;
pub mod counter;
pub mod names;
pub mod report;
#[cfg(feature = "atomr")]
mod tcp;

pub use command_line::{CommandLine, Names, exit_code};
#[cfg(feature = "atomr")]
pub use tcp::TcpNode;

/// An error of any kind: a benchmark only prints it.
pub type Error = Box<dyn std::error::Error + Send + Sync>;
