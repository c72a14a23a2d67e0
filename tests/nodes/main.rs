//! What a few nodes do together: over real sockets, on the in-process network, and on a simulated one.

mod admission;
mod busy_end;
mod certificates;
mod cluster_secret;
mod crls;
mod crypto_provider;
mod cycles;
mod dead_letters;
mod decisions;
mod departed_clients;
#[cfg(feature = "full")]
mod error_texts;
mod escaping;
mod example;
mod expiry;
mod identity;
mod in_process;
#[cfg(feature = "full")]
mod isolated;
mod key_log;
mod lanes;
mod log_lines;
#[cfg(feature = "full")]
mod metrics;
mod node;
mod node_context;
mod own_mistakes;
mod path_mtu;
mod pem_forms;
mod profiles;
#[cfg(feature = "prost")]
mod protobuf;
#[cfg(feature = "qlog")]
mod qlog;
mod revoked;
mod rotation;
mod rotation_files;
mod secrets;
mod settings;
mod stored;
mod tcp;
mod topics;
mod yielding;
