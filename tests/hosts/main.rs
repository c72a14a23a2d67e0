//! Nodes on real hosts, made of network namespaces. Without the privilege for those, each test prints `SKIPPED`.
//! What each test measured is printed (`--nocapture`).
#![cfg(target_os = "linux")]

mod alias;
mod closed_port;
mod cluster;
mod dead_peers;
mod differential;
mod discovery;
mod healing;
mod late_servers;
mod member;
mod namespaces;
mod networks;
mod node;
mod partitions;
mod paths;
mod server;
mod service;
mod socket;
mod tcp;
