//! [`AbstentionFile`]: keeps a member's [`Abstention`] for its successor, in case the process is killed.
//!
//! The file must never outlive its claim. So it is emptied before the member votes, and the votes wait for that. A thread does the work,
//! because heartbeats must not wait for a disk.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
    writing: Option<oneshot::Receiver<Written>>,
    /// The file on a disk. Its lock shows the other processes on this host that its writer is alive.
    locked: Option<Arc<File>>,
    /// Whether the file could not be emptied since the last heartbeat, and so still has its old claim.
    is_stuck: bool,
    has_written: bool,
}

/// The new file, if there is one on a disk. Fails if the old one still has its claim.
type Written = io::Result<Option<File>>;

impl AbstentionFile {
    pub(super) fn of(node: &NodeState, folder: StateFolder) -> Self {
        let name = format!("{PREFIX}{:016x}", hash(node.address.to_string().as_bytes()));
        let path = folder.path(&name).filter(|_| !has_random_port(node));
        Self::at(folder, path)
    }

    fn at(folder: StateFolder, path: Option<PathBuf>) -> Self {
        Self {
            folder,
            path,
            content: None,
            writing: None,
            locked: None,
            is_stuck: false,
            has_written: false,
        }
    }

    /// That of the previous process, if it has ended. A damaged file proves nothing, like a missing one.
    pub(super) fn read(&self) -> Option<Abstention> {
        let path = self.path.as_ref().filter(|path| !self.is_on_disk() || is_abandoned(path))?;
        let Stored { abstention, .. } =
            state_folder::decode(&self.folder.read(path).ok()?, VERSION).ok()?;
        Some(abstention)
    }

    fn is_on_disk(&self) -> bool {
        matches!(self.folder, StateFolder::Disk { .. })
    }

    /// Begins to make the file say `abstention`. Returns whether it says nothing else.
    pub(super) fn follow(&mut self, abstention: Option<Abstention>) -> bool {
        let is_outdated =
            self.content != abstention || (abstention.is_none() && self.locked.is_some());
        if let Some(path) = self.path.clone()
            && is_outdated
            && !self.is_writing()
            && !self.is_stuck
        {
            self.content = abstention;
            let (folder, old) = (self.folder.clone(), self.locked.clone());
            let is_first = !std::mem::replace(&mut self.has_written, true);
            let replace = move || {
                if is_first {
                    remove_abandoned(&folder);
                }
                replace(&folder, &path, old.as_deref(), abstention)
            };
            let (sender, receiver) = oneshot::channel();
            let on_thread = replace.clone();
            let work = move || drop(sender.send(on_thread()));
            if self.is_on_disk() && start_thread("cluster-quic-disk", work).is_ok() {
                self.writing = Some(receiver);
            } else {
                self.on_written(replace());
            }
        }
        !self.is_writing() && !self.is_stuck
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns when the work that [`follow`](Self::follow) has begun is done. Waits for ever if there is none. Cancel-safe.
    pub(super) async fn written(&mut self) {
        let Some(writing) = &mut self.writing else { return std::future::pending().await };
        let written = writing.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        self.writing = None;
        self.on_written(written);
    }

    fn on_written(&mut self, written: Written) {
        match written {
            Ok(file) => self.locked = file.map(Arc::new),
            Err(error) => {
                tracing::error!(path = ?self.path, %error, "this member cannot vote, because it cannot empty its file");
                self.content = None;
                self.is_stuck = true;
            }
        }
    }

    /// Lets a file that is stuck be tried again.
    pub(super) fn on_tick(&mut self) {
        self.is_stuck = false;
    }
}

fn replace(
    folder: &StateFolder,
    path: &Path,
    old: Option<&File>,
    abstention: Option<Abstention>,
) -> Written {
    // Through its handle, which works wherever its folder is now. A power failure must not bring the content back.
    if let Some(old) = old {
        old.set_len(0)?;
        old.sync_all()?;
    }
    let written = match abstention {
        Some(abstention) => folder.write(path, &Stored { version: VERSION, abstention }),
        None => folder.remove(path).map(|()| None),
    };
    let file = written.unwrap_or_else(|error| {
        tracing::warn!(?path, %error, "cannot update a member's file");
        None
    });
    // Where locks fail, no other process gets one either.
    let _unsupported = file.as_ref().map(File::lock);
    Ok(file)
}

fn is_abandoned(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| file.try_lock().is_ok())
}

/// A killed process may never get a successor at its address.
fn remove_abandoned(folder: &StateFolder) {
    if let StateFolder::Disk { .. } = folder {
        for path in folder.list(PREFIX).iter().filter(|path| is_abandoned(path)) {
            let _may_be_another_users = folder.remove(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::payload::cbor;

    const VERSION_1: &[u8] = include_bytes!("abstention_file/version-1.cbor");

    // Windows renames no folder that has an open file.
    #[cfg(unix)]
    #[tokio::test]
    async fn file_counts_only_after_its_writer_has_ended_without_a_vote() {
        let parent = kit::Folder::new();
        let (folder, moved) = (parent.join("state"), parent.join("moved"));
        std::fs::create_dir(&folder).unwrap();
        let open = || {
            let disk = StateFolder::Disk { folders: Vec::new(), writable: Some(folder.clone()) };
            AbstentionFile::at(disk, Some(folder.join("file")))
        };
        let follow = async |file: &mut AbstentionFile, abstention| {
            assert!(!file.follow(abstention));
            file.written().await;
            assert!(file.follow(abstention));
        };
        let abstention =
            Some(state_folder::decode::<Stored>(VERSION_1, VERSION).unwrap().abstention);
        let mut killed = open();
        follow(&mut killed, abstention).await;
        assert_eq!(open().read(), None);
        drop(killed);
        assert_eq!(open().read(), abstention);

        let mut voter = open();
        follow(&mut voter, abstention).await;
        std::fs::rename(&folder, &moved).unwrap();
        follow(&mut voter, None).await;
        std::fs::rename(&moved, &folder).unwrap();
        drop(voter);
        assert_eq!(open().read(), None);
    }

    #[test]
    fn version_1_opens_whole() {
        let stored: Stored = state_folder::decode(VERSION_1, VERSION).unwrap();
        let mut bytes = BytesMut::new();
        cbor::encode_counting(&stored, &mut bytes).unwrap();
        assert_eq!(bytes, VERSION_1);
    }
}
