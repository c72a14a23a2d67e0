//! `cluster-quic`, run as a user runs it: each command, what it says, and its exit codes.

mod call;
mod certs;
#[cfg(target_os = "linux")]
mod cluster_secret;
#[cfg(target_os = "linux")]
mod guide;
mod help;
#[cfg(target_os = "linux")]
mod load;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod node_end;
mod odd_server;
mod operate;
mod ping;
#[cfg(target_os = "linux")]
mod process;
#[cfg(target_os = "linux")]
mod proxy;
#[cfg(target_os = "linux")]
mod released;
mod secrets;
#[cfg(target_os = "linux")]
mod terminal;
#[cfg(all(target_os = "linux", feature = "tonic"))]
mod tonic_page;
mod tool;
