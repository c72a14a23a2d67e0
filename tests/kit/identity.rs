//! Identities for nodes on loopback.

use std::path::Path;

use cluster_quic::{DevCa, Identity};

pub const HOST: &str = "127.0.0.1";

/// An identity for [`HOST`] from a new CA.
pub fn new_identity() -> Identity {
    DevCa::new("test").unwrap().identity(&[HOST]).unwrap()
}

/// Reads the identity of all nodes of a test from its files in `dir`. The first call writes them, and must return
/// before another process calls this.
pub fn identity(dir: &Path) -> Identity {
    let [certificate, key, ca] = ["node.pem", "node-key.pem", "ca.pem"].map(|file| dir.join(file));
    if !certificate.exists() {
        DevCa::load_or_create(dir).unwrap().write_to(dir, "node", &[HOST]).unwrap();
    }
    Identity::from_pem_files(certificate, key, ca).unwrap()
}
