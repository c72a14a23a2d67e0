//! [`Lease`]: how long a member may run without support, and the times that follow from it.
//!
//! With the default of 20 s, for a member that is cut off at 0 s:
//!
//! | time | the member | the others |
//! |---|---|---|
//! | 3 to 5 s | | take its vote away |
//! | 5 s | starts no handler of an entity any more | report it unreachable |
//! | 6 to 7 s | | take its entities over |
//! | 20 s | its lease expires, and it downs itself within a heartbeat | |
//! | 23 to 26 s | | remove it |

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) const RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(600);

const HEARTBEATS_PER_LEASE: u32 = 20;
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Each member has its own, and the others judge it by that one. So the setting can change node by node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Duration", into = "Duration")]
pub(crate) struct Lease(Duration);

impl Lease {
    pub(crate) const DEFAULT: Self = Self(Duration::from_secs(20));

    pub(crate) fn length(self) -> Duration {
        self.0
    }

    pub(crate) fn heartbeat_interval(self) -> Duration {
        (self.0 / HEARTBEATS_PER_LEASE).min(MAX_HEARTBEAT_INTERVAL)
    }

    /// The silence after which a ping is overdue.
    pub(super) fn noticeable_silence(self) -> Duration {
        3 * self.heartbeat_interval() / 2
    }

    /// The silence after which a member loses its vote.
    pub(super) fn suspicious_silence(self) -> Duration {
        3 * self.heartbeat_interval()
    }

    /// The silence after which the application hears of it.
    pub(super) fn unreachable_silence(self) -> Duration {
        5 * self.heartbeat_interval()
    }

    /// The first part of the lease, in which a member may run entities.
    pub(super) fn for_entities(self) -> Duration {
        self.0 / 4
    }

    /// The silence after which a member loses its entities. The margin is for clocks that run at different rates.
    pub(super) fn fencing_silence(self) -> Duration {
        self.for_entities() + self.heartbeat_interval() / 2
    }

    /// How long a member that was cut off waits for the links of the others, before it takes their entities away.
    pub(super) fn reconnection_time(self) -> Duration {
        5 * self.heartbeat_interval()
    }

    /// The silence after which a member is removed. It notices the end of its lease at its next heartbeat.
    pub(super) fn fatal_silence(self) -> Duration {
        self.0 + self.heartbeat_interval() + self.removal_margin()
    }

    /// The time that a downed member gets to stop its work, before the others remove it and take that work over.
    pub(super) fn removal_margin(self) -> Duration {
        2 * self.heartbeat_interval()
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
