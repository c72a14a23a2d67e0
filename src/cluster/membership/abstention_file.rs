//! [`AbstentionFile`]: keeps a member's [`Abstention`] for its successor, in case the process is killed.
//!
//! The file must never outlive its claim. So it is deleted before the member votes, and the votes wait for that. A thread does the work,
//! because heartbeats must not wait for a disk.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::protocol::Abstention;
use super::state_folder::{self, StateFolder, has_random_port};
use crate::node_state::NodeState;
use crate::util::hash::hash;
use crate::util::tasks::start_thread;

const VERSION: u32 = 1;

const PREFIX: &str = "abstention-";

/// The content of the file, as CBOR.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    version: u32,
    abstention: Abstention,
}

pub(super) struct AbstentionFile {
    folder: StateFolder,
    /// `None` if no successor could find the file.
    path: Option<PathBuf>,
    /// What the file says, once the `writing` has ended.
    content: Option<Abstention>,
    writing: Option<oneshot::Receiver<Option<File>>>,
    /// Its lock shows the other members on this host that the file is in use.
    locked: Option<File>,
}

impl AbstentionFile {
    pub(super) fn of(node: &NodeState, folder: StateFolder) -> Self {
        let name = format!("{PREFIX}{:016x}", hash(node.address.to_string().as_bytes()));
        let path = folder.path(&name).filter(|_| !has_random_port(node));
        Self { folder, path, content: None, writing: None, locked: None }
    }

    /// That of the previous process. A damaged file proves nothing, like a missing one.
    pub(super) fn read(&self) -> Option<Abstention> {
        let bytes = self.folder.read(self.path.as_ref()?).ok()?;
        let Stored { abstention, .. } = state_folder::decode(&bytes, VERSION).ok()?;
        Some(abstention)
    }

    /// Begins to make the file say `abstention`. Returns whether it does already.
    pub(super) fn follow(&mut self, abstention: Option<Abstention>) -> bool {
        if let Some(path) = self.path.clone()
            && self.writing.is_none()
            && self.content != abstention
        {
            self.content = abstention;
            let folder = self.folder.clone();
            let is_on_disk = matches!(folder, StateFolder::Disk { .. });
            let replace = move || {
                let log = |error| tracing::warn!(?path, %error, "cannot update a member's file");
                replace(&folder, &path, abstention).unwrap_or_else(|error| {
                    log(error);
                    None
                })
            };
            let (sender, receiver) = oneshot::channel();
            let on_thread = replace.clone();
            let work = move || drop(sender.send(on_thread()));
            if is_on_disk && start_thread("cluster-quic-disk", work).is_ok() {
                self.writing = Some(receiver);
            } else {
                self.locked = replace();
            }
        }
        self.writing.is_none()
    }

    /// Returns when the work that [`follow`](Self::follow) has begun is done. Waits for ever if there is none.
    pub(super) async fn written(&mut self) {
        let Some(writing) = &mut self.writing else { return std::future::pending().await };
        self.locked = writing.await.unwrap_or_default();
        self.writing = None;
    }
}

/// Returns the new file, if there is one on a disk.
fn replace(
    folder: &StateFolder,
    path: &Path,
    abstention: Option<Abstention>,
) -> io::Result<Option<File>> {
    folder.remove(path)?;
    if let (StateFolder::Disk { .. }, Some(parent)) = (folder, path.parent()) {
        // A power failure must not bring the file back. Windows cannot open a folder.
        if cfg!(unix) {
            File::open(parent)?.sync_all()?;
        }
        remove_abandoned(folder);
    }
    let Some(abstention) = abstention else { return Ok(None) };
    let file = folder.write(path, &Stored { version: VERSION, abstention })?;
    if let Some(file) = &file {
        file.lock()?;
    }
    Ok(file)
}

/// A killed process may never get a successor at its address.
fn remove_abandoned(folder: &StateFolder) {
    for path in folder.list(PREFIX) {
        if File::open(&path).is_ok_and(|file| file.try_lock().is_ok()) {
            let _may_be_another_users = folder.remove(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::payload::cbor;

    #[test]
    fn version_1_opens_whole() {
        let file: &[u8] = include_bytes!("abstention_file/version-1.cbor");
        let stored: Stored = state_folder::decode(file, VERSION).unwrap();
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&stored, &mut bytes).unwrap();
        assert_eq!(bytes, file);
    }
}
