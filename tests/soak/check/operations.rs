//! An operation fails or is slow only if a fault that excuses it overlapped it, and none outlives its deadline.

use super::{Excuses, History, Process, Violation};
use crate::journal::{Entry, Seconds, Span};
use crate::operation::{Cause, Kind, Operation, Outcome};

/// How late a timer may fire on a runtime that has other work, such as copying megabytes.
const TIMER_SLACK: Seconds = 0.3;

/// How late the hook for dead letters may run, which has a thread of its own.
const HOOK_SLACK: Seconds = 1.0;

pub(super) fn check(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    for process in &history.processes {
        for (span, operation) in process.operations() {
            if let Some(rule) = broken_rule(history, process, operation, &span, excuses) {
                let Operation { kind, to, bytes, outcome, .. } = operation;
                let took = span.end - span.start;
                let text = format!("{kind:?} to n{to}, {bytes} B, after {took:.2} s: {outcome:?}");
                found.push(process.violation(rule, span, text));
            }
        }
        for (at, entry) in &process.entries {
            if let Entry::Wrong(text) = entry {
                found.push(process.violation("wrong result", *at..*at, text));
            }
        }
    }
}

fn broken_rule(
    history: &History,
    process: &Process,
    operation: &Operation,
    span: &Span,
    excuses: &Excuses,
) -> Option<&'static str> {
    let member = process.life.member;
    let (pair, took) = ((member, operation.to), span.end - span.start);
    let exposed = operation.since..span.end;
    if let Outcome::Failed(failure) = &operation.outcome {
        let is_tell = matches!(operation.kind, Kind::Flush | Kind::Broadcast);
        let fails_fast = matches!(operation.kind, Kind::FailFastCall | Kind::Broadcast);
        let (to_group, mut pairs) = (operation.kind.is_to_group(), operation.also.iter());
        let (excused, rule) = match failure.cause {
            Cause::Broken if to_group => {
                (pairs.any(|pair| excuses.may_break(*pair, span)), "broken")
            }
            Cause::Unreachable | Cause::PortClosed if to_group => {
                (pairs.any(|pair| excuses.may_be_unreachable(*pair, span)), "false alarm")
            }
            Cause::PortClosed => (excuses.may_be_unreachable(pair, span), "false alarm"),
            Cause::Quarantined if to_group => {
                (pairs.any(|pair| excuses.may_quarantine(*pair, span)), "quarantined")
            }
            Cause::Quarantined => (excuses.may_quarantine(pair, &exposed), "quarantined"),
            Cause::Wrong => (false, "wrong result"),
            Cause::Broken
                if operation.kind == Kind::Flush && reports_entity(process, operation.to, span) =>
            {
                (true, "lost tell")
            }
            Cause::Broken if is_tell => (excuses.may_lose_tells(pair, &exposed), "lost tell"),
            Cause::Broken => (excuses.may_break(pair, &exposed), "broken"),
            Cause::Unreachable => {
                (fails_fast && excuses.may_be_unreachable(pair, span), "false alarm")
            }
            // A drain keeps a fifth of its time for the goodbye.
            Cause::Deadline if operation.kind == Kind::Shutdown => {
                (operation.limit.is_some_and(|limit| took > limit * 0.79), "early timeout")
            }
            Cause::DeadlineOrRemoval
                if has_removed(history, process, operation.to, span, excuses) =>
            {
                (true, "early timeout")
            }
            // If it has waited for its deadline, it is judged as slow.
            Cause::Deadline | Cause::DeadlineOrRemoval => {
                (operation.limit.is_none_or(|limit| took > limit - 0.01), "early timeout")
            }
        };
        if !excused {
            return Some(rule);
        }
    }
    if let Some(late) = operation.limit.map(|limit| took - limit - TIMER_SLACK)
        && late > 0.0
        && late > excuses.stalled(&[member], span)
    {
        return Some("outlived its deadline");
    }
    excuses.is_slow(member, operation, span).then_some("slow")
}

/// Whether `process` has removed a process of `member` within `span`. It may record that a moment later.
fn has_removed(
    history: &History,
    process: &Process,
    member: usize,
    span: &Span,
    excuses: &Excuses,
) -> bool {
    let removed = history.processes.iter().filter(|other| other.life.member == member);
    removed.filter_map(|other| process.removal_of(other)).any(|at| {
        let stalled = excuses.stalled(&[process.life.member], &(span.start..at));
        (span.start..span.end + TIMER_SLACK + stalled).contains(&at)
    })
}

/// Whether the flush to `member` in `span` is the first after the loss of a message to an entity. The hook may record that a moment later.
fn reports_entity(process: &Process, member: usize, span: &Span) -> bool {
    let is_earlier_flush = |(earlier, it): &(Span, &Operation)| {
        (it.kind, it.to) == (Kind::Flush, member)
            && it.outcome != Outcome::Cancelled
            && earlier.end <= span.start
    };
    let since = process
        .operations()
        .filter(is_earlier_flush)
        .last()
        .map_or(0.0, |(earlier, _)| earlier.start);
    process.entries.iter().any(|(at, entry)| {
        matches!(entry, Entry::EntityLetter { to } if *to == member)
            && (since..span.end + HOOK_SLACK).contains(at)
    })
}
