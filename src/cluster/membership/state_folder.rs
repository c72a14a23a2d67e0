//! [`StateFolder`]: where a member keeps the files that have to outlive its process.

use std::env;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::config::seeded::Machines;
use crate::node_state::NodeState;
use crate::payload::cbor;
use crate::util::files::create_private;

#[derive(Clone)]
pub(super) enum StateFolder {
    /// The in-process or simulated network keeps the files, in a folder for each host.
    Network { machines: Arc<Machines>, folder: PathBuf },
    /// An earlier process may have used any of the `folders`.
    Disk { folders: Vec<PathBuf>, writable: Option<PathBuf> },
}

impl StateFolder {
    pub(super) fn of(node: &NodeState) -> Self {
        if let Some(machines) = node.config.machines.clone() {
            return Self::Network { machines, folder: node.address.host().into() };
        }
        let folders = candidates();
        let writable = first_writable(&folders).inspect_err(|error| {
            tracing::warn!(
                %error,
                "this member cannot remember its cluster, so a partition can lead to a second one: \
                 set STATE_DIRECTORY to a writable folder that survives a restart"
            );
        });
        Self::Disk { writable: writable.ok(), folders }
    }

    /// Where this process writes the file `name`. `None` if no folder is writable.
    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        match self {
            Self::Network { folder, .. } => Some(folder.join(name)),
            Self::Disk { writable, .. } => writable.as_ref().map(|folder| folder.join(name)),
        }
    }

    /// The complete files whose names begin with `prefix`.
    pub(super) fn list(&self, prefix: &str) -> Vec<PathBuf> {
        let mut paths: Vec<PathBuf> = match self {
            Self::Network { machines, folder } => {
                machines.files.lock().keys().filter(|it| it.starts_with(folder)).cloned().collect()
            }
            Self::Disk { folders, .. } => {
                let entries = folders.iter().flat_map(fs::read_dir).flatten().flatten();
                entries.map(|entry| entry.path()).collect()
            }
        };
        paths.retain(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(prefix) && path.extension().is_none()
        });
        paths
    }

    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self {
            Self::Network { machines, .. } => {
                machines.files.lock().get(path).cloned().ok_or(io::ErrorKind::NotFound.into())
            }
            Self::Disk { .. } => fs::read(path),
        }
    }

    /// Succeeds also if there is no such file.
    pub(super) fn remove(&self, path: &Path) -> io::Result<()> {
        match self {
            Self::Network { machines, .. } => _ = machines.files.lock().remove(path),
            Self::Disk { .. } => match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            },
        }
        Ok(())
    }

    /// Writes the file atomically. Returns it if it is on a disk.
    pub(super) fn write(&self, path: &Path, content: &impl Serialize) -> io::Result<Option<File>> {
        let mut bytes = BytesMut::new();
        cbor::encode_counting(content, &mut bytes).map_err(io::Error::other)?;
        if let Self::Network { machines, .. } = self {
            machines.files.lock().insert(path.into(), bytes.into());
            return Ok(None);
        }
        let temporary = path.with_extension("new");
        self.remove(&temporary)?;
        let mut file = create_private(&temporary)?;
        file.write_all(&bytes)?;
        fs::rename(temporary, path)?;
        Ok(Some(file))
    }
}

/// Whether the system has chosen the port of `node`, so that no later process has its address.
pub(super) fn has_random_port(node: &NodeState) -> bool {
    let config = &node.config;
    config.bind.port() == 0 && config.advertise_port.is_none() && config.machines.is_none()
}

/// Decodes a file whose field `version` must be `expected`.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], expected: u32) -> Result<T, String> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let Versioned { version } = cbor::decode(bytes)?;
    if version != expected {
        return Err(format!("it has version {version}, but this release reads version {expected}"));
    }
    cbor::decode(bytes)
}

/// The folders that may hold such a file, the best first.
fn candidates() -> Vec<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    // systemd lists each folder of `StateDirectory=`.
    if let Some(folders) = variable("STATE_DIRECTORY") {
        return env::split_paths(&folders).take(1).collect();
    }
    let of_user = variable(if cfg!(windows) { "LOCALAPPDATA" } else { "XDG_STATE_HOME" });
    let of_user =
        of_user.map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".local/state")));
    // In a container the user often has no home, and the temporary folder survives a restart.
    of_user.map(|it| it.join("cluster-quic")).into_iter().chain(temporary()).collect()
}

/// All users share the temporary folder. So another one may have taken this name, to plant a file or a link in it.
#[cfg(target_os = "linux")]
fn temporary() -> Option<PathBuf> {
    use std::os::unix::fs::MetadataExt;
    let user = nix::unistd::geteuid().as_raw();
    let folder = env::temp_dir().join(format!("cluster-quic-{user}"));
    let is_foreign = folder.symlink_metadata().is_ok_and(|it| it.uid() != user);
    (!is_foreign).then_some(folder)
}

#[cfg(not(target_os = "linux"))]
fn temporary() -> Option<PathBuf> {
    Some(env::temp_dir().join("cluster-quic"))
}

/// Creates the folder if it is missing. The error names each of the `folders`, and why it does not do.
fn first_writable(folders: &[PathBuf]) -> Result<PathBuf, String> {
    let mut errors = Vec::new();
    for folder in folders {
        match try_to_write(folder) {
            Ok(()) => return Ok(folder.clone()),
            Err(error) => errors.push(format!("{}: {error}", folder.display())),
        }
    }
    Err(errors.join("; "))
}

fn try_to_write(folder: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(folder)?;
    let probe = folder.join(format!("probe-{:016x}", RandomState::new().hash_one(())));
    create_private(&probe)?;
    fs::remove_file(probe)
}
