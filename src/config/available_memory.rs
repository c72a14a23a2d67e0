//! How much memory the process may use: the machine's, or the limit of its cgroup if that is lower.

use std::sync::LazyLock;

/// `None` if the system does not tell. It is read once.
pub(super) fn available_bytes() -> Option<u64> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(of_system);
    // A 32-bit process may not be able to address all of it.
    BYTES.filter(|bytes| *bytes > 0).map(|bytes| bytes.min(isize::MAX as u64))
}

#[cfg(not(target_os = "linux"))]
fn of_system() -> Option<u64> {
    let mut system = sysinfo::System::new();
    system.refresh_memory();
    Some(system.total_memory())
}

#[cfg(target_os = "linux")]
fn of_system() -> Option<u64> {
    linux::limit(|path| std::fs::read_to_string(path).ok())
}

#[cfg(target_os = "linux")]
mod linux {
    use std::path::{Path, PathBuf};

    /// `read` returns the text of a file.
    pub(super) fn limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
            let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
            total.trim_end_matches("kB").trim().parse::<u64>().ok()?.checked_mul(1024)
        });
        let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let files = cgroups.lines().filter_map(limit_files).flatten();
        // A file without a limit says `max`, or has a huge number.
        let limits = files.filter_map(|file| read(&file)?.trim().parse().ok());
        limits.filter(|bytes| *bytes < 1 << 60).chain(machine).min()
    }

    /// The files that may limit the cgroup in one `line` of `/proc/self/cgroup`. The limits of its ancestors apply too, and a
    /// container may see its own cgroup as the root.
    fn limit_files(line: &str) -> Option<Vec<PathBuf>> {
        let (_, rest) = line.split_once(':')?;
        let (controllers, cgroup) = rest.split_once(":/")?;
        let (root, names): (_, &[_]) = if controllers.is_empty() {
            ("/sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|name| name == "memory") {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            return None;
        };
        let folders = Path::new(cgroup).ancestors().map(|folder| Path::new(root).join(folder));
        Some(folders.flat_map(|folder| names.iter().map(move |name| folder.join(name))).collect())
    }

    #[test]
    fn the_lowest_limit_applies() {
        let machine = 8 * 1024;
        for (cgroup, file, text, expected) in [
            ("0::/", "memory.max", "500\n", 500),
            ("0::/", "memory.max", "max\n", machine),
            ("0::/", "memory.max", "9000\n", machine),
            ("0::/a.slice/b.service", "a.slice/b.service/memory.high", "500\n", 500),
            ("0::/a.slice/b.service", "a.slice/memory.max", "500\n", 500),
            ("0::/a.slice", "other.slice/memory.max", "500\n", machine),
            ("5:cpu:/\n4:memory:/docker/1f\n0::/", "memory/memory.limit_in_bytes", "500\n", 500),
            ("4:memory:/", "memory/memory.limit_in_bytes", "9223372036854771712\n", machine),
        ] {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:    8 kB\nMemFree:    1 kB\n".into()),
                "/proc/self/cgroup" => Some(cgroup.into()),
                _ => (path == Path::new("/sys/fs/cgroup").join(file)).then(|| text.into()),
            };
            assert_eq!(limit(read), Some(expected), "{cgroup} {file}");
        }
        assert_eq!(limit(|_| None), None);
    }
}
