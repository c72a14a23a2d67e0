//! The command line.

use std::env::Args;
use std::process::exit;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow};

const USAGE: &str = "\
Options of all benchmarks:
  --quick      fewer or shorter rounds, with rougher figures
  --rounds N   N rounds, in the cases that have rounds
  --seconds S  measure for S seconds, in the cases that run for a given time
  WORD         only the cases whose name has every WORD. `a,b` matches either word.";

/// The options that all benchmarks have.
#[derive(Debug, Default)]
pub struct Options {
    pub quick: bool,
    rounds: Option<usize>,
    time: Option<Duration>,
    words: Vec<String>,
    selected: AtomicBool,
}

impl Options {
    /// Reads the arguments of this process. `--help` and mistakes end it.
    pub fn parse(usage: &str) -> Self {
        Self::parse_with(usage, |flag| Err(flag.unknown()))
    }

    /// Like [`parse`](Self::parse), but passes all other flags to `own`.
    pub fn parse_with(usage: &str, mut own: impl FnMut(Flag<'_>) -> Result<()>) -> Self {
        let (mut options, mut arguments) = (Self::default(), std::env::args());
        let _program = arguments.next();
        while let Some(name) = arguments.next() {
            if name == "--help" || name == "-h" {
                println!("{usage}\n\n{USAGE}");
                exit(0);
            }
            if let Err(error) = options.read(Flag { name: &name, rest: &mut arguments }, &mut own) {
                eprintln!("{error}\n\n{usage}\n\n{USAGE}");
                exit(2);
            }
        }
        options
    }

    fn read(&mut self, flag: Flag<'_>, own: impl FnOnce(Flag<'_>) -> Result<()>) -> Result<()> {
        match flag.name {
            // Cargo passes it.
            "--bench" => {}
            "--quick" => self.quick = true,
            "--rounds" => self.rounds = Some(flag.value("a positive number", |n| *n > 0)?),
            "--seconds" => {
                let valid = |seconds: &f64| (0.1..=3600.0).contains(seconds);
                let seconds = flag.value("a number from 0.1 to 3600", valid)?;
                self.time = Some(Duration::from_secs_f64(seconds));
            }
            name if name.starts_with('-') => own(flag)?,
            word => self.words.push(word.into()),
        }
        Ok(())
    }

    /// Whether the case with this name is to run. Only whole words match, so `100Mbit` does not select `1100Mbit`.
    pub fn selects(&self, case: &str) -> bool {
        let delimited =
            |name: &str| format!("-{name}-").to_lowercase().replace(['/', '.', '_', ' '], "-");
        let matches = |word: &str| delimited(case).contains(&delimited(word));
        let selected = self.words.iter().all(|words| words.split(',').any(matches));
        self.selected.fetch_or(selected, Relaxed);
        selected
    }

    pub(crate) fn has_selected(&self) -> bool {
        self.selected.load(Relaxed)
    }

    /// The number of rounds of a case that has `full` by default.
    pub fn rounds(&self, full: usize) -> usize {
        self.rounds_or(if self.quick { 1 } else { full })
    }

    /// The same for a case whose `default` already depends on [`quick`](Self::quick).
    pub fn rounds_or(&self, default: usize) -> usize {
        self.rounds.unwrap_or(default)
    }

    /// How long a round measures.
    pub fn time_or(&self, default: Duration) -> Duration {
        self.time.unwrap_or(default)
    }
}

/// A flag, and the arguments that follow it.
pub struct Flag<'a> {
    pub name: &'a str,
    rest: &'a mut Args,
}

impl Flag<'_> {
    /// Takes the next argument. `needs` says in words what `valid` accepts.
    pub fn value<T: FromStr>(self, needs: &str, valid: fn(&T) -> bool) -> Result<T> {
        let value = self.rest.next().and_then(|word| word.parse().ok()).filter(valid);
        value.with_context(|| format!("{} needs {needs}", self.name))
    }

    pub fn unknown(&self) -> Error {
        anyhow!("there is no option {}", self.name)
    }
}
