//! Nodes on real hosts, made of network namespaces. Without the privilege for those, each test prints `SKIPPED`.
//! What each test measured is printed (`--nocapture`).
#![cfg(target_os = "linux")]

mod cluster;
mod dead_peers;
#[path = "../kit/folder.rs"]
mod folder;
mod healing;
#[path = "../kit/hosts.rs"]
mod hosts;
mod kit;
#[path = "../kit/log.rs"]
mod log;
mod member;
mod networks;
mod node;
mod paths;
#[path = "../kit/percentile.rs"]
mod percentile;
#[path = "../kit/site.rs"]
mod site;
mod socket;
mod tcp;
