//! Nodes on real hosts, made of network namespaces. Without the privilege for those, each test prints `SKIPPED`.
//! What each test measured is printed (`--nocapture`).
#![cfg(target_os = "linux")]

mod dead_peers;
#[path = "../kit/hosts.rs"]
mod hosts;
mod kit;
mod node;
mod socket;
