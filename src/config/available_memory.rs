//! How much memory the process may use: the machine's, or the limit of its cgroup if that is lower.

#[cfg(target_os = "linux")]
mod linux;

use super::{Config, Runtime};

impl Config {
    /// Reads the available memory again, because a container may have been resized since the configuration was built. A simulated
    /// node stays independent of the host.
    pub(crate) fn with_current_memory(mut self) -> Self {
        if self.available_memory.is_some() && self.runtime != Runtime::Simulated {
            self.available_memory = available_bytes().or(self.available_memory);
        }
        self
    }
}

/// `None` if the system does not tell.
pub(super) fn available_bytes() -> Option<u64> {
    // A 32-bit process may not be able to address all of it.
    of_system().filter(|bytes| *bytes > 0).map(|bytes| bytes.min(isize::MAX as u64))
}

#[cfg(not(target_os = "linux"))]
fn of_system() -> Option<u64> {
    let mut system = sysinfo::System::new().ok()?;
    system.refresh_memory();
    Some(system.total_memory())
}

#[cfg(target_os = "linux")]
fn of_system() -> Option<u64> {
    // The name of an unrelated mount need not be UTF-8.
    let read = |path: &std::path::Path| std::fs::read(path).ok().map(String::from_utf8_lossy_owned);
    linux::limit(read, || nix::sys::sysinfo::sysinfo().ok().map(|info| info.ram_total()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_real_node_reads_the_memory_again() {
        let reread = |available_memory, runtime| {
            let config = Config::builder("sys").runtime(runtime).build().unwrap();
            Config { available_memory, ..config }.with_current_memory().available_memory
        };
        assert_eq!(reread(Some(1), Runtime::Current), available_bytes().or(Some(1)));
        assert_eq!(reread(Some(1), Runtime::Simulated), Some(1));
        assert_eq!(reread(None, Runtime::Current), None);
    }
}
