//! What the two sides of a stream do with their halves, as plain data.

use std::fmt;
use std::time::Duration;

use crate::program::{Items, Kind};

/// An index into the scripts that a node serves.
pub(crate) type ScriptId = usize;

pub(super) const NO_ITEMS: Items = Items { count: 0, len: 0 };

/// It finishes its direction at once, and drops its receiver.
pub(crate) const LEAVES: Side = Side {
    sends: NO_ITEMS,
    sender: SenderFate::Finished,
    reads: Reads::Nothing,
    receiver: ReceiverFate::Dropped,
    timeout: Duration::from_secs(60),
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Script {
    pub(crate) kind: Kind,
    pub(crate) caller: Side,
    pub(crate) handler: Side,
    pub(crate) exit: Exit,
    /// The stream's deadline. A byte stream has none.
    pub(crate) within: Option<Duration>,
}

/// A side sends and reads concurrently.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Side {
    pub(crate) sends: Items,
    pub(crate) sender: SenderFate,
    pub(crate) reads: Reads,
    pub(crate) receiver: ReceiverFate,
    /// After so long, the application cancels its sends and reads.
    pub(crate) timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum SenderFate {
    Dropped,
    Finished,
    /// Only the writer of a byte stream outlives its finish.
    FinishedAndKept,
    /// Without a finish.
    Kept,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Reads {
    Nothing,
    OneItem,
    ToEnd,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum ReceiverFate {
    Dropped,
    Kept,
}

/// How a handler ends, unless it is cancelled.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Exit {
    Returns,
    Fails,
    Panics,
}

impl Exit {
    pub(crate) fn take(self) -> Result<(), String> {
        match self {
            Self::Returns => Ok(()),
            Self::Fails => Err("as scripted".into()),
            // This skips the panic hook, which would count the panic as a failure of the test.
            Self::Panics => std::panic::resume_unwind(Box::new("as scripted")),
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, caller, handler, exit, within } = self;
        writeln!(f, "{kind:?} within {within:?}\n    caller: {caller}")?;
        write!(f, "    handler: {handler}, {exit:?}")
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sends, sender, reads, receiver, timeout } = self;
        write!(f, "sends {sends}, sender {sender:?}, reads {reads:?}, receiver {receiver:?}, ")?;
        write!(f, "timeout {timeout:?}")
    }
}
