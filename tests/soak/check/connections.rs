//! No connection ends or is replaced, and no peer is reported unreachable, without a fault that excuses it.

use super::{Excuses, History, Violation};
use crate::journal::{Entry, EventKind};

pub(super) fn check(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    for process in &history.processes {
        for (at, entry) in &process.entries {
            let Entry::Event { peer: Some(peer), kind, text } = entry else { continue };
            let (pair, span) = ((process.life.member, *peer), *at..*at);
            let (excused, rule) = match kind {
                EventKind::Up => (excuses.may_replace(pair, *at), "new connection"),
                EventKind::Down => (excuses.may_break(pair, &span), "disconnected"),
                EventKind::Unreachable => (excuses.may_be_unreachable(pair, &span), "false alarm"),
                EventKind::Other => continue,
            };
            if !excused {
                found.push(process.violation(rule, span, text));
            }
        }
    }
}
