//! [`Runs`]: a set of sequence numbers, most of which follow each other.

use std::collections::BTreeMap;
use std::ops::Range;

pub(crate) const ALL: Range<u64> = 0..u64::MAX;

/// The start of each run, by its end. So removing the least number, which is the usual case, moves no entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Runs(BTreeMap<u64, u64>);

impl Runs {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.0.first_key_value().map(|(_, start)| *start)
    }

    pub(crate) fn insert(&mut self, run: Range<u64>) {
        if run.is_empty() {
            return;
        }
        if self.0.last_key_value().is_some_and(|(end, _)| *end > run.start) {
            self.remove(run.clone());
        }
        let start = self.0.remove(&run.start).unwrap_or(run.start);
        self.0.insert(run.end, start);
    }

    pub(crate) fn remove(&mut self, run: Range<u64>) {
        while !run.is_empty()
            && let Some((&end, start)) = self.0.range_mut(run.start + 1..).next()
            && *start < run.end
        {
            let before = *start..run.start;
            if end > run.end {
                *start = run.end;
            } else {
                self.0.remove(&end);
            }
            if !before.is_empty() {
                self.0.insert(before.end, before.start);
            }
            if end >= run.end {
                return;
            }
        }
    }

    /// The parts that lie within `limits`, in ascending order.
    pub(crate) fn within(&self, limits: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let later = self.0.range(limits.start.saturating_add(1)..);
        let clip = move |(end, start): (&u64, &u64)| limits.start.max(*start)..limits.end.min(*end);
        later.map(clip).take_while(|run| !run.is_empty())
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
