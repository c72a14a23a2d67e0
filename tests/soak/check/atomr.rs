//! The contract of `atomr::Cluster`. Joining and leaving are also operations, whose time limits are judged with all others.

use super::{Applied, Excuses, History, Process, Violation};
use crate::engine::{FOUNDING, Lease};
use crate::journal::{Entry, EventKind, Seconds, Span};
use crate::operation::Kind;
use crate::schedule::Fault;

/// How late a process may record something, on a runtime that has other work.
const SLACK: Seconds = 0.5;

pub(super) fn check(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    let Some(lease) = history.lease() else { return };
    for process in &history.processes {
        if let Some((at, reason)) = process.removal()
            && !excuses.may_lose_lease(process.life.member, at, lease)
        {
            found.push(process.violation("removed without a fault", at..at, reason));
        }
        removals_of_others(process, history, lease, found);
    }
    for fault in &history.faults {
        long_silence(fault, history, excuses, lease, found);
    }
    oldest(history, excuses, found);
    let mut entries = history.processes.iter().flat_map(|process| &process.entries);
    if !entries.any(|(_, entry)| matches!(entry, Entry::EntityReplied)) {
        found.push(Violation {
            rule: "no entity has replied",
            span: 0.0..0.0,
            text: String::new(),
        });
    }
}

fn operation(process: &Process, kind: Kind) -> Option<Span> {
    process.operations().find(|(_, operation)| operation.kind == kind).map(|(span, _)| span)
}

/// `observer` removes only a process that has left, is dead or paused, or knows of its removal. It quarantines a downed one.
fn removals_of_others(
    observer: &Process,
    history: &History,
    lease: Lease,
    found: &mut Vec<Violation>,
) {
    for (at, entry) in &observer.entries {
        let Entry::MemberRemoved { incarnation, downed } = *entry else { continue };
        let removed = &history.processes[incarnation as usize - 1];
        let member = removed.life.member;
        let mut add = |rule| {
            found.push(observer.violation(rule, *at..*at, format!("n{member}#{incarnation}")));
        };
        let cannot_know = history.faults.iter().any(|Applied { fault, span, .. }| match *fault {
            Fault::Pause(paused) => paused == member && (span.start..span.end + SLACK).contains(at),
            Fault::Restart { member: killed, kill: true, .. } => {
                killed == member && (removed.span().start..*at).contains(&span.start)
            }
            _ => false,
        });
        let knows = removed.removal().is_some_and(|(learnt, _)| learnt <= *at);
        match operation(removed, Kind::Leave) {
            Some(_) if downed => add("leaving seen as a failure"),
            Some(leave) if *at < leave.start + lease.heartbeats(1) => add("removed too early"),
            None if !knows && !cannot_know => add("removed before it knew"),
            _ => {}
        }
        // A later process at the address needs no protection from its predecessor.
        let successor = history.successor(removed).map_or(f64::MAX, |next| next.span().start);
        let is_quarantined = observer.entries.iter().any(|(when, entry)| {
            matches!(entry, Entry::Event { peer, kind: EventKind::Quarantined, .. } if *peer == Some(member))
                && *when > removed.span().start
        });
        if downed && at + SLACK < successor.min(observer.span().end) && !is_quarantined {
            add("not quarantined");
        }
    }
}

/// A process that is silent for longer than its lease learns of its removal in time, and the majority removes it in time.
fn long_silence(
    Applied { fault, span, applied }: &Applied,
    history: &History,
    excuses: &Excuses,
    lease: Lease,
    found: &mut Vec<Violation>,
) {
    let is_silent = |process: &&Process| match *fault {
        Fault::Restart { member, kill: true, .. } => member == process.life.member,
        _ => fault.isolates(process.life.member),
    };
    let (silent, others): (Vec<_>, Vec<_>) = history.running_at(span.start).partition(is_silent);
    for process in silent {
        let expiry = applied + lease.0 + lease.heartbeats(1);
        if fault.isolates(process.life.member) && expiry < span.end {
            let due = if matches!(fault, Fault::Pause(_)) { span.end } else { expiry };
            let learnt = process.removal().map_or(f64::MAX, |(at, _)| at);
            if learnt > due + SLACK + excuses.stalled(&[process.life.member], &(due..learnt)) {
                found.push(process.violation("lease outlived", span.start..due, "not removed"));
            }
        }
        let due = applied + lease.removal();
        let majority = Vec::from_iter(others.iter().map(|other| other.life.member));
        for other in others.iter().filter(|_| due < span.end) {
            let at = other.removal_of(process).unwrap_or(f64::MAX);
            if at > due + SLACK + excuses.stalled(&majority, &(due..at)) {
                let text = format!("n{}#{}", process.life.member, process.life.incarnation);
                found.push(other.violation("silent member kept", span.start..due, text));
            }
        }
    }
}

/// The founder is the first oldest member. No two processes are the oldest at once, and one is, except shortly after a fault.
fn oldest(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    let term = |process: &Process| {
        let mut samples = process.entries.iter().filter_map(|(at, entry)| match entry {
            Entry::Oldest { asked } => Some(*asked..*at),
            _ => None,
        });
        let first = samples.next()?;
        Some(first.end..samples.next_back().map_or(first.end, |last| last.start))
    };
    let mut terms = Vec::from_iter(history.processes.iter().filter_map(|it| Some((term(it)?, it))));
    terms.sort_by(|a, b| a.0.start.total_cmp(&b.0.start));

    let founder = &history.processes[0];
    let earliest = founder.span().start + FOUNDING;
    if !terms.first().is_some_and(|(term, it)| it.life.incarnation == 1 && term.start >= earliest) {
        found.push(founder.violation("wrong founding", 0.0..earliest, "not the first, or early"));
    }
    for ((before, previous), (term, process)) in terms.iter().zip(terms.iter().skip(1)) {
        if term.start < before.end {
            let text = format!("beside n{}#{}", previous.life.member, previous.life.incarnation);
            found.push(process.violation("two oldest members", term.start..before.end, text));
        }
    }
    let end = history.faults.last().unwrap().span.start;
    let is_vacant = |at: &Seconds| !terms.iter().any(|(term, _)| term.contains(at));
    let mut times = (0..).map(|n| SLACK * f64::from(n)).take_while(|at| *at < end);
    if let Some(at) = times.find(|at| *at > earliest && is_vacant(at) && !excuses.may_be_split(*at))
    {
        found.push(Violation { rule: "no oldest member", span: at..at, text: String::new() });
    }
}
