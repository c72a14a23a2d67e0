//! Detects a connected peer that ignores our tells: it reads or acknowledges nothing.
//!
//! A sign of life is an acknowledgement, new or repeated. A peer whose sink blocks repeats its acknowledgements,
//! so it is not taken for one that ignores tells.
//!
//! The driver closes a connection after a while without a sign. Tells expire as if the peer had been away all that
//! time. The time adds up over connections, so that a peer cannot delay this by reconnecting.

use std::time::{Duration, Instant};

/// The most time that counts between two calls of [`Silence::note`]. If the calls are further apart, this node
/// itself stood still, and the peer's signs may be waiting unread.
const STEP: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// How many signs of life had come over this link at the last call of `note`.
    signs: u64,
    /// Since when tells have waited on this link without a further sign.
    since: Option<Instant>,
    /// When `note` was last called.
    looked: Option<Instant>,
    /// How long tells have waited without a further sign, as far as it counts (see [`STEP`]).
    waited: Duration,
    /// Since when the peer is treated as away: since the first link ended after the peer's last sign. If this node
    /// gave that link up, since tells began to wait on it. `None` after a sign, and while no tell waits.
    away_since: Option<Instant>,
}

impl Silence {
    /// Returns how long tells have waited on this link without a sign. `waiting`: whether there are tells that are
    /// neither acknowledged nor lost. `signs`: how many signs have come over this link so far.
    pub(super) fn note(&mut self, now: Instant, waiting: bool, signs: u64) -> Duration {
        if !waiting || signs != self.signs {
            *self = Self { signs, ..Self::default() };
        }
        if !waiting {
            return Duration::ZERO;
        }
        self.since.get_or_insert(now);
        let looked = self.looked.replace(now).unwrap_or(now);
        self.waited += now.saturating_duration_since(looked).min(STEP);
        self.waited
    }

    /// Is called in place of `note` while there is no link.
    pub(super) fn no_link(&mut self, waiting: bool) {
        if !waiting {
            self.away_since = None;
        }
    }

    /// This node closes the link because no sign came.
    pub(super) fn give_up(&mut self) {
        self.away_since = self.away_since.or(self.since);
    }

    /// The link has ended. Returns since when the peer is treated as away: since `now`, if it gave a sign over
    /// this link.
    pub(super) fn link_ended(&mut self, now: Instant) -> Instant {
        let since = self.away_since.unwrap_or(now);
        *self = Self { away_since: Some(since), ..Self::default() };
        since
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_time_grows_while_tells_wait_and_no_sign_comes() {
        let begin = Instant::now();
        let mut silence = Silence::default();
        let mut note = |seconds: std::ops::RangeInclusive<u32>, waiting, signs| {
            seconds.map(|s| silence.note(begin + SECOND * s, waiting, signs)).last().unwrap()
        };
        assert_eq!(note(0..=99, false, 0), Duration::ZERO);
        assert_eq!(note(100..=100, true, 0), Duration::ZERO, "tells wait from now on");
        assert_eq!(note(101..=129, true, 0), SECOND * 29);
        assert_eq!(note(130..=130, true, 1), Duration::ZERO, "a sign");
        assert_eq!(note(131..=150, true, 1), SECOND * 20);
        assert_eq!(note(151..=151, false, 1), Duration::ZERO, "no tell waits any more");
        assert_eq!(note(152..=152, true, 1), Duration::ZERO);
        assert_eq!(note(500..=500, true, 1), SECOND, "this node stood still");
    }

    #[test]
    fn the_peer_is_away_over_several_links_until_a_sign_comes() {
        let begin = Instant::now();
        let at = |seconds: u32| begin + SECOND * seconds;
        let mut silence = Silence::default();
        for link in 0..3_u32 {
            silence.note(at(40 * link), true, 0);
            silence.note(at(40 * link + 30), true, 0);
            silence.give_up();
            assert_eq!(silence.link_ended(at(40 * link + 30)), begin);
        }
        silence.note(at(200), true, 1);
        assert_eq!(silence.link_ended(at(210)), at(210), "the peer gave a sign");
    }

    #[test]
    fn a_peer_that_reconnects_over_and_over_is_away_all_the_same() {
        let begin = Instant::now();
        let at = |seconds: u32| begin + SECOND * seconds;
        let mut silence = Silence::default();
        silence.note(at(0), true, 0);
        assert_eq!(silence.link_ended(at(10)), at(10), "away since the end of the first link");
        for link in 1..4 {
            silence.no_link(true);
            silence.note(at(20 * link), true, 0);
            assert_eq!(silence.link_ended(at(20 * link + 10)), at(10));
        }
        // This link was refused before the peer could give a sign.
        assert_eq!(silence.link_ended(at(99)), at(10));
        silence.no_link(false);
        assert_eq!(silence.link_ended(at(120)), at(120), "no tell waited any more");
        silence.note(at(130), false, 0);
        silence.note(at(140), true, 0);
        assert_eq!(silence.link_ended(at(150)), at(150), "no tell waited here either");
    }
}
