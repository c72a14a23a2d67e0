//! No connection ends or is replaced, and no peer is reported unreachable, without a fault that excuses it.

use super::{Applied, Excuses, History, Violation};
use crate::journal::{Entry, EventKind, Seconds};
use crate::process::PORT;
use crate::schedule::Fault;

/// A keep-alive, and a second for the probes and for a lost ICMP message.
const KILL_NOTICED: Seconds = 3.0;

pub(super) fn check(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    for process in &history.processes {
        for (at, entry) in &process.entries {
            let Entry::Event { peer: Some(peer), kind, text } = entry else { continue };
            let (pair, span) = ((process.life.member, *peer), *at..*at);
            let (excused, rule) = match kind {
                EventKind::Up => (excuses.may_replace(pair, *at), "new connection"),
                EventKind::Down => (excuses.may_break(pair, &span), "disconnected"),
                EventKind::Unreachable => (excuses.may_be_unreachable(pair, &span), "false alarm"),
                EventKind::Quarantined => (excuses.may_quarantine(pair, &span), "quarantined"),
                EventKind::Other => continue,
            };
            if !excused {
                found.push(process.violation(rule, span, text));
            }
        }
    }
}

/// On real hosts, a member that was connected to a killed process notices that soon, although no other has taken its place.
pub(super) fn check_kills(history: &History, excuses: &Excuses, found: &mut Vec<Violation>) {
    for Applied { fault, span, .. } in &history.faults {
        let Fault::Restart { member: killed, kill: true, new_ip: false } = *fault else { continue };
        for process in history.processes.iter().filter(|process| process.life.nodes == 1) {
            let stalled = excuses.stalled(&[process.life.member], span);
            let by = span.start + KILL_NOTICED + stalled;
            let state = process.entries.iter().rev().find_map(|(at, entry)| match entry {
                Entry::Event { peer, kind: kind @ (EventKind::Up | EventKind::Down), .. } => {
                    (*at <= by && *peer == Some(killed)).then_some(*kind)
                }
                _ => None,
            });
            let remote = process.entries.iter().rev().find_map(|(at, entry)| match entry {
                Entry::View(view) if *at <= by => view.remotes[killed],
                _ => None,
            });
            // An acceptor cannot tell a dialler's spare port from the port of a NAT.
            let is_listening_port = remote.is_none_or(|remote| remote.port() == PORT);
            if is_listening_port
                && by < span.end
                && process.span().contains(&by)
                && state == Some(EventKind::Up)
            {
                found.push(process.violation(
                    "kill not noticed",
                    span.start..by,
                    format!("n{killed}"),
                ));
            }
        }
    }
}
