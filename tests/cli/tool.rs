//! Runs the tool, and checks what it prints.

use std::path::Path;
use std::process::{Command, Stdio};

/// The tool with these arguments, in a folder.
pub(crate) fn command(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cluster-quic"));
    command.args(args).current_dir(dir).stdin(Stdio::null());
    command
}

/// What the tool printed, and how it ended.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{self}");
        self
    }

    /// The texts are in what was printed, wherever its lines are broken.
    #[track_caller]
    pub(crate) fn says(self, texts: &[&str]) -> Self {
        let said = flat(&self.out) + &flat(&self.err);
        for text in texts {
            assert!(said.contains(text), "no {text:?} in:\n{self}");
        }
        self
    }

    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}:\n{self}"))
    }
}

impl std::fmt::Display for Ran {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "exit code {:?}\n{}\nstderr:\n{}", self.code, self.out, self.err)
    }
}

/// Runs the tool; whatever it prints for people fits into 80 columns, and nobody panics.
#[track_caller]
pub(crate) fn run(dir: &Path, args: &[&str]) -> Ran {
    let output = command(dir, args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    let ran =
        Ran { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) };
    println!("$ cluster-quic {}\n{ran}", args.join(" "));
    assert!(!ran.err.contains("panicked"), "{ran}");
    let for_scripts =
        matches!(args.first(), Some(&("call" | "tell" | "subscribe"))) && !args.contains(&"--help");
    if !args.contains(&"--json") && !for_scripts {
        for line in ran.out.lines().chain(ran.err.lines()) {
            // clap does not break its own.
            let clap = line.starts_with("error: ");
            let fits = line.chars().count() <= 80 || line.split_whitespace().count() <= 4 || clap;
            assert!(fits, "{line:?} is too wide");
        }
    }
    ran
}

fn flat(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
