//! [`Lease`]: how long a member may run without support, and the times that follow from it.
//!
//! With the default of 20 s, for a member that is cut off at 0 s:
//!
//! | time | the member | the others |
//! |---|---|---|
//! | 5 s | | report it unreachable |
//! | 20 s | its lease expires, and it downs itself within a heartbeat | |
//! | 24 s | | accuse it, and mark it down once they know that enough others do |
//! | 26 s | | remove it |

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(super) const RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(600);

const HEARTBEATS_PER_LEASE: u32 = 20;
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Each member has its own, and the others judge it by that one. So the setting can change node by node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Duration", into = "Duration")]
pub(super) struct Lease(Duration);

impl Lease {
    pub(super) const DEFAULT: Self = Self(Duration::from_secs(20));

    pub(super) fn length(self) -> Duration {
        self.0
    }

    pub(super) fn heartbeat_interval(self) -> Duration {
        (self.0 / HEARTBEATS_PER_LEASE).min(MAX_HEARTBEAT_INTERVAL)
    }

    /// For how long an accusation counts, from the time of the ping that it responds to.
    pub(super) fn accusation_lifetime(self) -> Duration {
        3 * self.heartbeat_interval()
    }

    /// The silence after which a member is accused. Accusations that count together are made up to their lifetime apart. So the
    /// member has lacked the support of all its accusers at once for a whole heartbeat interval, in which it checks its lease.
    pub(super) fn fatal_silence(self) -> Duration {
        self.0 + self.accusation_lifetime() + self.heartbeat_interval()
    }

    /// The time that a downed member gets to stop its work, before the others remove it and take that work over.
    pub(super) fn removal_margin(self) -> Duration {
        2 * self.heartbeat_interval()
    }

    /// For how long after a successful check of its lease no other member removes this one for its silence.
    pub(super) fn certain_for(self) -> Duration {
        self.heartbeat_interval() + self.removal_margin()
    }
}

impl TryFrom<Duration> for Lease {
    type Error = &'static str;

    fn try_from(length: Duration) -> Result<Self, Self::Error> {
        if RANGE.contains(&length) { Ok(Self(length)) } else { Err("the lease is out of range") }
    }
}

impl From<Lease> for Duration {
    fn from(lease: Lease) -> Self {
        lease.0
    }
}
