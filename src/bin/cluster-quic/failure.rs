//! The errors with which a command can end. `main` prints them.

use std::fmt::Display;
use std::io;

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command line is wrong: exit code 2.
    Usage(String),
    /// Something that the command checked, reached or loaded is wrong: exit code 1.
    Wrong(String),
    /// With this exit code. The text is empty if the command has printed it.
    Code(u8, String),
    /// Something is wrong, and the command has already printed what: exit code 1.
    Told,
    /// The program that read the output has closed it. This is no error: exit code 0.
    ClosedPipe,
}

impl Failure {
    pub(crate) fn usage(text: impl Display) -> Self {
        Self::Usage(text.to_string())
    }

    pub(crate) fn wrong(text: impl Display) -> Self {
        Self::Wrong(text.to_string())
    }
}

/// The result of a command that has found out whether all is `well`, and printed it. The result is the same if the reader
/// has closed the output early.
pub(crate) fn verdict(printed: io::Result<()>, well: bool) -> Result<(), Failure> {
    match printed {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ if well => Ok(()),
        _ => Err(Failure::Told),
    }
}

/// Lets commands write to standard output with `?`.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::ClosedPipe
        } else {
            Self::Wrong(format!("the output cannot be written: {error}"))
        }
    }
}
