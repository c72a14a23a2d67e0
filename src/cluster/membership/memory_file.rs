//! [`MemoryFile`]: keeps a [`Memory`] from one process to the next on the same host.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::protocol::{Inheritance, Membership, Memory};
use super::state_folder::{self, StateFolder, has_random_port};
use crate::node_state::NodeState;
use crate::util::hash::hash;
use crate::util::tasks::start_thread;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};

const VERSION: u32 = 1;

/// The content of the file, as CBOR.
#[derive(Debug, Serialize, Deserialize)]
struct Stored<M> {
    version: u32,
    /// Whether the system has chosen the port of the process. No later one has its address then, so any may delete the file.
    has_random_port: bool,
    memory: M,
}

pub(super) struct MemoryFile {
    /// Of the files of this cluster.
    prefix: String,
    name: String,
    has_random_port: bool,
    folder: StateFolder,
    /// The files to delete once this process is a member.
    outdated: Vec<PathBuf>,
}

impl MemoryFile {
    pub(super) fn of(node: &NodeState, folder: StateFolder) -> Self {
        let NodeState { config, address, .. } = node;
        let prefix = format!("member-{:016x}-", hash(config.cluster.as_bytes()));
        let name = format!("{prefix}{:016x}", hash(address.to_string().as_bytes()));
        Self { prefix, name, has_random_port: has_random_port(node), folder, outdated: Vec::new() }
    }

    pub(super) fn read(&mut self) -> Inheritance {
        let mut inheritance = Inheritance::default();
        for path in self.folder.list(&self.prefix) {
            let stored = self.folder.read(&path).map_err(|error| error.to_string());
            let stored = stored.and_then(|bytes| decode(&bytes));
            if path.ends_with(&self.name) {
                let memory = stored.map(|it| it.memory).map_err(|error| {
                    let error = escape_truncated(&error, MAX_ERROR_BYTES);
                    format!("the file {} cannot be read: {error}", path.display())
                });
                inheritance.own.get_or_insert(memory);
                self.outdated.push(path);
            } else if let Ok(Stored { has_random_port, memory, .. }) = stored {
                inheritance.others.push(memory);
                self.outdated.extend(has_random_port.then_some(path));
            }
        }
        inheritance
    }

    /// Call this after each step of the membership.
    pub(super) fn follow(&mut self, membership: &mut Membership) {
        // An old memory would hold up a later start of the whole cluster.
        if membership.lease_end.is_some() {
            for path in self.outdated.drain(..) {
                if let Err(error) = self.folder.remove(&path) {
                    tracing::warn!(?path, %error, "cannot delete the memory of a former cluster");
                }
            }
        }
        if let Some(memory) = membership.legacy.take()
            && let Err(error) = self.write(&memory)
        {
            tracing::error!(file = self.name, %error, "cannot remember the cluster for the next process");
        }
    }

    fn write(&self, memory: &Memory) -> io::Result<()> {
        let Some(path) = self.folder.path(&self.name) else { return Ok(()) };
        let stored = Stored { version: VERSION, has_random_port: self.has_random_port, memory };
        if let Some(file) = self.folder.write(&path, &stored)? {
            // A slow disk must not delay `Cluster::removed`. A file that a power failure damages meanwhile means "wait" too.
            let _ = start_thread("cluster-quic-sync", move || drop(file.sync_all()));
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<Stored<Memory>, String> {
    state_folder::decode(bytes, VERSION)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::payload::cbor;

    const VERSION_1: &[u8] = include_bytes!("memory_file/version-1.cbor");

    #[test]
    fn version_1_opens_whole() {
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&decode(VERSION_1).unwrap(), &mut bytes).unwrap();
        assert_eq!(bytes, VERSION_1);
    }

    #[test]
    fn truncated_file_or_later_version_is_refused() {
        for length in 0..VERSION_1.len() {
            assert!(decode(&VERSION_1[..length]).is_err(), "{length}");
        }
        let mut bytes = BytesMut::new();
        cbor::encode_counting(
            &Stored { version: 2, has_random_port: false, memory: "anything" },
            &mut bytes,
        )
        .unwrap();
        assert!(decode(&bytes).unwrap_err().contains("version 2"));
    }
}
