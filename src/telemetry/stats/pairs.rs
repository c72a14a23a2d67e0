//! A lane's figures, separately for each incarnation of the peer.

use super::LaneStats;
use crate::wire::address::Incarnation;

/// Statistics of the tells to one peer in one lane, split by the peer's incarnation. A *pair* consists of this node's
/// incarnation, which never changes, and one incarnation of the peer. The figures of each pair [add up](LaneStats::is_balanced)
/// at every moment.
///
/// A tell belongs to the pair in which it is sent, and a queued tell belongs to the current pair. When the peer restarts, the
/// queued tells move to the new pair, and no longer count as accepted in the old one. Tells that were sent to the old
/// incarnation and not acknowledged count as lost in the old pair
/// ([`LostReason::PeerRestarted`](crate::observability::LostReason::PeerRestarted)). The first pair also counts the tells that were accepted
/// or lost before any incarnation of the peer was known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PairStats {
    /// The peer's incarnation in the current pair; `None` before the first association.
    pub incarnation: Option<Incarnation>,
    /// The current pair's figures.
    pub current: LaneStats,
    /// How many pairs came before the current one, since this node first knew the peer.
    pub former_pairs: u64,
    /// The sum of all earlier pairs. None of their tells is pending.
    pub former: LaneStats,
}

impl PairStats {
    /// Whether the figures add up, for the current pair and for the sum of the earlier ones.
    pub fn is_balanced(&self) -> bool {
        let over = self.former.pending().frames == 0 && self.former.pending().bytes == 0;
        self.current.is_balanced() && self.former.is_balanced() && over
    }
}

/// What a lane remembers of its pairs. Most lanes have had one, and keep no ledger for others.
#[derive(Debug, Default)]
pub(crate) struct Pairs {
    incarnation: Option<Incarnation>,
    /// How many pairs are over, and the sum of their ledgers.
    former: Option<Box<(u64, LaneStats)>>,
}

impl Pairs {
    /// The peer's present incarnation.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// `all`: the lane's figures over all pairs.
    pub(crate) fn with_current(&self, all: &LaneStats) -> PairStats {
        let (former_pairs, former) = self.former.as_deref().copied().unwrap_or_default();
        let current = all.since(&former);
        PairStats { incarnation: self.incarnation, current, former_pairs, former }
    }

    /// Begins the pair with the peer's `incarnation`. `all` gives the figures of all pairs together, when
    /// nothing is in flight any more.
    pub(crate) fn begin(&mut self, incarnation: Incarnation, all: impl FnOnce() -> LaneStats) {
        let Some(old) = self.incarnation.replace(incarnation) else { return };
        if old == incarnation {
            return;
        }
        let all = all();
        let (pairs, former) = &mut **self.former.get_or_insert_default();
        *pairs += 1;
        *former = LaneStats {
            accepted_frames: all.accepted_frames - all.queued_frames,
            accepted_bytes: all.accepted_bytes - all.queued_bytes,
            queued_frames: 0,
            queued_bytes: 0,
            ..all
        };
    }
}
