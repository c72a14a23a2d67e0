//! Compares what senders were told with what handlers have seen.
//!
//! No message is handled twice, and tells keep their order. Each accepted tell is handled in time, or reported lost for a
//! reason. Each `Ok` was true, and so was each claim that a message was not handled.

use std::collections::HashMap;

use super::{Excuses, History, Process, Violation};
use crate::MEMBERS;
use crate::journal::{Entry, Seconds};
use crate::member::IDS;
use crate::operation::{Kind, Operation, Outcome};
use crate::workload::groups::QUORUM;

/// When each message was handled, and whether its handler failed, by id and receiver.
pub(super) type Handled = HashMap<(u64, usize), (Seconds, bool)>;

pub(super) fn check(
    history: &History,
    handled: &Handled,
    excuses: &Excuses,
    found: &mut Vec<Violation>,
) {
    for process in &history.processes {
        results(process, handled, excuses, found);
        tells(process, handled, excuses, found);
        flushes(process, handled, found);
    }
}

pub(super) fn handled(history: &History, found: &mut Vec<Violation>) -> Handled {
    let mut handled = Handled::new();
    for process in &history.processes {
        let mut latest = HashMap::new();
        for (at, entry) in &process.entries {
            let Entry::Handled { id, path, fails } = entry else { continue };
            if handled.insert((*id, process.life.member), (*at, *fails)).is_some() {
                found.push(process.violation("handled twice", *at..*at, id));
            }
            if let Some(path) = path
                && let Some(before) = latest.insert((id / IDS, path), id)
                && before > id
            {
                found.push(process.violation(
                    "out of order",
                    *at..*at,
                    format!("{id} after {before}"),
                ));
            }
        }
    }
    handled
}

fn results(process: &Process, handled: &Handled, excuses: &Excuses, found: &mut Vec<Violation>) {
    use Kind as K;
    for (span, Operation { kind, id, to, outcome, .. }) in process.operations() {
        let at = handled.get(&(*id, *to)).map(|(at, _)| *at);
        let anywhere = (0..MEMBERS).filter(|member| handled.contains_key(&(*id, *member))).count();
        let is_true = match (kind, outcome) {
            (K::AnyCall, Outcome::Ok) => anywhere == 1,
            (K::AnyCall, Outcome::Failed(failure)) if failure.unhandled => anywhere == 0,
            (K::AnyCall, _) => anywhere <= 1,
            (K::Quorum, Outcome::Ok) => anywhere >= QUORUM,
            (
                K::Call | K::FailFastCall | K::NestedCall | K::Ask | K::Broadcast | K::Subscribe,
                Outcome::Ok,
            ) => at.is_some_and(|at| at <= span.end),
            // The peer has every byte, but its handler may not have read them yet.
            (K::Upload, Outcome::Ok) => {
                at.is_some()
                    || excuses.may_break((process.life.member, *to), &(span.start..span.end + 1.0))
            }
            (K::Tell, Outcome::Cancelled) | (K::RefusedCall, _) => at.is_none(),
            (_, Outcome::Failed(failure)) if failure.unhandled => at.is_none(),
            _ => true,
        };
        if !is_true {
            let text = format!("{kind:?} {id} to n{to}: {outcome:?}, but handled at {at:?}");
            found.push(process.violation("untrue result", span, text));
        }
    }
}

fn tells(process: &Process, handled: &Handled, excuses: &Excuses, found: &mut Vec<Violation>) {
    let (member, has_shut_down) = (process.life.member, process.has_shut_down());
    let mut lost = HashMap::new();
    for (at, entry) in &process.entries {
        let Entry::DeadLetter { id, to, sent, refused, reason } = entry else { continue };
        let mut add = |rule| {
            found.push(process.violation(rule, *at..*at, format!("{id} to n{to}: {reason}")));
        };
        if lost.insert((*id, *to), *at).is_some()
            || (!sent || *refused) && handled.contains_key(&(*id, *to))
        {
            add("untrue dead letter");
        }
        // A shutdown that loses tells is judged as an operation.
        if reason != "shut_down" && !refused && !excuses.may_lose_tells((member, *to), &(*at..*at))
        {
            add("lost tell");
        }
    }
    for (span, tell @ Operation { kind, id, to, outcome, .. }) in process.operations() {
        if !matches!((kind, outcome), (Kind::Tell | Kind::Reply, Outcome::Ok)) {
            continue;
        }
        if let Some((at, _)) = handled.get(&(*id, *to)) {
            if excuses.is_slow(member, tell, &(span.start..*at)) {
                let text = format!("tell {id} to n{to} was handled after {:.2} s", at - span.start);
                found.push(process.violation("slow", span.start..*at, text));
            }
        // A killed sender cannot report.
        } else if has_shut_down && !lost.contains_key(&(*id, *to)) {
            found.push(process.violation("vanished tell", span, format!("{id} to n{to}")));
        }
    }
}

/// After `Ok`, each tell since the last flush that ended has been handled. One task tells and flushes to each member.
fn flushes(process: &Process, handled: &Handled, found: &mut Vec<Violation>) {
    let mut unflushed: [Vec<u64>; MEMBERS] = Default::default();
    for (span, Operation { kind, id, to, outcome, .. }) in process.operations() {
        match (kind, outcome) {
            (Kind::Tell, Outcome::Ok) => unflushed[*to].push(*id),
            (Kind::Flush, Outcome::Ok) => {
                for tell in unflushed[*to].drain(..) {
                    let seen = handled.get(&(tell, *to));
                    if !seen.is_some_and(|(at, fails)| *at <= span.end && !fails) {
                        let text =
                            format!("Flush to n{to}: Ok, but {tell} was not handled by then");
                        found.push(process.violation("untrue result", span.clone(), text));
                    }
                }
            }
            (Kind::Flush | Kind::FlushOfFailure, Outcome::Ok | Outcome::Failed(_)) => {
                unflushed[*to].clear()
            }
            _ => {}
        }
    }
}
