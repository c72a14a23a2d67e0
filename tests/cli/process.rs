//! The tool as a process that goes on: what it has printed so far, and signals to it.

use std::io::Read;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_quic::DevCa;
use kit::process::Process;
use kit::{Folder, LIMIT};

use crate::tool;

/// Killed when dropped.
pub(crate) struct Running {
    child: Process,
    out: Arc<Mutex<Vec<u8>>>,
    err: Arc<Mutex<Vec<u8>>>,
}

impl Running {
    pub(crate) fn start(dir: &Path, args: &[&str]) -> Self {
        Self::run(tool::command(dir, args))
    }

    /// Started by `nohup`, which becomes the tool.
    pub(crate) fn ignoring_hang_up(dir: &Path, args: &[&str]) -> Self {
        let tool = tool::command(dir, args);
        let mut command = Command::new("nohup");
        command.arg(tool.get_program()).args(args).current_dir(dir).stdin(Stdio::null());
        Self::run(command)
    }

    fn run(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let out = collect(child.stdout.take().unwrap());
        let err = collect(child.stderr.take().unwrap());
        Self { child: Process(child), out, err }
    }

    /// With an output that the caller reads, or does not.
    pub(crate) fn start_into(dir: &Path, args: &[&str], out: impl Into<Stdio>) -> Self {
        let mut child =
            tool::command(dir, args).stdout(out).stderr(Stdio::piped()).spawn().unwrap();
        let err = collect(child.stderr.take().unwrap());
        Self { child: Process(child), out: Arc::default(), err }
    }

    /// A node; returns its address too.
    pub(crate) fn node(dir: &Path, args: &[&str]) -> (Self, String) {
        let node = Self::start(dir, &[&["node", "--every", "200ms"], args].concat());
        node.until("its address", |text| text.contains(" is up"));
        let out = node.out();
        let address = out.split_whitespace().find(|word| word.starts_with("akka.quic://")).unwrap();
        (node, address.trim_end_matches(',').to_owned())
    }

    pub(crate) fn out(&self) -> String {
        String::from_utf8(self.out.lock().unwrap().clone()).unwrap()
    }

    pub(crate) fn err(&self) -> String {
        String::from_utf8(self.err.lock().unwrap().clone()).unwrap()
    }

    /// Waits until what was printed is as wanted.
    #[track_caller]
    pub(crate) fn until(&self, what: &str, wanted: impl Fn(&str) -> bool) {
        let begin = Instant::now();
        while !wanted(&self.out()) {
            let (out, err) = (self.out(), self.err());
            assert!(begin.elapsed() < LIMIT, "no {what} in:\n{out}\n{err}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        self.child.signal(signal);
    }

    /// Waits for its end, and for all that it has printed.
    #[track_caller]
    pub(crate) fn end(&mut self) -> ExitStatus {
        let begin = Instant::now();
        let status = loop {
            if let Some(status) = self.child.0.try_wait().unwrap() {
                break status;
            }
            assert!(begin.elapsed() < LIMIT, "still runs:\n{}\n{}", self.out(), self.err());
            std::thread::sleep(Duration::from_millis(10));
        };
        // The readers hold theirs until the pipes are closed.
        while Arc::strong_count(&self.out) + Arc::strong_count(&self.err) > 2 {
            assert!(begin.elapsed() < 2 * LIMIT);
            std::thread::sleep(Duration::from_millis(1));
        }
        println!("{status}:\n{}\n{}", self.out(), self.err());
        assert!(!self.err().contains("panicked"));
        status
    }
}

fn collect(mut from: impl Read + Send + 'static) -> Arc<Mutex<Vec<u8>>> {
    let text = Arc::new(Mutex::new(Vec::new()));
    let into = Arc::clone(&text);
    std::thread::spawn(move || {
        let mut buf = [0; 4096];
        while let Ok(1..) = from.read(&mut buf).inspect(|n| {
            into.lock().unwrap().extend_from_slice(&buf[..*n]);
        }) {}
    });
    text
}

/// A folder with certificates for `hosts`, one for each of `names`.
pub(crate) fn certificates(names: &[&str], hosts: &[&str]) -> Folder {
    let (dir, ca) = (Folder::new(), DevCa::new("cli").unwrap());
    for name in names {
        ca.write_to(dir.join("certs"), name, hosts).unwrap();
    }
    dir
}

/// A folder with the certificate of a node on this machine.
pub(crate) fn node_certificate() -> Folder {
    certificates(&["node"], &["localhost", "127.0.0.1"])
}
