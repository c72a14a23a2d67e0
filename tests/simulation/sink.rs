//! The nodes' sink, which records what it receives, and tells that say who sent them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef};
use cluster_quic::{Address, RemoteTell};

/// Identifies a tell: which life of which node sent it, and its number among that life's tells to the receiver.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Record {
    /// The sender's number in its world.
    pub(crate) from: u64,
    pub(crate) incarnation: u64,
    pub(crate) target: u64,
    pub(crate) number: u64,
}

/// How many target paths there are.
pub(crate) const TARGETS: u64 = 8;

pub(crate) fn target_path(target: u64) -> String {
    format!("/user/{target}")
}

/// Makes a tell that contains its record, with a payload of `size` bytes (at least 32).
pub(crate) fn tell(record: Record, size: usize) -> RemoteTell {
    let mut payload = vec![record.number as u8; size.max(32)];
    let words = [record.from, record.incarnation, record.target, record.number];
    for (bytes, word) in payload.as_chunks_mut().0.iter_mut().zip(words) {
        *bytes = word.to_le_bytes();
    }
    RemoteTell {
        target_path: target_path(record.target),
        manifest: "simulated".into(),
        payload,
        sender_path: None,
    }
}

pub(crate) fn read(tell: &RemoteTellRef<'_>) -> Record {
    let word = |n: usize| {
        let bytes = &tell.payload[n * 8..n * 8 + 8];
        u64::from_le_bytes(bytes.try_into().unwrap())
    };
    let record = Record { from: word(0), incarnation: word(1), target: word(2), number: word(3) };
    assert_eq!(tell.target_path, target_path(record.target), "handed to the wrong target");
    let filling = &tell.payload[32..];
    let same = filling.first().is_none_or(|first| {
        // If each byte equals its neighbour, all are the same. Comparing slices is fast even in a debug build.
        *first == record.number as u8 && filling[1..] == filling[..filling.len() - 1]
    });
    assert!(same, "a payload was damaged on the way");
    record
}

/// Records the tells that arrive while its node lives.
#[derive(Default)]
pub(crate) struct Sink(Mutex<Heard>);

#[derive(Default)]
struct Heard {
    records: Vec<(Address, Record)>,
    /// The number of tells from each life of each node.
    counts: BTreeMap<(u64, u64), u64>,
    /// Whether the node was killed. Later tells are ignored, because a dead process handles nothing.
    dead: bool,
    /// Whether the node was shut down. A later tell is an error.
    closed: bool,
}

impl Sink {
    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn records(&self) -> Vec<(Address, Record)> {
        self.heard().records.clone()
    }

    /// Returns how many tells have arrived from one life of a node.
    pub(crate) fn count(&self, from: u64, incarnation: u64) -> u64 {
        self.heard().counts.get(&(from, incarnation)).copied().unwrap_or(0)
    }

    /// Returns how many tells have arrived from all lives of a node.
    pub(crate) fn count_of(&self, from: u64) -> u64 {
        self.heard().counts.range((from, 0)..=(from, u64::MAX)).map(|(_, count)| count).sum()
    }

    /// Returns how many tells have arrived from all nodes.
    pub(crate) fn total(&self) -> u64 {
        self.heard().counts.values().sum()
    }

    /// Forgets the records, and keeps the counts.
    pub(crate) fn clear(&self) {
        self.heard().records.clear();
    }

    pub(crate) fn has(&self, record: Record) -> bool {
        self.heard().records.iter().any(|(_, heard)| *heard == record)
    }

    /// Lets the test fail if another tell arrives.
    pub(crate) fn close(&self) {
        self.heard().closed = true;
    }

    pub(crate) fn kill(&self) {
        self.heard().dead = true;
    }
}

impl RemoteMessageSink for Sink {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let record = read(&tell);
        let mut heard = self.heard();
        assert!(!heard.closed, "{record:?} was handed over after the shutdown had returned");
        if !heard.dead {
            *heard.counts.entry((record.from, record.incarnation)).or_default() += 1;
            heard.records.push((from.clone(), record));
        }
    }
}
