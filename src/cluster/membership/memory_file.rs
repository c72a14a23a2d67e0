//! [`MemoryFile`]: keeps a [`Memory`] from one process to the next at the same address.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::protocol::{Inheritance, Membership, Memory};
use super::state_folder;
use crate::config::seeded::Machines;
use crate::node_state::NodeState;
use crate::payload::cbor;
use crate::util::hash::hash;
use crate::util::tasks::start_thread;
use crate::util::text::{MAX_ERROR_BYTES, escape_truncated};

const VERSION: u32 = 1;

/// The content of the file, as CBOR.
#[derive(Serialize, Deserialize)]
struct Stored<M> {
    version: u32,
    memory: M,
}

pub(super) struct MemoryFile {
    name: String,
    place: Place,
}

enum Place {
    /// The in-process or simulated network keeps it.
    Network(Arc<Machines>),
    Disk {
        /// Where the previous process has left one.
        found: Option<PathBuf>,
        writable_folder: Option<PathBuf>,
    },
}

impl MemoryFile {
    pub(super) fn of(node: &NodeState) -> Self {
        let identity = format!("{} {}", node.config.cluster, node.address);
        let name = format!("member-{:016x}", hash(identity.as_bytes()));
        let place = match &node.config.machines {
            Some(machines) => Place::Network(Arc::clone(machines)),
            // The next process gets another address, so the file would only be litter.
            None if node.config.bind.port() == 0 && node.config.advertise_port.is_none() => {
                Place::Disk { found: None, writable_folder: None }
            }
            None => {
                let folders = state_folder::candidates();
                let found = folders.iter().map(|it| it.join(&name)).find(|file| file.exists());
                let writable = state_folder::first_writable(&folders).inspect_err(|error| {
                    tracing::warn!(
                        %error,
                        "this member cannot remember its cluster, so a partition can lead to a second one: \
                         set STATE_DIRECTORY to a writable folder that survives a restart"
                    );
                });
                Place::Disk { found, writable_folder: writable.ok() }
            }
        };
        Self { name, place }
    }

    pub(super) fn read(&self) -> Inheritance {
        let (bytes, path) = match &self.place {
            Place::Network(machines) => match machines.files.lock().get(&self.name) {
                Some(bytes) => (Ok(bytes.clone()), Path::new(&self.name)),
                None => return Inheritance::Nothing,
            },
            Place::Disk { found: Some(path), .. } => (fs::read(path), path.as_path()),
            Place::Disk { found: None, .. } => return Inheritance::Nothing,
        };
        match bytes.map_err(|error| error.to_string()).and_then(|bytes| decode(&bytes)) {
            Ok(memory) => Inheritance::Memory(memory),
            Err(error) => {
                let error = escape_truncated(&error, MAX_ERROR_BYTES);
                Inheritance::Damaged(format!("the file {} cannot be read: {error}", path.display()))
            }
        }
    }

    /// Call this after each step of the membership.
    pub(super) fn follow(&mut self, membership: &mut Membership) {
        // An old memory would hold up a later start of the whole cluster.
        if membership.lease_end.is_some() && membership.inheritance != Inheritance::Nothing {
            membership.inheritance = Inheritance::Nothing;
            if let Err(error) = self.remove() {
                tracing::warn!(file = self.name, %error, "cannot delete the memory of the former cluster");
            }
        }
        if let Some(memory) = membership.legacy.take()
            && let Err(error) = self.write(&memory)
        {
            tracing::error!(file = self.name, %error, "cannot remember the cluster for the next process");
        }
    }

    fn remove(&mut self) -> io::Result<()> {
        match &mut self.place {
            Place::Network(machines) => _ = machines.files.lock().remove(&self.name),
            Place::Disk { found, .. } => found.take().map_or(Ok(()), fs::remove_file)?,
        }
        Ok(())
    }

    fn write(&self, memory: &Memory) -> io::Result<()> {
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&Stored { version: VERSION, memory }, &mut bytes)
            .map_err(io::Error::other)?;
        match &self.place {
            Place::Network(machines) => {
                machines.files.lock().insert(self.name.clone(), bytes.into());
            }
            Place::Disk { writable_folder: Some(folder), .. } => {
                let file = replace(folder, &self.name, &bytes)?;
                // A slow disk must not delay `Cluster::removed`. A file that a power failure damages meanwhile means "wait" too.
                let _ = start_thread("cluster-quic-sync", move || drop(file.sync_all()));
            }
            Place::Disk { writable_folder: None, .. } => {}
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<Memory, String> {
    let Stored::<serde::de::IgnoredAny> { version, .. } = cbor::decode(bytes)?;
    if version != VERSION {
        return Err(format!("it has version {version}, but this release reads version {VERSION}"));
    }
    cbor::decode(bytes).map(|stored: Stored<Memory>| stored.memory)
}

/// Writes the file `name` atomically.
fn replace(folder: &Path, name: &str, bytes: &[u8]) -> io::Result<File> {
    let temporary = folder.join(format!("{name}.new"));
    let mut file = state_folder::create_private(&temporary)?;
    file.write_all(bytes)?;
    fs::rename(temporary, folder.join(name))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &[u8] = include_bytes!("memory_file/version-1.cbor");

    #[test]
    fn version_1_opens_whole() {
        let memory = decode(VERSION_1).unwrap();
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&Stored { version: 1, memory }, &mut bytes).unwrap();
        assert_eq!(bytes, VERSION_1);
    }

    #[test]
    fn truncated_file_or_later_version_is_refused() {
        for length in 0..VERSION_1.len() {
            assert!(decode(&VERSION_1[..length]).is_err(), "{length}");
        }
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&Stored { version: 2, memory: "anything" }, &mut bytes).unwrap();
        assert!(decode(&bytes).unwrap_err().contains("version 2"));
    }
}
