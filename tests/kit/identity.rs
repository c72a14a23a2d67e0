//! An identity that several processes share.

use std::path::Path;

use cluster_quic::{DevCa, Identity};

/// Reads the identity of all nodes of a test from its files in `dir`. The first call writes them, and must return
/// before another process calls this.
pub fn identity(dir: &Path) -> Identity {
    let [certificate, key, ca] = ["node.pem", "node-key.pem", "ca.pem"].map(|file| dir.join(file));
    if !certificate.exists() {
        DevCa::load_or_create(dir).unwrap().write_to(dir, "node", &["127.0.0.1"]).unwrap();
    }
    Identity::from_pem_files(certificate, key, ca).unwrap()
}
