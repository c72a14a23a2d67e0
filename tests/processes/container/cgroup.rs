//! Memory cgroups below the one that this process is in.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    V1,
    V2,
}

impl Version {
    pub(super) fn mount_point(self) -> &'static Path {
        Path::new(match self {
            Self::V1 => "/sys/fs/cgroup/memory",
            Self::V2 => "/sys/fs/cgroup",
        })
    }

    fn limit_file(self) -> &'static str {
        match self {
            Self::V1 => "memory.limit_in_bytes",
            Self::V2 => "memory.max",
        }
    }
}

/// Is removed when dropped, so its processes and children must end first.
pub(super) struct Cgroup {
    pub(super) directory: PathBuf,
    pub(super) version: Version,
}

impl Cgroup {
    /// A cgroup without a limit. Prints the reason if there can be none.
    pub(super) fn new() -> Option<Self> {
        own()
            .and_then(|(parent, version)| Self::below(&parent, version))
            .inspect_err(|error| println!("skipped: cannot create a memory cgroup: {error}"))
            .ok()
    }

    pub(super) fn with_limit(bytes: u64) -> Option<Self> {
        Self::new().inspect(|cgroup| cgroup.set_limit(bytes))
    }

    fn below(parent: &Path, version: Version) -> io::Result<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let directory = parent.join(format!("cluster-quic-{}-{number}", std::process::id()));
        fs::create_dir(&directory)?;
        let cgroup = Self { directory, version };
        if !cgroup.directory.join(version.limit_file()).exists() {
            return Err(io::Error::other("the memory controller is not delegated"));
        }
        // Swap would hide an excess. The kernel may have no support for it.
        let swap = match version {
            Version::V1 => "memory.swappiness",
            Version::V2 => "memory.swap.max",
        };
        let _ = fs::write(cgroup.directory.join(swap), "0");
        Ok(cgroup)
    }

    /// A cgroup below this one, without a limit of its own.
    pub(super) fn child(&self) -> Self {
        if self.version == Version::V2 {
            fs::write(self.directory.join("cgroup.subtree_control"), "+memory").unwrap();
        }
        Self::below(&self.directory, self.version).unwrap()
    }

    pub(super) fn set_limit(&self, bytes: u64) {
        fs::write(self.directory.join(self.version.limit_file()), bytes.to_string()).unwrap();
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            println!("cannot remove {}: {error}", self.directory.display());
        }
    }
}

/// The directory of this process's memory cgroup.
fn own() -> io::Result<(PathBuf, Version)> {
    let cgroups = fs::read_to_string("/proc/self/cgroup")?;
    let v1 = cgroups.lines().find_map(|line| Some((line.split_once(":memory:/")?.1, Version::V1)));
    let v2 = cgroups.lines().find_map(|line| Some((line.strip_prefix("0::/")?, Version::V2)));
    let (path, version) = v1.or(v2).ok_or_else(|| io::Error::other("this process is in none"))?;
    // A container may see its own cgroup as the root.
    let candidates = [version.mount_point().join(path), version.mount_point().into()];
    let pid = std::process::id().to_string();
    let has_this_process = |directory: &PathBuf| {
        fs::read_to_string(directory.join("cgroup.procs"))
            .is_ok_and(|pids| pids.lines().any(|other| other == pid))
    };
    let directory = candidates.into_iter().find(has_this_process);
    Ok((directory.ok_or_else(|| io::Error::other("its own is not mounted"))?, version))
}
