//! Prints what a run did, and fails the test if the checks found anything.

use std::collections::BTreeMap;

use kit::Folder;

use crate::check::trends::{Trend, trends};
use crate::check::{Applied, History, Violation, violations};
use crate::journal::{Entry, Life, Seconds, Span, View};
use crate::operation::Outcome;
use crate::runner::Plan;

/// Faults that ended this long before a violation are printed with it.
const NEAR: Seconds = 12.0;

pub(crate) fn conclude(plan: Plan, folder: Folder) {
    let history = History::read(&folder);
    print_operations(&history);
    print_faults(&history);
    print_trends(&history);
    let violations = violations(&history);
    let changes = changes_of_packet_size(&history);
    println!("\npackets became large {} times, and plain {} times", changes[1], changes[0]);
    if violations.is_empty() {
        assert!(changes[1] > 0, "the run has not tested large packets");
        return;
    }
    println!("\nschedule");
    history.faults.iter().for_each(|fault| println!("  {}", describe(fault)));
    println!("\nviolations");
    let mut counts = BTreeMap::<_, usize>::new();
    for Violation { rule, span, text } in &violations {
        *counts.entry(rule).or_default() += 1;
        println!("  {} {rule}: {text}", times(span));
        let is_near =
            |fault: &&Applied| fault.span.start <= span.end && span.start <= fault.span.end + NEAR;
        let near: Vec<_> = history.faults.iter().filter(is_near).collect();
        near.iter()
            .rev()
            .take(3)
            .rev()
            .for_each(|fault| println!("      near {}", describe(fault)));
    }
    let (Plan { seed, minutes, .. }, journal) = (plan, folder.display().to_string());
    std::mem::forget(folder);
    panic!(
        "CLUSTER_QUIC_SEED={seed} CLUSTER_QUIC_MINUTES={minutes}: {counts:?}; the journal is in {journal}"
    );
}

/// To plain, and to large.
fn changes_of_packet_size(history: &History) -> [usize; 2] {
    let mut changes = [0; 2];
    for process in &history.processes {
        let mut before = View::default().large_packets;
        for (_, entry) in &process.entries {
            let Entry::View(View { large_packets, .. }) = entry else { continue };
            let changed = large_packets.iter().zip(before).filter(|(now, before)| *now != before);
            changed.for_each(|(now, _)| changes[usize::from(*now)] += 1);
            before = *large_packets;
        }
    }
    changes
}

fn times(span: &Span) -> String {
    format!("{:.2}..{:.2} s", span.start, span.end)
}

fn describe(Applied { fault, span, .. }: &Applied) -> String {
    format!("{} {fault:?}", times(span))
}

fn print_operations(history: &History) {
    let mut kinds = BTreeMap::<_, [usize; 4]>::new();
    for (_, operation) in history.processes.iter().flat_map(|process| process.operations()) {
        let [ok, cancelled, failed, bytes] = kinds.entry(operation.kind).or_default();
        *bytes += operation.bytes;
        *match operation.outcome {
            Outcome::Ok => ok,
            Outcome::Cancelled => cancelled,
            Outcome::Failed(_) => failed,
        } += 1;
    }
    println!("\n{:16} {:>9} {:>9} {:>9} {:>9}", "operation", "ok", "cancelled", "failed", "MB");
    for (kind, [ok, cancelled, failed, bytes]) in kinds {
        let (kind, megabytes) = (format!("{kind:?}"), bytes / 1_000_000);
        println!("{kind:16} {ok:9} {cancelled:9} {failed:9} {megabytes:9}");
    }
}

fn print_faults(history: &History) {
    let mut kinds = BTreeMap::<String, usize>::new();
    for Applied { fault, .. } in &history.faults {
        let kind = format!("{fault:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        *kinds.entry(kind).or_default() += 1;
    }
    println!("\nfaults: {kinds:?}");
    let (mut stalled, mut dead_letters) = (0.0, 0);
    for (_, entry) in history.processes.iter().flat_map(|process| &process.entries) {
        match entry {
            Entry::Stalled(lasted) => stalled += lasted,
            Entry::DeadLetter { .. } => dead_letters += 1,
            _ => {}
        }
    }
    let stock = history.processes.iter().filter(|process| process.life.stock_buffers).count();
    let all = history.processes.len();
    println!(
        "{all} processes, {stock} with stock socket buffers, stalled for {stalled:.1} s in all"
    );
    println!("{dead_letters} dead letters");
    for process in &history.processes {
        if let Some((at, reason)) = process.removal() {
            let Life { member, incarnation, .. } = process.life;
            let others = history.processes.iter().filter_map(|other| other.removal_of(process));
            let first = others.fold(f64::NAN, f64::min);
            println!(
                "n{member}#{incarnation}: {reason} at {at:.1} s, removed by the others at {first:.1} s"
            );
        }
    }
}

/// Prints those of the process that lives longest.
fn print_trends(history: &History) {
    println!("\nleast usage of n0 in each eighth");
    for Trend { process, span, name, floors, .. } in trends(history) {
        if process.life.incarnation == 1 {
            println!("  {} {name}: {floors:?}", times(&span));
        }
    }
}
