//! The tell lanes to one peer, and which of them a tell takes.
//!
//! A target [stays](super::placements) in its lane while it has unhandled tells. Otherwise it gets an idle lane, so that it waits behind
//! no other target. If no lane is idle, it gets the one with the least [`Load`], and [moves](super::moves) out later.
//!
//! The least load is that of the lane whose tells have waited least, which avoids a lane that has been stuck for 50 ms. A target that
//! shares a lane moves when two lanes are idle again, and the move costs it one round trip. With many targets that are always busy, one
//! that stalls holds up one in `tell_lanes` of the others. None of this needs the receiver's help, so it may run any release.
//!
//! After a sender has restarted, its tells wait only for those of its former process that have the same target. But once two former
//! processes have each left a handler stuck in one lane, that whole lane waits, because each such handler holds memory.

use std::ops::Deref;
use std::sync::OnceLock;

use super::moves::Moves;
use super::placements::{Entry, Intent, Placements, Sighting};
use super::{Claim, Load, Loss, Pushed, Refused, TellLane};
use crate::util::sync::Mutex;
use crate::wire::frame::RemoteTellRef;
use crate::wire::lane::TargetHash;

pub(crate) struct TellLanes {
    lanes: Box<[TellLane]>,
    /// Made for the first tell, because many peers get none.
    placements: OnceLock<Box<Placements>>,
    moves: Mutex<Moves>,
}

/// A tell, and the lane that was chosen for it. The lane refuses it with [`Refused::Moved`] if another thread has outdated the choice.
pub(crate) struct Routed<'a> {
    all: &'a TellLanes,
    tell: &'a RemoteTellRef<'a>,
    target: TargetHash,
    pub(crate) lane: u8,
    /// Whether no lane was idle, so that a target which is free to move may join other targets.
    may_share: bool,
    sighting: Option<Sighting<'a>>,
}

/// Keeps a target in its lane while a sender waits there, so that later senders queue behind that one.
pub(crate) struct Pinned<'a> {
    pub(crate) routed: Routed<'a>,
    entry: &'a Entry,
}

impl FromIterator<TellLane> for TellLanes {
    fn from_iter<I: IntoIterator<Item = TellLane>>(lanes: I) -> Self {
        Self {
            lanes: lanes.into_iter().collect(),
            placements: OnceLock::new(),
            moves: Mutex::default(),
        }
    }
}

impl Deref for TellLanes {
    type Target = [TellLane];

    fn deref(&self) -> &[TellLane] {
        &self.lanes
    }
}

impl TellLanes {
    /// Chooses a lane, and lets `push` add the tell to it.
    #[inline]
    pub(crate) fn push(
        &self,
        tell: &RemoteTellRef<'_>,
        mut push: impl FnMut(&TellLane, &Routed<'_>) -> Result<Pushed, Refused>,
    ) -> Result<Pushed, Refused> {
        loop {
            let routed = self.route(tell);
            match push(routed.tell_lane(), &routed) {
                Err(Refused::Moved) => {}
                pushed => return pushed,
            }
        }
    }

    /// Chooses a lane for a sender that may have to wait.
    pub(crate) fn pin<'a>(&'a self, tell: &'a RemoteTellRef<'a>) -> Pinned<'a> {
        loop {
            let routed = self.route(tell);
            if let Some(entry) =
                routed.tell_lane().locked(|is_empty| routed.bind(is_empty, Intent::Wait))
            {
                return Pinned { routed, entry };
            }
        }
    }

    #[inline(always)]
    pub(crate) fn route<'a>(&'a self, tell: &'a RemoteTellRef<'a>) -> Routed<'a> {
        let target = TargetHash::of(tell.target_path.as_bytes());
        let sighting = self.placements().find_busy(target, self);
        let (lane, may_share) = match sighting {
            Some(sighting) => (sighting.lane(), false),
            None => self.choose(target),
        };
        Routed { all: self, tell, target, lane, may_share, sighting }
    }

    /// The lane of a target that does not seem busy, and whether it may join other targets there.
    fn choose(&self, target: TargetHash) -> (u8, bool) {
        if let Some(lane) = self.placements().lane_of(target, self) {
            return (lane, false);
        }
        let (lane, load) = self.least_loaded(target);
        (lane, load != Load::IDLE)
    }

    /// Call this after each acknowledgement, and for each new connection.
    pub(crate) fn advance_moves(&self) {
        if let Some(placements) = self.placements.get() {
            self.moves.lock().advance(self, placements);
        }
    }

    /// See [`Moves::source_of`].
    pub(crate) fn source_of(&self, lane: usize) -> Option<(usize, u64)> {
        self.moves.lock().source_of(lane)
    }

    /// Lets each lane drop tells, and returns those of each lane. A moving target loses its newer tells only after its older ones.
    pub(crate) fn lose(&self, tells: impl Fn(&TellLane) -> Option<Loss>) -> Vec<(u8, Loss)> {
        let moves = self.moves.lock();
        let mut order = Vec::from_iter(0..self.len());
        order.sort_by_key(|&lane| moves.source_of(lane).is_some());
        let is_next = |lane: &usize| {
            moves.source_of(*lane).is_none_or(|(source, end)| self[source].positions().0 >= end)
        };
        order
            .into_iter()
            .filter(is_next)
            .filter_map(|lane| Some((lane as u8, tells(&self[lane])?)))
            .collect()
    }

    /// Begins at the lane that the target's hash prefers. So a target that meets no other always has the same lane.
    fn least_loaded(&self, target: TargetHash) -> (u8, Load) {
        let count = self.len() as u8;
        let first = target.preferred_lane(count);
        let mut least = (first, self[usize::from(first)].load());
        for lane in (first + 1..count).chain(0..first) {
            if least.1 == Load::IDLE {
                break;
            }
            let other = (lane, self[usize::from(lane)].load());
            least = std::cmp::min_by_key(least, other, |(_, load)| *load);
        }
        least
    }

    #[inline]
    fn placements(&self) -> &Placements {
        self.placements.get_or_init(Placements::new)
    }
}

impl<'a> Routed<'a> {
    #[inline]
    pub(crate) fn tell_lane(&self) -> &'a TellLane {
        &self.all.lanes[usize::from(self.lane)]
    }

    #[inline]
    fn bind(&self, is_empty: bool, intent: Intent) -> Option<&'a Entry> {
        let Self { all, target, lane, may_share, sighting, .. } = *self;
        let claimed = sighting.and_then(|sighting| sighting.claim(all, intent));
        claimed.or_else(|| all.placements().claim(target, all, lane, is_empty || may_share, intent))
    }
}

impl Claim for Routed<'_> {
    #[inline]
    fn tell(&self) -> &RemoteTellRef<'_> {
        self.tell
    }

    #[inline]
    fn claim(&self, number: u64, is_empty: bool) -> bool {
        self.bind(is_empty, Intent::Add(number)).is_some()
    }
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        self.routed.tell_lane().locked(|_| self.entry.end_wait());
    }
}
