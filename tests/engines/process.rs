//! A node in a process of its own, which can be killed.

use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Stdio};

use cluster_quic::Address;
use kit::process::{self, child};

pub(crate) struct Process {
    child: process::Process,
    pub(crate) address: Address,
    /// After a minute the child's test harness prints a line, and exits if that fails.
    _stdout: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Runs the test `name`, which starts a node and calls [`serve`]. The node has a port of its own if `port` is 0.
    pub(crate) fn start(name: &str, dir: &Path, seed: Option<&Address>, port: u16) -> Self {
        let mut child = child(name)
            .env("NODE_DIR", dir)
            .env("NODE_SEED", seed.map_or(String::new(), ToString::to_string))
            .env("NODE_PORT", port.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let address = loop {
            let line = lines.next().expect("the child prints its address").unwrap();
            if let Some((_, address)) = line.split_once("address=") {
                break address.parse().unwrap();
            }
        };
        Self { child: process::Process(child), address, _stdout: lines }
    }

    /// `None` while it runs.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.child.0.try_wait().unwrap()?.code()
    }

    /// Ends the process with `SIGKILL`, so that it says goodbye to nobody.
    pub(crate) fn kill(&mut self) {
        self.child.kill();
    }
}

/// What [`Process::start`] has told this process.
pub(crate) struct Told {
    pub(crate) dir: PathBuf,
    pub(crate) seed: Option<Address>,
    pub(crate) port: u16,
}

/// Returns `None` if nobody has started this process as a node.
pub(crate) fn told() -> Option<Told> {
    let dir = std::env::var_os("NODE_DIR")?.into();
    let text = |name| std::env::var(name).unwrap();
    Some(Told {
        dir,
        seed: text("NODE_SEED").parse().ok(),
        port: text("NODE_PORT").parse().unwrap(),
    })
}

/// Prints the node's address. Returns when the parent closes the standard input, or has died.
pub(crate) fn serve(address: &Address) {
    println!("address={address}");
    let _ = std::io::stdin().lines().count();
}
