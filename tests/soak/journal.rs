//! What happened in a run, as lines of JSON: a file for each process, and one for the faults. Files outlast a killed
//! process, and keep the history out of the heap that the test measures.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::MEMBERS;
use crate::engine::Lease;
use crate::operation::Operation;
use crate::schedule::Fault;

/// A length of time, or the time since the run began.
pub(crate) type Seconds = f64;
pub(crate) type Span = std::ops::Range<Seconds>;

/// A clock that all processes of a run share.
#[derive(Clone, Copy)]
pub(crate) enum Clock {
    /// Counts from this reading of `CLOCK_MONOTONIC`.
    System(Seconds),
    Simulated(tokio::time::Instant),
}

impl Clock {
    pub(crate) fn now(self) -> Seconds {
        let now = match self {
            Self::System(begin) => {
                let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
                now.tv_sec as f64 + now.tv_nsec as f64 / 1e9 - begin
            }
            Self::Simulated(begin) => begin.elapsed().as_secs_f64(),
        };
        (now * 1e6).round() / 1e6
    }
}

/// One process of a member.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Life {
    pub(crate) member: usize,
    /// Counts the processes of all members, from 1.
    pub(crate) incarnation: u64,
    pub(crate) seed: u64,
    /// Whether its socket buffers are as small as stock Linux grants.
    pub(crate) stock_buffers: bool,
    /// Stretches the workload's waits.
    pub(crate) pace: u32,
    /// How many nodes share its heap.
    pub(crate) nodes: usize,
    /// `None` if it runs SWIM.
    pub(crate) lease: Option<Lease>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Entry {
    /// The first entry of a process.
    Started(Life),
    /// An operation has ended.
    Operation(Operation),
    /// A handler has got the message with this id. For an upload: all of it.
    Handled {
        id: u64,
        path: Option<String>,
        fails: bool,
    },
    EntityReplied,
    /// A message to an entity, or one that this process has returned. It counts for the next flush to this member.
    EntityLetter {
        to: usize,
    },
    DeadLetter {
        id: u64,
        to: usize,
        sent: bool,
        /// Whether an interceptor has refused it, as its sender asked.
        refused: bool,
        reason: String,
    },
    Event {
        peer: Option<usize>,
        kind: EventKind,
        text: String,
    },
    /// Nothing can excuse this.
    Wrong(String),
    View(View),
    /// `Cluster::is_oldest` was true at some time since `asked`.
    Oldest {
        asked: Seconds,
    },
    /// `Cluster::removed` has returned this reason, although the process did not leave.
    Removed(String),
    /// The `Cluster` has removed another process.
    MemberRemoved {
        incarnation: u64,
        downed: bool,
    },
    /// The process was ready to run for this long, and did not.
    Stalled(Seconds),
    Usage(Usage),
    /// The last entry of a process that was not killed.
    ShutDown,
    /// A fault has ended. Applying it took from `began` to `applied`.
    Fault {
        fault: Fault,
        began: Seconds,
        applied: Seconds,
    },
    /// The part of the run that has no faults has ended.
    Calm {
        began: Seconds,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum EventKind {
    Up,
    Down,
    Unreachable,
    Quarantined,
    Other,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct View {
    /// The incarnations that the membership lists, by member.
    pub(crate) members: [Option<u64>; MEMBERS],
    /// Whether a `Cluster` cannot reach one of them.
    pub(crate) has_unreachable: bool,
    /// Where each connected member's packets come from.
    pub(crate) remotes: [Option<SocketAddr>; MEMBERS],
    /// Which members get large packets.
    pub(crate) large_packets: [bool; MEMBERS],
}

/// The least that a process has used in a second.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) heap: usize,
    pub(crate) tasks: usize,
    pub(crate) descriptors: usize,
}

/// The runner's file has this number.
pub(crate) const RUNNER: u64 = 0;

fn path(folder: &Path, incarnation: u64) -> PathBuf {
    folder.join(format!("{incarnation}.jsonl"))
}

pub(crate) struct Journal {
    file: File,
    clock: Clock,
    closed: AtomicBool,
}

impl Journal {
    pub(crate) fn create(folder: &Path, incarnation: u64, clock: Clock) -> Self {
        let file = File::create(path(folder, incarnation)).unwrap();
        Self { file, clock, closed: AtomicBool::new(false) }
    }

    pub(crate) fn now(&self) -> Seconds {
        self.clock.now()
    }

    pub(crate) fn write(&self, entry: Entry) {
        if !self.closed.load(Ordering::Relaxed) {
            let mut line = serde_json::to_vec(&(self.now(), entry)).unwrap();
            line.push(b'\n');
            (&self.file).write_all(&line).unwrap();
        }
    }

    /// Ignores all further entries.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }
}

/// Reads a file, which may still grow.
pub(crate) struct Reader {
    file: BufReader<File>,
    line: String,
}

impl Reader {
    pub(crate) fn open(folder: &Path, incarnation: u64) -> Option<Self> {
        let file = BufReader::new(File::open(path(folder, incarnation)).ok()?);
        Some(Self { file, line: String::new() })
    }

    /// Returns the next complete entry whose line contains one of the `texts`.
    pub(crate) fn next_with(&mut self, texts: &[&str]) -> Option<(Seconds, Entry)> {
        loop {
            self.file.read_line(&mut self.line).unwrap();
            if !self.line.ends_with('\n') {
                return None;
            }
            let is_wanted = texts.iter().any(|text| self.line.contains(text));
            let entry = is_wanted.then(|| serde_json::from_str(&self.line).unwrap());
            self.line.clear();
            if entry.is_some() {
                return entry;
            }
        }
    }
}
