//! A child process in a cgroup, and the values that it exchanges with the test, one on each line.

use std::fmt::{Debug, Display};
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::str::FromStr;

use cluster_quic::ClusterSecret;
use kit::process::{Process, child, memory};
use tokio::task::block_in_place;

use super::MIB;
use super::cgroup::Cgroup;

const SECRET: &str = "CONTAINER_SECRET";

/// Sets a value apart from the test harness's output.
const MARKER: &str = "to the parent: ";

/// The test's end. Kills the process when dropped.
pub(super) struct Child {
    process: Process,
    output: Lines<BufReader<ChildStdout>>,
    pub(super) secret: ClusterSecret,
}

impl Child {
    /// Runs the ignored `test`, whose name is relative to the `container` module.
    pub(super) fn start(test: &str, cgroup: &Cgroup) -> Self {
        Self::start_with(Command::new("sh"), "true", test, cgroup)
    }

    /// Like `start`, but in a mount namespace in which `source` is mounted over `target`. Prints the reason if there can be none.
    pub(super) fn start_with_mount(
        test: &str,
        cgroup: &Cgroup,
        source: &Path,
        target: &Path,
    ) -> Option<Self> {
        let probe = Command::new("unshare").args(["--mount", "true"]).output();
        if !probe.is_ok_and(|probe| probe.status.success()) {
            println!("skipped: no privilege for a mount namespace");
            return None;
        }
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh"]).env("SOURCE", source).env("TARGET", target);
        Some(Self::start_with(shell, r#"mount --bind "$SOURCE" "$TARGET""#, test, cgroup))
    }

    fn start_with(mut shell: Command, setup: &str, test: &str, cgroup: &Cgroup) -> Self {
        let script = format!(r#"echo $$ >"$CGROUP/cgroup.procs" && {setup} && exec "$@""#);
        let test = child(&format!("container::{test}"));
        let secret = ClusterSecret::generate().unwrap();
        shell.args(["-c", &script, "sh"]).arg(test.get_program()).args(test.get_args());
        shell.env("CGROUP", &cgroup.directory).env(SECRET, &secret);
        let mut process = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Self { process: Process(process), output, secret: secret.parse().unwrap() }
    }

    pub(super) fn send(&mut self, value: impl Display) {
        // `receive` and `finish` report it if the child has died.
        let _ = writeln!(self.process.0.stdin.as_ref().unwrap(), "{value}");
    }

    pub(super) fn receive<T: FromStr<Err: Debug>>(&mut self) -> T {
        let parse = |line: String| Some(line.split_once(MARKER)?.1.parse().unwrap());
        block_in_place(|| self.output.by_ref().map(Result::unwrap).find_map(parse))
            .unwrap_or_else(|| panic!("the child has ended: {}", self.process.0.wait().unwrap()))
    }

    /// Lets the child end, and checks that it has neither failed nor been killed.
    pub(super) fn finish(mut self) {
        drop(self.process.0.stdin.take());
        let peak_bytes: u64 = self.receive();
        println!("the child's peak was {} MiB", peak_bytes / MIB);
        assert!(self.process.0.wait().unwrap().success());
    }
}

/// The child's end.
pub(super) struct Parent {
    pub(super) secret: ClusterSecret,
}

impl Parent {
    /// `None` if no test has started this process.
    pub(super) fn of_this_process() -> Option<Self> {
        Some(Self { secret: std::env::var(SECRET).ok()?.parse().unwrap() })
    }

    pub(super) fn send(&self, value: impl Display) {
        println!("{MARKER}{value}");
    }

    /// `None` once the test has called [`Child::finish`].
    pub(super) fn receive(&self) -> Option<String> {
        block_in_place(|| std::io::stdin().lines().next()).map(Result::unwrap)
    }

    /// Waits until the test calls [`Child::finish`].
    pub(super) fn finish(self) {
        assert_eq!(self.receive(), None);
        self.send(memory("VmHWM").unwrap());
    }
}
