//! Heap, tasks and descriptors have no upward trend.
//!
//! Messages in flight only add to the usage, so the least value in a stretch of time is what stays. A leak raises it from each
//! stretch to the next, at a steady rate. Buffers raise it too, but ever more slowly: by about 300 kB for each doubling of a
//! node's age. So the second half of a span gains no more than that from them, however long the span is.

use super::{History, Process, Violation};
use crate::journal::{Entry, Seconds, Span, Usage};

/// The first part is the warm-up, and is not judged.
const PARTS: usize = 8;
/// Times the pace. In shorter parts, buffers still grow to their working size.
const SHORTEST_PART: Seconds = 20.0;

/// A resource, and how much of it a node may gain in the second half of a span.
type Gauge = (&'static str, fn(&Usage) -> usize, usize);

const GAUGES: [Gauge; 3] = [
    ("heap", |usage| usage.heap, 400_000),
    ("tasks", |usage| usage.tasks, 2),
    ("descriptors", |usage| usage.descriptors, 2),
];

pub(crate) struct Trend<'a> {
    pub(crate) process: &'a Process,
    pub(crate) span: Span,
    pub(crate) name: &'static str,
    /// The least value in each part.
    pub(crate) floors: [usize; PARTS],
    allowance: usize,
}

/// Those of each process in the calm, and under faults.
pub(crate) fn trends(history: &History) -> Vec<Trend<'_>> {
    let mut trends = Vec::new();
    for process in &history.processes {
        let (lived, calm) = (process.span(), &history.calm);
        for span in [lived.start..calm.end, lived.start.max(calm.end)..lived.end] {
            let usage = process.entries.iter().filter_map(|(at, entry)| match entry {
                Entry::Usage(usage) if span.contains(at) => Some(usage),
                _ => None,
            });
            let usage: Vec<_> = usage.collect();
            let part = usage.len() / PARTS;
            for (name, read, allowance) in GAUGES.into_iter().filter(|_| part > 0) {
                let floor =
                    |n: usize| usage[n * part..][..part].iter().map(|usage| read(usage)).min();
                let floors = std::array::from_fn(|n| floor(n).unwrap());
                trends.push(Trend { process, span: span.clone(), name, floors, allowance });
            }
        }
    }
    trends
}

pub(super) fn check(history: &History, found: &mut Vec<Violation>) {
    for Trend { process, span, name, floors, allowance } in trends(history) {
        let is_long =
            (span.end - span.start) / PARTS as f64 >= SHORTEST_PART * f64::from(process.life.pace);
        let rises = floors[1..].windows(2).all(|pair| pair[1] > pair[0]);
        if is_long
            && rises
            && floors[PARTS - 1] - floors[PARTS / 2] > allowance * process.life.nodes
        {
            found.push(process.violation("upward trend", span, format!("{name}: {floors:?}")));
        }
    }
}
