//! What a few nodes do together: over real sockets, on the in-process network, and on a simulated one.

mod admission;
mod busy_end;
mod certificates;
#[path = "../kit/child.rs"]
mod child;
mod crls;
mod cycles;
mod deprecated;
mod escaping;
#[path = "../kit/events.rs"]
mod events;
mod example;
mod expiry;
#[path = "../kit/folder.rs"]
mod folder;
mod identity;
mod in_process;
mod key_log;
#[path = "../kit/keys.rs"]
mod keys;
#[path = "../kit/log.rs"]
mod log;
mod log_lines;
mod metrics;
#[path = "../simulated/network.rs"]
mod network;
mod node;
mod openssl;
mod own_mistakes;
mod path_mtu;
mod pem_forms;
#[path = "../kit/pki.rs"]
mod pki;
#[path = "../kit/port.rs"]
mod port;
mod profiles;
#[cfg(feature = "qlog")]
mod qlog;
mod revoked;
mod rotation;
mod rotation_files;
mod secrets;
mod settings;
#[path = "../simulated/world.rs"]
mod simulated;
mod tcp;
#[path = "../kit/until.rs"]
mod until;
mod world;
mod yielding;
