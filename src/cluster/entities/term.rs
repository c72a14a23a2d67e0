//! [`Term`]: the upper part of a fencing number.
//!
//! Each view has a greater term than the one before, which orders the instances of one cluster without a clock. A term also keeps up with
//! the voters' wall clocks. So a cluster overtakes the numbers of an earlier one that it has never met.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// 2025, as a Unix time. Users' stores hold numbers that count from it.
const ORIGIN: Duration = Duration::from_secs(1_735_689_600);

/// More than a cluster has views in a second, so that its terms do not run ahead of the clock.
const TERMS_PER_SECOND: u128 = 16;

/// The bits below the term, which count an owner's instances in that term.
const INSTANCE_BITS: u32 = 28;

/// The most instances that one owner can start in a term.
pub(super) const MAX_INSTANCES: u32 = (1 << INSTANCE_BITS) - 1;

/// The term of the year 2076. It leaves so many for further views that fencing numbers stay within an `i64`.
const MAX_PLAUSIBLE: u64 = 3 << 33;

#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(crate) struct Term(u64);

impl Term {
    pub(crate) fn at(unix_time: Duration) -> Self {
        let terms = unix_time.saturating_sub(ORIGIN).as_millis() * TERMS_PER_SECOND / 1000;
        Self(terms.try_into().unwrap_or(u64::MAX)).if_plausible()
    }

    /// The first term in place of one that no cluster can have.
    pub(crate) fn if_plausible(self) -> Self {
        if self.0 < MAX_PLAUSIBLE { self } else { Self::default() }
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The fencing number of an owner's instance with this number.
    pub(super) fn fence(self, instance: u32) -> u64 {
        self.0 << INSTANCE_BITS | u64::from(instance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_go_on_from_those_that_stores_hold() {
        let seconds = 64_000_000;
        assert_eq!(Term::at(ORIGIN + Duration::from_secs(seconds)).fence(7), seconds << 32 | 7);
    }

    #[test]
    fn absurd_clock_counts_for_nothing() {
        for time in [Duration::ZERO, 3 * ORIGIN, Duration::MAX] {
            assert_eq!(Term::at(time), Term::default());
        }
        assert!(i64::try_from(Term(MAX_PLAUSIBLE + (1 << 32)).fence(MAX_INSTANCES)).is_ok());
    }
}
