//! Finds the folder for a file that has to outlive the process.

use std::env;
use std::fs::{self, DirBuilder, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};

/// The folders that may hold such a file, the best first.
pub(super) fn candidates() -> Vec<PathBuf> {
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
pub(super) fn first_writable(folders: &[PathBuf]) -> Result<PathBuf, String> {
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

/// Creates a file that only its owner can read, in place of any other at `path`.
pub(super) fn create_private(path: &Path) -> io::Result<File> {
    let _usually_absent = fs::remove_file(path);
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.write(true).create_new(true).open(path)
}
