//! Former members that serve as seeds, because the real seeds may be dead, or all on one side of a partition.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::wire::address::Address;

/// How many lost members are looked for. One of the other side is enough to end a partition.
#[cfg(any(feature = "foca", feature = "chitchat"))]
const MAX_LOST: usize = 4;

/// For so long a lost member is tried as often as a seed. Then the interval grows by an eighth of the time, up to the maximum,
/// because most lost members are gone for good, and a dial without a response takes some 40 kB.
const RECENTLY_LOST: Duration = Duration::from_secs(180);
const MAX_BACKOFF: Duration = Duration::from_secs(120);

/// The members that were lost last, the latest first.
#[derive(Default)]
pub(super) struct LostMembers(VecDeque<Lost>);

struct Lost {
    member: Address,
    since: Instant,
    until: Option<Instant>,
}

impl LostMembers {
    /// Looks for `member` from `now` on, and without end if `until` is `None`.
    #[cfg(any(feature = "foca", feature = "chitchat"))]
    pub(super) fn add(&mut self, member: Address, now: Instant, until: Option<Instant>) {
        self.0.retain(|lost| lost.member != member);
        self.0.truncate(MAX_LOST - 1);
        self.0.push_front(Lost { member, since: now, until });
    }

    /// Removes those that are members again, or whose time has passed. Returns whether there were any.
    pub(super) fn prune(&mut self, now: Instant, is_member: &impl Fn(&Address) -> bool) -> bool {
        let before = self.0.len();
        self.0.retain(|lost| !is_member(&lost.member) && lost.until.is_none_or(|at| now < at));
        self.0.len() < before
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.0.iter().map(|lost| &lost.member)
    }

    /// How much later than a seed `member` is tried again.
    pub(super) fn backoff(&self, member: &Address, now: Instant) -> Duration {
        let Some(lost) = self.0.iter().find(|lost| lost.member == *member) else {
            return Duration::ZERO;
        };
        ((now - lost.since).saturating_sub(RECENTLY_LOST) / 8).min(MAX_BACKOFF)
    }
}
