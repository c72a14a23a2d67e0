//! A benchmark's arguments and exit code.

use std::process::{ExitCode, exit};
use std::str::FromStr;

use super::Error;

/// Reads flags one by one, and collects the other words. `--help` and mistakes end the process.
pub struct CommandLine {
    usage: &'static str,
    arguments: std::iter::Skip<std::env::Args>,
    pub names: Names,
}

impl CommandLine {
    pub fn new(usage: &'static str) -> Self {
        Self { usage, arguments: std::env::args().skip(1), names: Names::default() }
    }

    pub fn next_flag(&mut self) -> Option<String> {
        loop {
            let argument = self.arguments.next()?;
            match argument.as_str() {
                // cargo passes it.
                "--bench" => {}
                "--help" | "-h" => {
                    println!("{}", self.usage);
                    exit(0);
                }
                flag if flag.starts_with('-') => return Some(argument),
                _ => self.names.0.push(argument),
            }
        }
    }

    /// Reads all arguments of a benchmark whose only flag is `--quick`. Returns whether it was given.
    pub fn only_quick(&mut self) -> bool {
        let mut quick = false;
        while let Some(flag) = self.next_flag() {
            match flag.as_str() {
                "--quick" => quick = true,
                _ => self.unknown(&flag),
            }
        }
        quick
    }

    /// The word after `flag`. `needs` says in words what `valid` accepts.
    pub fn value<T: FromStr>(&mut self, flag: &str, needs: &str, valid: fn(&T) -> bool) -> T {
        let value = self.arguments.next().and_then(|word| word.parse().ok()).filter(valid);
        value.unwrap_or_else(|| self.fail(&format!("{flag} needs {needs}")))
    }

    pub fn unknown(&self, flag: &str) -> ! {
        self.fail(&format!("there is no option {flag}"))
    }

    fn fail(&self, problem: &str) -> ! {
        eprintln!("{problem}\n\n{}", self.usage);
        exit(2)
    }
}

/// The words that select cases.
#[derive(Debug, Default)]
pub struct Names(pub Vec<String>);

impl Names {
    /// Whether the name of a case contains all of them.
    pub fn select(&self, case: &str) -> bool {
        self.0.iter().all(|name| case.contains(name.as_str()))
    }
}

/// Prints the error of a benchmark, if there is one.
pub fn exit_code(benchmark: &str, result: Result<(), Error>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{benchmark}: {error}");
    ExitCode::FAILURE
}
