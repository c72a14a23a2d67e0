//! Child processes, and what the system says of this one. Only Linux says anything.

use std::process::{Child, Command};
use std::time::Duration;

#[cfg(target_os = "linux")]
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
#[cfg(target_os = "linux")]
use rustix::time::{ClockId, clock_gettime};

/// Runs this test binary for a single test, which is ignored otherwise.
pub fn child(test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args([test, "--exact", "--ignored", "--nocapture"]);
    command
}

/// A process that is killed when this is dropped.
pub struct Process(pub Child);

impl Process {
    /// Ends the process with `SIGKILL`, and waits for that.
    pub fn kill(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    #[cfg(target_os = "linux")]
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// User and system time of all threads so far.
pub fn cpu_time() -> Option<Duration> {
    #[cfg(target_os = "linux")]
    return clock_gettime(ClockId::ProcessCPUTime).try_into().ok();
    #[cfg(not(target_os = "linux"))]
    None
}

/// The bytes of a field in `/proc/self/status`, such as `VmRSS`, `VmHWM` or `RssAnon`.
pub fn memory(field: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes * 1024)
}

/// Raises the limit on open files and sockets as far as it goes, and returns it.
pub fn raise_file_limit() -> Option<u64> {
    #[cfg(target_os = "linux")]
    {
        let limit = getrlimit(Resource::Nofile);
        let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
        // `None` is without a limit.
        Some(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
    }
    #[cfg(not(target_os = "linux"))]
    None
}
