//! Writes the files of development certificates. Another process never sees half a file, and only the owner can
//! read a key.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use super::DevCertError;
use crate::identity::redact;
use crate::util::files::create_private;
use crate::util::text::decode_file;

/// The text of a file, or `None` if there is no such file.
pub(super) fn read(path: &Path) -> Result<Option<String>, DevCertError> {
    match fs::read(path) {
        // The parser names what is wrong with a malformed file.
        Ok(bytes) => Ok(Some(decode_file(&bytes).unwrap_or_else(|text| text).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error(path, "read")(error)),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Everyone,
    Owner,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Replace,
    Keep,
}

/// A complete file under a temporary name, which [`place`](Self::place) changes. If it is dropped before, it is removed.
pub(super) struct Written<'a> {
    temporary: PathBuf,
    path: &'a Path,
}

/// Writes the file for `path`.
pub(super) fn write<'a>(
    path: &'a Path,
    text: &str,
    access: Access,
) -> Result<Written<'a>, DevCertError> {
    let written = Written { temporary: temporary_path(path), path };
    let mut file = create(&written.temporary, access).map_err(file_error(path, "written"))?;
    let result = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    result.map_err(file_error(path, "written"))?;
    Ok(written)
}

impl Written<'_> {
    /// With [`Existing::Keep`] it is an error if there is a file of this name.
    pub(super) fn place(self, existing: Existing) -> Result<(), DevCertError> {
        let placed = match existing {
            Existing::Replace => fs::rename(&self.temporary, self.path),
            Existing::Keep => place_new(&self.temporary, self.path),
        };
        placed.map_err(file_error(self.path, "written"))
    }
}

impl Drop for Written<'_> {
    fn drop(&mut self) {
        // After a rename there is nothing to remove.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Gives a complete file its name, and fails if the name is taken. A rename alone would replace the existing
/// file.
pub(super) fn place_new(temporary: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(temporary, path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            // The file system has no hard links. Another process could still create the file between the check
            // and the rename, and that cannot be prevented here.
            if path.try_exists()? {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            fs::rename(temporary, path)
        }
        result => result,
    }
}

pub(super) fn create(path: &Path, access: Access) -> io::Result<File> {
    match access {
        Access::Everyone => File::create_new(path),
        Access::Owner => create_private(path),
    }
}

/// Waits while another process has written the file for `path`, and not placed it yet. The limit is for one that has died.
pub(super) fn await_placement(path: &Path) {
    let prefix = format!(".{}.", path.file_name().unwrap_or_default().display());
    let is_written = || {
        let mut entries = fs::read_dir(path.with_file_name(".")).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name().to_string_lossy().starts_with(&prefix))
    };
    let until = Instant::now() + Duration::from_secs(10);
    while !path.exists() && is_written() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// A path in the same folder, because a rename works only within one file system.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let nanos = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.subsec_nanos());
    path.with_file_name(format!(
        ".{}.{}.{nanos}.{}.tmp",
        path.file_name().and_then(OsStr::to_str).unwrap_or("cert"),
        process::id(),
        COUNTER.fetch_add(1, Ordering::Relaxed)
    ))
}

pub(super) fn file_error(
    path: &Path,
    action: &'static str,
) -> impl FnOnce(io::Error) -> DevCertError {
    move |error| DevCertError::File { path: redact::path(path).to_owned(), action, error }
}
