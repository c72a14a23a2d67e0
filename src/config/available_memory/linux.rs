//! Finds the lowest memory limit among the machine and the process's cgroups. See cgroups(7) and proc_pid_mountinfo(5).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// cgroup v1 shows a number above this where there is no limit.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// `read` returns the text of a file. `ram_bytes` asks the kernel, for a process from which `/proc/meminfo` is hidden. That file
/// comes first, because LXCFS shows a container's limit in it.
pub(super) fn limit(
    read: impl Fn(&Path) -> Option<String>,
    ram_bytes: impl FnOnce() -> Option<u64>,
) -> Option<u64> {
    let [meminfo, cgroups, mountinfo] =
        ["/proc/meminfo", "/proc/self/cgroup", "/proc/self/mountinfo"]
            .map(|path| read(Path::new(path)).unwrap_or_default());
    let machine = field(&meminfo, "MemTotal:").and_then(|kib| kib.checked_mul(1024));
    let mounts = visible_mounts(&mountinfo);
    let cgroups = cgroups.lines().filter_map(Cgroup::parse);
    let limits = cgroups.flat_map(|cgroup| cgroup.limits(&mounts, &read));
    limits.filter(|bytes| *bytes < UNLIMITED_BYTES).chain(machine.or_else(ram_bytes)).min()
}

/// The number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

impl Version {
    fn limit_files(self) -> &'static [&'static str] {
        match self {
            Self::V1 => &["memory.limit_in_bytes"],
            Self::V2 => &["memory.max", "memory.high"],
        }
    }

    fn usual_mount(self) -> Mount {
        let point = match self {
            Self::V1 => "/sys/fs/cgroup/memory",
            Self::V2 => "/sys/fs/cgroup",
        };
        Mount { version: self, root: "/".into(), point: point.into() }
    }
}

/// The process's cgroup in a hierarchy that may have the memory controller.
struct Cgroup<'a> {
    version: Version,
    path: &'a Path,
}

impl<'a> Cgroup<'a> {
    /// Parses a line of `/proc/self/cgroup`, such as `4:memory:/docker/1f`.
    fn parse(line: &'a str) -> Option<Self> {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let version = match controllers {
            "" => Version::V2,
            _ if lists_memory(controllers) => Version::V1,
            _ => return None,
        };
        Some(Self { version, path: Path::new(path) })
    }

    /// The limits of this cgroup and of its ancestors, in bytes.
    fn limits(&self, mounts: &[Mount], read: impl Fn(&Path) -> Option<String>) -> Vec<u64> {
        let mut directories =
            Vec::from_iter(mounts.iter().flat_map(|mount| self.directories(mount)));
        if directories.is_empty() {
            directories = self.directories(&self.version.usual_mount());
        }
        let names = self.version.limit_files();
        let files = directories.iter().flat_map(|path| names.iter().map(|name| path.join(name)));
        // A file of cgroup v2 says `max` where there is no limit.
        let mut limits = Vec::from_iter(files.filter_map(|file| read(&file)?.trim().parse().ok()));
        if self.version == Version::V1 {
            // This also covers the ancestors that no mount shows. cgroup v2 has nothing like it.
            let stat = directories.iter().find_map(|path| read(&path.join("memory.stat")));
            limits.extend(stat.and_then(|stat| field(&stat, "hierarchical_memory_limit ")));
        }
        limits
    }

    /// Where `mount` shows this cgroup and its ancestors, the innermost first.
    fn directories(&self, mount: &Mount) -> Vec<PathBuf> {
        match self.path.strip_prefix(&mount.root) {
            Ok(below_root) if mount.version == self.version => {
                below_root.ancestors().map(|path| mount.point.join(path)).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// A mount of a hierarchy that may have the memory controller.
struct Mount {
    version: Version,
    /// The cgroup that appears at `point`. In a container that is often the container's own.
    root: PathBuf,
    point: PathBuf,
}

impl Mount {
    /// Parses a line of `/proc/self/mountinfo`, such as
    /// `40 36 0:36 /docker/1f /sys/fs/cgroup/memory rw master:9 - cgroup cgroup rw,memory`.
    fn parse(line: &str) -> Option<Self> {
        let (mount, filesystem) = line.split_once(" - ")?;
        let version = match Vec::from_iter(filesystem.split(' '))[..] {
            ["cgroup2", ..] => Version::V2,
            ["cgroup", _source, options, ..] if lists_memory(options) => Version::V1,
            _ => return None,
        };
        let mut paths = mount.split(' ').skip(3).map(unescape);
        Some(Self { version, root: paths.next()?, point: paths.next()? })
    }
}

/// A mount hides the earlier ones at the same point.
fn visible_mounts(mountinfo: &str) -> Vec<Mount> {
    let mut by_point = BTreeMap::new();
    for mount in mountinfo.lines().filter_map(Mount::parse) {
        by_point.insert(mount.point.clone(), mount);
    }
    by_point.into_values().collect()
}

fn lists_memory(names: &str) -> bool {
    names.split(',').any(|name| name == "memory")
}

/// Undoes the octal escapes of `mountinfo`. The backslash comes last, so that its result is not read as another escape.
fn unescape(path: &str) -> PathBuf {
    let path = path.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n");
    path.replace(r"\134", r"\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE_BYTES: u64 = 8 * 1024;
    const NO_LIMIT: &str = "9223372036854771712\n";

    /// The limit of a process with these `/proc/self/cgroup` and `/proc/self/mountinfo`, and these other `files`.
    fn limit_with(cgroup: &str, mountinfo: &str, files: &[(&str, &str)]) -> u64 {
        let proc = [
            ("/proc/meminfo", "MemTotal:    8 kB\nMemFree:    1 kB\n"),
            ("/proc/self/cgroup", cgroup),
            ("/proc/self/mountinfo", mountinfo),
        ];
        let read = |path: &Path| {
            let (_, text) = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path)?;
            Some((*text).to_owned())
        };
        limit(read, || None).unwrap()
    }

    fn v1(root: &str, point: &str) -> String {
        format!("40 36 0:36 {root} {point} rw,relatime master:9 - cgroup cgroup rw,cpu,memory\n")
    }

    fn v2(root: &str, point: &str) -> String {
        format!("46 36 0:42 {root} {point} rw - cgroup2 none rw,memory_recursiveprot\n")
    }

    #[test]
    fn the_lowest_limit_applies_with_or_without_mountinfo() {
        let usual = v1("/", "/sys/fs/cgroup/memory") + &v2("/", "/sys/fs/cgroup");
        for (cgroup, file, text, expected) in [
            ("0::/", "memory.max", "500\n", 500),
            ("0::/", "memory.max", "max\n", MACHINE_BYTES),
            ("0::/", "memory.max", "9000\n", MACHINE_BYTES),
            ("0::/a.slice/b.service", "a.slice/b.service/memory.high", "500\n", 500),
            ("0::/a.slice/b.service", "a.slice/memory.max", "500\n", 500),
            ("0::/a.slice", "other.slice/memory.max", "500\n", MACHINE_BYTES),
            ("5:cpu:/\n4:memory:/docker/1f\n0::/", "memory/memory.limit_in_bytes", "500\n", 500),
            ("4:memory:/a:cri:1f", "memory/a:cri:1f/memory.limit_in_bytes", "500\n", 500),
            ("4:memory:/", "memory/memory.limit_in_bytes", NO_LIMIT, MACHINE_BYTES),
        ] {
            let file = format!("/sys/fs/cgroup/{file}");
            for mountinfo in [usual.as_str(), "", "a - cgroup2\n - \n"] {
                assert_eq!(limit_with(cgroup, mountinfo, &[(&file, text)]), expected, "{file}");
            }
        }
    }

    #[test]
    fn the_limit_of_a_hidden_parent_applies() {
        let stat = "cache 0\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 400\n";
        let files = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", NO_LIMIT),
            ("/sys/fs/cgroup/memory/memory.stat", stat),
        ];
        let mountinfo = v1("/ecs/task/1f", "/sys/fs/cgroup/memory");
        assert_eq!(limit_with("4:memory:/ecs/task/1f", &mountinfo, &files), 500);
        assert_eq!(limit_with("4:memory:/ecs/task/1f", "", &files), 500);
    }

    #[test]
    fn a_cgroup_is_found_below_the_root_of_its_mount() {
        let files = [("/cg/unit/memory.limit_in_bytes", "500"), ("/cg/unit/memory.max", "600")];
        assert_eq!(limit_with("4:cpu,memory:/lxc/1f/unit", &v1("/lxc/1f", "/cg"), &files), 500);
        assert_eq!(limit_with("0::/lxc/1f/unit", &v2("/lxc/1f", "/cg"), &files), 600);
        assert_eq!(limit_with("0::/lxc/1f/unit", &v1("/lxc/1f", "/cg"), &files), MACHINE_BYTES);
        assert_eq!(limit_with("0::/lxc/1f/unit", &v2("/lxc/1", "/cg"), &files), MACHINE_BYTES);
    }

    #[test]
    fn a_mount_of_the_host_shows_more_ancestors() {
        let mountinfo = v2("/pod/1f", "/sys/fs/cgroup") + &v2("/", "/host/cgroup");
        let files = [("/sys/fs/cgroup/memory.max", "max"), ("/host/cgroup/pod/memory.max", "500")];
        assert_eq!(limit_with("0::/pod/1f", &mountinfo, &files), 500);
    }

    #[test]
    fn a_hidden_mount_does_not_lead_to_another_cgroup() {
        let mountinfo = v2("/", "/cg") + &v2("/docker/1f", "/cg");
        let files = [("/cg/memory.max", "500"), ("/cg/docker/memory.max", "100")];
        assert_eq!(limit_with("0::/docker/1f", &mountinfo, &files), 500);
    }

    #[test]
    fn a_mount_from_outside_the_cgroup_namespace_shows_an_ancestor() {
        let files = [("/sys/fs/cgroup/memory.max", "500")];
        assert_eq!(limit_with("0::/", &v2("/..", "/sys/fs/cgroup"), &files), 500);
    }

    #[test]
    fn only_the_paths_in_mountinfo_are_escaped() {
        let mountinfo = v2(r"/a\134x2db\134040.scope", r"/my\040cgroups");
        let files = [("/my cgroups/unit/memory.max", "500")];
        assert_eq!(limit_with(r"0::/a\x2db\040.scope/unit", &mountinfo, &files), 500);
    }

    #[test]
    fn the_kernel_is_asked_if_meminfo_is_hidden() {
        assert_eq!(limit(|_| None, || Some(700)), Some(700));
        assert_eq!(limit(|_| Some(String::new()), || Some(700)), Some(700));
        assert_eq!(limit(|_| None, || None), None);
    }
}
