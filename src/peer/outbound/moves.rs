//! Separates busy targets that share a lane, once other lanes are idle.
//!
//! A target that sends more than once in a round trip is never free to change its lane. So its new tells go to an idle lane, which
//! *holds* them until the peer has handled the older ones.
//!
//! Without that, a quick target would stay behind a slow one. In a simulation with an RTT of 20 ms, both send 100 tells a second, of which
//! the slow handler finishes 50. After 10 s, a tell to the quick target takes 10 s without a move, and 10 ms with it.
//!
//! Lock order: the moves, the old lane, the new lane, the placements. Nothing else locks two lanes.

use std::time::Duration;

use tokio::time::Instant;

use super::placements::{EntryId, Placements};
use super::{Load, TellLane};

/// How often to look for a shared lane, which takes a pass over all placements.
const SEARCH_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Moves {
    running: Vec<Move>,
    searched: Option<Instant>,
}

struct Move {
    entry: EntryId,
    from: usize,
    /// The sequence number after the target's last tell there.
    end: u64,
    to: usize,
}

impl Moves {
    /// Begins a move if one is due, and ends those whose older tells are handled.
    pub(super) fn advance(&mut self, lanes: &[TellLane], placements: &Placements) {
        if self.searched.is_none_or(|at| at.elapsed() >= SEARCH_INTERVAL) {
            self.searched = Some(Instant::now());
            self.running.extend(self.begin(lanes, placements));
        }
        // This includes the new move, because no further acknowledgement may come.
        for done in self.running.extract_if(.., |one| lanes[one.from].has_finished(one.end)) {
            lanes[done.to].release(|| placements.entry(done.entry).end_wait());
        }
    }

    /// The lane for which lane `to` is held, and the sequence number before which its tells matter.
    pub(super) fn source_of(&self, to: usize) -> Option<(usize, u64)> {
        self.running.iter().find(|one| one.to == to).map(|one| (one.from, one.end))
    }

    fn begin(&self, lanes: &[TellLane], placements: &Placements) -> Option<Move> {
        // One move out of a lane at a time, so that a stuck lane cannot occupy all others.
        let is_moving = |lane| self.running.iter().any(|one| one.from == lane || one.to == lane);
        let (entry, from) = placements.find_sharing(lanes, |lane| !is_moving(lane))?;
        // One idle lane remains for new targets.
        let to = (0..lanes.len()).filter(|&n| n != from && lanes[n].load() == Load::IDLE).nth(1)?;
        let end = lanes[from]
            .locked(|_| lanes[to].hold_if(|| placements.relocate(entry, lanes, from, to)))?;
        Some(Move { entry, from, end, to })
    }
}
