//! Judges a run by its journal.

mod atomr;
mod connections;
mod excuses;
mod ledger;
mod membership;
mod operations;
pub(crate) mod trends;

use std::path::Path;

use crate::engine::Lease;
use crate::journal::{Entry, Life, RUNNER, Reader, Seconds, Span};
use crate::operation::Operation;
use crate::schedule::Fault;
use excuses::Excuses;

/// A fault as it happened.
#[derive(Clone)]
pub(crate) struct Applied {
    pub(crate) fault: Fault,
    pub(crate) span: Span,
    /// From when on it was in full effect.
    applied: Seconds,
}

/// The journal of one process.
pub(crate) struct Process {
    pub(crate) life: Life,
    pub(crate) entries: Vec<(Seconds, Entry)>,
}

impl Process {
    fn span(&self) -> Span {
        self.entries[0].0..self.entries[self.entries.len() - 1].0
    }

    fn has_shut_down(&self) -> bool {
        self.entries.iter().rev().any(|(_, entry)| matches!(entry, Entry::ShutDown))
    }

    /// When and why its `Cluster` told it that it is no member any more, unless it has left.
    pub(crate) fn removal(&self) -> Option<(Seconds, &str)> {
        self.entries.iter().find_map(|(at, entry)| match entry {
            Entry::Removed(reason) => Some((*at, &**reason)),
            _ => None,
        })
    }

    /// When its `Cluster` removed `other`.
    pub(crate) fn removal_of(&self, other: &Self) -> Option<Seconds> {
        self.entries.iter().find_map(|(at, entry)| match entry {
            Entry::MemberRemoved { incarnation, .. } => {
                (*incarnation == other.life.incarnation).then_some(*at)
            }
            _ => None,
        })
    }

    /// In the order in which they ended.
    pub(crate) fn operations(&self) -> impl Iterator<Item = (Span, &Operation)> {
        self.entries.iter().filter_map(|(at, entry)| match entry {
            Entry::Operation(operation) => Some((operation.began..*at, operation)),
            _ => None,
        })
    }

    fn violation(&self, rule: &'static str, span: Span, text: impl std::fmt::Display) -> Violation {
        let Life { member, incarnation, .. } = self.life;
        Violation { rule, span, text: format!("n{member}#{incarnation}: {text}") }
    }
}

pub(crate) struct History {
    /// In the order in which they began.
    pub(crate) faults: Vec<Applied>,
    /// In the order in which they started.
    pub(crate) processes: Vec<Process>,
    calm: Span,
}

impl History {
    pub(crate) fn read(folder: &Path) -> Self {
        let entries = |incarnation| {
            let mut reader = Reader::open(folder, incarnation)?;
            Some(std::iter::from_fn(|| reader.next_with(&[""])).collect::<Vec<_>>())
        };
        let (mut faults, mut calm) = (Vec::new(), 0.0..0.0);
        for (at, entry) in entries(RUNNER).unwrap() {
            match entry {
                Entry::Fault { fault, began, applied } => {
                    faults.push(Applied { fault, span: began..at, applied });
                }
                Entry::Calm { began } => calm = began..at,
                entry => panic!("the runner wrote {entry:?}"),
            }
        }
        faults.sort_by(|a, b| a.span.start.total_cmp(&b.span.start));
        let processes = (1..).map_while(entries).map(|entries| match entries[0].1 {
            Entry::Started(life) => Process { life, entries },
            ref entry => panic!("a journal begins with {entry:?}"),
        });
        Self { faults, processes: processes.collect(), calm }
    }

    /// `None` with SWIM.
    fn lease(&self) -> Option<Lease> {
        self.processes[0].life.lease
    }

    fn successor(&self, process: &Process) -> Option<&Process> {
        let later = &self.processes[process.life.incarnation as usize..];
        later.iter().find(|next| next.life.member == process.life.member)
    }

    /// The latest process of each member.
    fn running_at(&self, at: Seconds) -> impl Iterator<Item = &Process> {
        let has_started = move |process: &Process| process.span().start <= at;
        self.processes
            .iter()
            .filter(move |it| has_started(it) && !self.successor(it).is_some_and(has_started))
    }
}

pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    pub(crate) span: Span,
    pub(crate) text: String,
}

pub(crate) fn violations(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    let handled = ledger::handled(history, &mut found);
    let excuses = Excuses::new(history, &handled);
    operations::check(history, &excuses, &mut found);
    ledger::check(history, &handled, &excuses, &mut found);
    connections::check(history, &excuses, &mut found);
    connections::check_kills(history, &excuses, &mut found);
    membership::check(history, &excuses, &mut found);
    atomr::check(history, &excuses, &mut found);
    trends::check(history, &mut found);
    found.sort_by(|a, b| a.span.end.total_cmp(&b.span.end));
    found
}
