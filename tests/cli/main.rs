//! `cluster-quic`, run as a user runs it: each command, what it says, and its exit codes.

mod call;
mod certs;
#[path = "../kit/events.rs"]
mod events;
#[path = "../kit/folder.rs"]
mod folder;
#[cfg(target_os = "linux")]
mod guide;
mod help;
#[path = "../kit/keys.rs"]
mod keys;
#[cfg(target_os = "linux")]
mod load;
#[path = "../kit/log.rs"]
mod log;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod node_end;
mod odd_server;
mod ping;
#[path = "../kit/pki.rs"]
#[allow(dead_code)]
mod pki;
#[cfg(target_os = "linux")]
#[path = "../kit/port.rs"]
mod port;
#[cfg(target_os = "linux")]
mod process;
#[cfg(target_os = "linux")]
mod released;
mod secrets;
#[cfg(target_os = "linux")]
mod terminal;
mod tool;
#[path = "../kit/until.rs"]
mod until;
