//! [`Runs`]: a set of sequence numbers, most of which follow each other.

use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) const ALL: Range<u64> = 0..u64::MAX;

/// Usually the greatest number is added and the least one is removed. Neither moves an entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Runs {
    /// The start of each run, by its end.
    earlier: BTreeMap<u64, u64>,
    /// It may be empty. No earlier run ends after its start.
    last: Range<u64>,
}

impl Runs {
    pub(crate) fn is_empty(&self) -> bool {
        self.last.is_empty() && self.earlier.is_empty()
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.within(ALL).next().map(|run| run.start)
    }

    pub(crate) fn insert(&mut self, run: Range<u64>) {
        if run.is_empty() {
            return;
        }
        if run.start == self.last.end {
            self.last.end = run.end;
        } else if run.start > self.last.end {
            let before = std::mem::replace(&mut self.last, run);
            self.insert_earlier(before);
        } else {
            self.remove(run.clone());
            if run.end > self.last.start {
                self.close_last(run.end);
            }
            self.insert_earlier(run);
        }
    }

    /// `run` overlaps no other one.
    fn insert_earlier(&mut self, run: Range<u64>) {
        if !run.is_empty() {
            let start = self.earlier.remove(&run.start).unwrap_or(run.start);
            self.earlier.insert(run.end, start);
        }
    }

    /// Makes the last run an earlier one. The next begins at `start` or later.
    fn close_last(&mut self, start: u64) {
        let start = start.max(self.last.end);
        let before = std::mem::replace(&mut self.last, start..start);
        self.insert_earlier(before);
    }

    pub(crate) fn remove(&mut self, run: Range<u64>) {
        if run.is_empty() || run.start >= self.last.end {
            return;
        }
        if run.start > self.last.start {
            self.insert_earlier(self.last.start..run.start);
        } else if run.start < self.last.start {
            self.remove_earlier(&run);
        }
        self.last.start = run.end.clamp(self.last.start, self.last.end);
    }

    fn remove_earlier(&mut self, run: &Range<u64>) {
        while let Some((&end, start)) = self.earlier.range_mut(run.start + 1..).next()
            && *start < run.end
        {
            let before = *start..run.start;
            if end > run.end {
                *start = run.end;
            } else {
                self.earlier.remove(&end);
            }
            if !before.is_empty() {
                self.earlier.insert(before.end, before.start);
            }
            if end >= run.end {
                return;
            }
        }
    }

    /// The parts that lie within `limits`, in ascending order.
    pub(crate) fn within(&self, limits: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let later = self.earlier.range(limits.start.saturating_add(1)..);
        let runs = later.map(|(end, start)| *start..*end).chain([self.last.clone()]);
        let clip = move |run: Range<u64>| limits.start.max(run.start)..limits.end.min(run.end);
        runs.map(clip).take_while(|run| !run.is_empty())
    }
}

impl Extend<Range<u64>> for Runs {
    fn extend<I: IntoIterator<Item = Range<u64>>>(&mut self, runs: I) {
        runs.into_iter().for_each(|run| self.insert(run));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_set(steps in prop::collection::vec((any::<bool>(), 0..40_u64, 0..40_u64), 0..30)) {
            let (mut runs, mut set) = (Runs::default(), BTreeSet::new());
            for (inserts, start, end) in steps {
                let within = Vec::from_iter(runs.within(start..end).flatten());
                prop_assert_eq!(within, Vec::from_iter((start..end).filter(|n| set.contains(n))));
                if inserts {
                    runs.insert(start..end);
                    set.extend(start..end);
                } else {
                    runs.remove(start..end);
                    set.retain(|n| !(start..end).contains(n));
                }
                prop_assert!(runs.within(ALL).flatten().eq(set.iter().copied()));
                prop_assert_eq!(runs.first(), set.first().copied());
            }
        }
    }
}
