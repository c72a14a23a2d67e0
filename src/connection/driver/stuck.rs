//! Detects stuck lanes: the peer is alive, but its sink blocks or was never set.
//!
//! A lane stands still while it has pending tells and the first of them stays the same. It also stands still when
//! the path is broken, which other events report. So a lane is stuck only if the peer still acknowledges QUIC
//! packets.

use std::time::{Duration, Instant};

use crate::connection::health::Health;

/// How far one lane has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The sequence number of the first pending tell.
    pub(super) acked: u64,
    /// How many tells are pending: neither acknowledged nor given up.
    pub(super) pending: u64,
}

/// A lane is stuck now, or is not any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Stuck { lane: u8, stuck_for: Duration, pending: u64 },
    Over { lane: u8, stuck_for: Duration },
}

/// All tell lanes to one peer.
#[derive(Debug)]
pub(super) struct StuckLanes {
    /// How long a lane must stand still to be stuck.
    after: Duration,
    lanes: Vec<Watch>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Watch {
    acked: u64,
    /// Since when `note` has seen the lane stand still.
    since: Option<Instant>,
    /// Whether the lane was reported as stuck.
    reported: bool,
}

impl StuckLanes {
    /// `after`: how long a lane must stand still to be stuck.
    pub(super) fn new(after: Duration, lanes: u8) -> Self {
        let lanes = vec![Watch::default(); lanes.into()];
        Self { after, lanes }
    }

    /// Takes the present position of each lane, and returns which lanes are stuck now, or are not any more.
    /// `path`: `None` without a connection. Then no lane is stuck, and the time does not count.
    pub(super) fn note(
        &mut self,
        now: Instant,
        path: Option<&Health>,
        positions: impl Iterator<Item = Position>,
    ) -> Vec<Change> {
        // An old sign of life is not enough, because the path may have broken since.
        let lately = |at: Instant| now.saturating_duration_since(at) <= self.after / 2;
        let alive = path.and_then(|path| path.alive).is_some_and(lately);
        let mut changes = Vec::new();
        for ((lane, watch), position) in (0..).zip(&mut self.lanes).zip(positions) {
            if path.is_none() || position.pending == 0 || position.acked != watch.acked {
                changes.extend(watch.over(now).map(|stuck_for| Change::Over { lane, stuck_for }));
                let still = path.is_some() && position.pending > 0;
                watch.acked = position.acked;
                watch.since = still.then_some(now);
                continue;
            }
            let since = *watch.since.get_or_insert(now);
            let stuck_for = now.saturating_duration_since(since);
            if stuck_for >= self.after && alive && !watch.reported {
                watch.reported = true;
                changes.push(Change::Stuck { lane, stuck_for, pending: position.pending });
            }
        }
        changes
    }
}

impl Watch {
    /// The lane moves again, or has nothing pending. Returns how long it stood still, if it was reported as stuck.
    fn over(&mut self, now: Instant) -> Option<Duration> {
        let since = self.since.take()?;
        std::mem::take(&mut self.reported).then(|| now.saturating_duration_since(since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Echo;

    const SECOND: Duration = Duration::from_secs(1);
    const AFTER: Duration = Duration::from_secs(10);

    /// Two lanes, and a clock that only the test moves.
    struct Scene {
        begin: Instant,
        now: Instant,
        stuck: StuckLanes,
        path: Health,
        echo: Echo,
    }

    impl Scene {
        fn new() -> Self {
            let begin = Instant::now();
            let (stuck, path) = (StuckLanes::new(AFTER, 2), Health::new(AFTER, true));
            Self { begin, now: begin, stuck, path, echo: Echo::default() }
        }

        /// A second in which the peer acknowledges a keep-alive.
        fn answered(&mut self, lanes: [(u64, u64); 2]) -> Vec<Change> {
            self.echo.outstanding = false;
            self.echo.acks += 1;
            self.echo.heard += 1;
            self.second(Some(self.echo), lanes)
        }

        /// A second in which the peer does not acknowledge a keep-alive, as when the path is broken.
        fn silent(&mut self, lanes: [(u64, u64); 2]) -> Vec<Change> {
            self.echo.outstanding = true;
            self.second(Some(self.echo), lanes)
        }

        fn second(&mut self, echo: Option<Echo>, lanes: [(u64, u64); 2]) -> Vec<Change> {
            self.now += SECOND;
            let positions = lanes.map(|(acked, pending)| Position { acked, pending });
            if let Some(echo) = echo {
                self.path.check(self.now, echo, false);
            }
            self.stuck.note(self.now, echo.map(|_| &self.path), positions.into_iter())
        }

        fn seconds(&self) -> u64 {
            (self.now - self.begin).as_secs()
        }
    }

    #[test]
    fn a_stuck_lane_is_reported_once_and_once_more_when_it_moves() {
        let mut scene = Scene::new();
        let mut changes = Vec::new();
        for n in 0..60 {
            // The other lane moves.
            changes.extend(scene.answered([(7, 3), (n, 1)]));
        }
        let stuck = Change::Stuck { lane: 0, stuck_for: AFTER, pending: 3 };
        assert_eq!(changes, [stuck]);
        assert_eq!(
            scene.answered([(8, 2), (60, 1)]),
            [Change::Over { lane: 0, stuck_for: SECOND * 60 }]
        );
        // The lane gets stuck again.
        let changes: Vec<_> = (0..20).flat_map(|n| scene.answered([(8, 2), (61 + n, 1)])).collect();
        assert_eq!(changes, [Change::Stuck { lane: 0, stuck_for: AFTER, pending: 2 }]);
        // The tells are given up, so nothing is pending.
        assert_eq!(
            scene.answered([(10, 0), (90, 0)]),
            [Change::Over { lane: 0, stuck_for: SECOND * 21 }]
        );
    }

    #[test]
    fn a_lane_that_moves_or_is_empty_is_not_stuck() {
        let mut scene = Scene::new();
        for n in 0..100 {
            // One lane moves every nine seconds. The other has nothing pending now and then.
            let pending = u64::from(n % 9 < 8);
            assert_eq!(scene.answered([(n / 9, 1), (5, pending)]), []);
        }
    }

    #[test]
    fn a_broken_path_makes_no_lane_stuck() {
        let mut scene = Scene::new();
        for _ in 0..3 {
            scene.answered([(7, 3), (0, 0)]);
        }
        for _ in 0..60 {
            assert_eq!(scene.silent([(7, 3), (0, 0)]), []);
        }
        // The path works again, and the lane still stands still.
        let changes = scene.answered([(7, 3), (0, 0)]);
        assert!(matches!(changes[..], [Change::Stuck { lane: 0, pending: 3, .. }]), "{changes:?}");
    }

    #[test]
    fn packets_that_acknowledge_nothing_do_not_prove_that_the_peer_hears_us() {
        let mut scene = Scene::new();
        scene.answered([(7, 3), (0, 0)]);
        for _ in 0..60 {
            scene.echo.heard += 1;
            assert_eq!(scene.silent([(7, 3), (0, 0)]), []);
        }
        // Nor do they while this node sends nothing more, because its last packet is still not acknowledged.
        for _ in 0..60 {
            scene.echo.heard += 1;
            assert_eq!(scene.second(Some(scene.echo), [(7, 3), (0, 0)]), []);
        }
        // An acknowledgement is a proof.
        assert_eq!(scene.answered([(7, 3), (0, 0)]).len(), 1);
    }

    #[test]
    fn a_peer_that_sends_packets_and_has_none_to_acknowledge_is_alive() {
        let mut scene = Scene::new();
        let mut changes = scene.answered([(7, 3), (0, 0)]);
        for _ in 0..30 {
            scene.echo.heard += 1;
            changes.extend(scene.second(Some(scene.echo), [(7, 3), (0, 0)]));
        }
        assert_eq!(changes, [Change::Stuck { lane: 0, stuck_for: AFTER, pending: 3 }]);
    }

    #[test]
    fn without_a_connection_no_lane_is_stuck_and_the_time_does_not_count() {
        let mut scene = Scene::new();
        let changes: Vec<_> = (0..20).flat_map(|_| scene.answered([(7, 3), (0, 0)])).collect();
        assert_eq!(changes.len(), 1);
        let over = Change::Over { lane: 0, stuck_for: SECOND * 20 };
        assert_eq!(scene.second(None, [(7, 3), (0, 0)]), [over]);
        for _ in 0..60 {
            assert_eq!(scene.second(None, [(7, 3), (0, 0)]), []);
        }
        let back = scene.seconds();
        let found = loop {
            let changes = scene.answered([(7, 3), (0, 0)]);
            if !changes.is_empty() {
                break changes;
            }
        };
        assert_eq!(found, [Change::Stuck { lane: 0, stuck_for: AFTER, pending: 3 }]);
        assert_eq!(scene.seconds() - back, 1 + AFTER.as_secs());
    }

    #[test]
    fn a_peer_is_alive_while_a_connection_that_counts_nothing_is_open() {
        let mut scene = Scene::new();
        let note = |scene: &mut Scene| scene.second(Some(Echo::default()), [(7, 3), (0, 0)]);
        let changes: Vec<_> = (0..30).flat_map(|_| note(&mut scene)).collect();
        assert_eq!(changes, [Change::Stuck { lane: 0, stuck_for: AFTER, pending: 3 }]);
    }
}
