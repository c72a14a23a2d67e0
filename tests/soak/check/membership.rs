//! Each process lives until the schedule ends it, and lists all present processes, except shortly after a fault.

use super::{Excuses, History, Process, Violation};
use crate::MEMBERS;
use crate::journal::{Entry, Seconds};
use crate::schedule::Fault;

/// How often a member records its view.
const STEP: Seconds = 0.2;

pub(super) fn check(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    for process in &history.processes {
        let lived = process.span();
        let is_killed = history.faults.iter().find_map(|applied| match applied.fault {
            _ if applied.span.start < lived.start => None,
            Fault::Restart { member, kill, .. } if member == process.life.member => Some(kill),
            _ => None,
        });
        if is_killed != Some(true) && !process.has_shut_down() {
            found.push(process.violation("crashed or hung", lived.end..lived.end, "no shutdown"));
        }
        views(process, history, excuses, found);
    }
}

fn views(process: &Process, history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    let present = |at| {
        let mut present = [None; MEMBERS];
        for started in history.processes.iter().take_while(|other| other.span().start <= at) {
            present[started.life.member] = Some(started.life.incarnation);
        }
        present
    };
    let views = process.entries.iter().filter_map(|(at, entry)| match entry {
        Entry::View(view) => Some((*at, view.members)),
        _ => None,
    });
    let mut views: Vec<_> = views.collect();
    views.dedup_by_key(|(_, members)| *members);
    for (n, (from, members)) in views.iter().enumerate() {
        let until = views.get(n + 1).map_or(process.span().end, |(next, _)| *next);
        let mut times =
            (0..).map(|n| from + STEP * f64::from(n)).take_while(|at| *at < until - STEP);
        if let Some(at) = times.find(|at| *members != present(*at) && !excuses.may_be_split(*at)) {
            let text = format!("lists {members:?} from {from:.1} s on, not {:?}", present(at));
            found.push(process.violation("not one cluster", at..until, text));
        }
    }
}
