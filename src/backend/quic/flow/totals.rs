//! The sums over the accounts of a connection's sending streams. Each change of an account updates them, so nothing visits all streams.

use std::collections::BTreeSet;

use super::shares::{Backlog, Class, Priority};

/// What one stream adds to the [`Totals`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Load {
    pub(super) unacked: u64,
    /// How many of its pieces quinn holds.
    pub(super) pieces: u32,
    /// Whether it shares the link with others, and is not sparse.
    pub(super) is_large: bool,
    /// Set if it has a backlog that counts towards the share of its class.
    pub(super) backlog: Option<(Class, Priority)>,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Totals {
    pub(super) unacked: u64,
    /// The part of that in large streams.
    pub(super) large: u64,
    pub(super) pieces: u32,
    /// How many streams have pieces.
    pub(super) busy: u32,
    /// By [`Class`].
    pub(super) backlogs: [Backlog; 3],
    /// The ids of the streams in those.
    backlogged: BTreeSet<(Class, Priority, u64)>,
}

impl Totals {
    /// Replaces the load of the stream `id`.
    pub(super) fn update(&mut self, id: u64, before: Load, after: Load) {
        let large = |load: Load| if load.is_large { load.unacked } else { 0 };
        self.unacked = self.unacked + after.unacked - before.unacked;
        self.large = self.large + large(after) - large(before);
        self.pieces = self.pieces + after.pieces - before.pieces;
        self.busy = self.busy + after.pieces.min(1) - before.pieces.min(1);
        if let Some((class, _)) = before.backlog {
            self.backlogs[class as usize].streams -= 1;
            self.backlogs[class as usize].bytes -= before.unacked;
        }
        if let Some((class, _)) = after.backlog {
            self.backlogs[class as usize].streams += 1;
            self.backlogs[class as usize].bytes += after.unacked;
        }
        if before.backlog != after.backlog {
            if let Some((class, priority)) = before.backlog {
                self.backlogged.remove(&(class, priority, id));
            }
            self.backlogged.extend(after.backlog.map(|(class, priority)| (class, priority, id)));
        }
    }

    /// The streams of `class` that have a backlog at this `priority`.
    pub(super) fn streams_at(&self, class: Class, priority: Priority) -> impl Iterator<Item = u64> {
        self.backlogged
            .range((class, priority, 0)..=(class, priority, u64::MAX))
            .map(|(.., id)| *id)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn load() -> impl Strategy<Value = Load> {
        let priority = prop::sample::select(&[Priority::Shared, Priority::Underserved]);
        let backlog = prop::option::of((prop::sample::select(&Class::ALL), priority));
        (0..10_000_u64, 0..3_u32, any::<bool>(), backlog).prop_map(
            |(unacked, pieces, is_large, backlog)| Load { unacked, pieces, is_large, backlog },
        )
    }

    proptest! {
        #[test]
        fn totals_depend_only_on_the_latest_loads(
            changes in prop::collection::vec((0..4_usize, load()), 0..30)
        ) {
            let (mut totals, mut loads) = (Totals::default(), [Load::default(); 4]);
            for (id, load) in changes {
                totals.update(id as u64, std::mem::replace(&mut loads[id], load), load);
            }
            let mut summed = Totals::default();
            (0..).zip(loads).for_each(|(id, load)| summed.update(id, Load::default(), load));
            prop_assert_eq!(summed.unacked, loads.iter().map(|load| load.unacked).sum::<u64>());
            prop_assert_eq!(totals, summed);
        }
    }
}
