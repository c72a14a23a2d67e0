//! What a watch reads: the three files of an identity, or the file of a cluster secret.

use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use super::reload::Reload;
use crate::identity::files::{IdentityFiles, hash_of};
use crate::identity::{ClusterSecret, Identity, IdentityError, pem};

#[derive(Clone)]
pub(super) enum Source {
    Files(IdentityFiles),
    Secret(PathBuf),
}

/// Parses what was read, for a node with this present identity, at this time.
pub(super) type Parse = Box<dyn FnOnce(Option<Identity>, SystemTime) -> Reload + Send>;

impl Source {
    /// Blocks while it reads. Returns the content's hash too.
    pub(super) fn read(self) -> ([u8; 32], Parse) {
        match self {
            Self::Files(files) => {
                let contents = files.read();
                let hash = contents.hash();
                (hash, Box::new(move |present, now| Reload::parse(&files, contents, present, now)))
            }
            Self::Secret(path) => {
                let content = pem::read_file(&path);
                let hash = hash_of(&content);
                let secret = ClusterSecret::from_content(&path, content);
                (
                    hash,
                    Box::new(|present, now| {
                        match secret.and_then(|secret| secret.succeed(present, now)) {
                            Ok(identity) => Reload::Whole(identity),
                            Err(error) => Reload::Failed(error, None),
                        }
                    }),
                )
            }
        }
    }

    /// The error for a file system that does not respond.
    pub(super) fn hang(&self) -> IdentityError {
        match self {
            Self::Files(files) => files.hang(),
            Self::Secret(path) => {
                IdentityError::read(ClusterSecret::place(path), io::ErrorKind::TimedOut.into())
            }
        }
    }
}
