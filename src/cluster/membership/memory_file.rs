//! [`MemoryFile`]: keeps a [`Memory`] from one process to the next on the same host.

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
    place: Place,
    /// The files to delete once this process is a member.
    outdated: Vec<PathBuf>,
}

enum Place {
    /// The in-process or simulated network keeps the files, in a folder for each host.
    Network {
        machines: Arc<Machines>,
        folder: PathBuf,
    },
    Disk {
        folders: Vec<PathBuf>,
        writable: Option<PathBuf>,
    },
}

impl MemoryFile {
    pub(super) fn of(node: &NodeState) -> Self {
        let NodeState { config, address, .. } = node;
        let prefix = format!("member-{:016x}-", hash(config.cluster.as_bytes()));
        let name = format!("{prefix}{:016x}", hash(address.to_string().as_bytes()));
        let place = match config.machines.clone() {
            Some(machines) => Place::Network { machines, folder: address.host().into() },
            None => Place::on_disk(),
        };
        let has_random_port =
            config.bind.port() == 0 && config.advertise_port.is_none() && config.machines.is_none();
        Self { prefix, name, has_random_port, place, outdated: Vec::new() }
    }

    pub(super) fn read(&mut self) -> Inheritance {
        let mut inheritance = Inheritance::default();
        for path in self.place.list() {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if !name.starts_with(&self.prefix) || path.extension().is_some() {
                continue;
            }
            let stored = self.place.read(&path).map_err(|error| error.to_string());
            let stored = stored.and_then(|bytes| decode(&bytes));
            if name == self.name {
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
                if let Err(error) = self.place.remove(&path)
                    && error.kind() != io::ErrorKind::NotFound
                {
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
        let stored = Stored { version: VERSION, has_random_port: self.has_random_port, memory };
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&stored, &mut bytes).map_err(io::Error::other)?;
        self.place.write(&self.name, &bytes)
    }
}

impl Place {
    fn on_disk() -> Self {
        let folders = state_folder::candidates();
        let writable = state_folder::first_writable(&folders).inspect_err(|error| {
            tracing::warn!(
                %error,
                "this member cannot remember its cluster, so a partition can lead to a second one: \
                 set STATE_DIRECTORY to a writable folder that survives a restart"
            );
        });
        Self::Disk { writable: writable.ok(), folders }
    }

    fn list(&self) -> Vec<PathBuf> {
        match self {
            Self::Network { machines, folder } => {
                machines.files.lock().keys().filter(|it| it.starts_with(folder)).cloned().collect()
            }
            Self::Disk { folders, .. } => {
                let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten();
                entries.map(|entry| entry.path()).collect()
            }
        }
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self {
            Self::Network { machines, .. } => {
                machines.files.lock().get(path).cloned().ok_or(io::ErrorKind::NotFound.into())
            }
            Self::Disk { .. } => fs::read(path),
        }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Network { machines, .. } => _ = machines.files.lock().remove(path),
            Self::Disk { .. } => fs::remove_file(path)?,
        }
        Ok(())
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Network { machines, folder } => {
                machines.files.lock().insert(folder.join(name), bytes.into());
            }
            Self::Disk { writable: Some(folder), .. } => {
                let file = replace(folder, name, bytes)?;
                // A slow disk must not delay `Cluster::removed`. A file that a power failure damages meanwhile means "wait" too.
                let _ = start_thread("cluster-quic-sync", move || drop(file.sync_all()));
            }
            Self::Disk { writable: None, .. } => {}
        }
        Ok(())
    }
}

fn decode(bytes: &[u8]) -> Result<Stored<Memory>, String> {
    #[derive(Deserialize)]
    struct AnyVersion {
        version: u32,
    }
    match cbor::decode(bytes)? {
        AnyVersion { version: VERSION } => cbor::decode(bytes),
        AnyVersion { version } => {
            Err(format!("it has version {version}, but this release reads version {VERSION}"))
        }
    }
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
