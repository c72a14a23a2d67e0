//! Remembers in which lane each target has unhandled tells. A target must stay in that lane, because lanes have no order among each
//! other. A target without such tells is free to move, as a flowlet is free to take another path.
//!
//! The table has a fixed size, and is set-associative like CAKE's flow table. If a target's set is full, the target shares an entry,
//! and with it a lane. The table has 512 entries for each peer, which take 8 KiB. With a few busy targets, two of them share an entry
//! with a probability of 1 in 2^38. With hundreds of busy targets, that rises to at most 1 in 512.
//!
//! An entry is *live* while its last tell is unhandled, or a sender waits to add one. A live entry changes only under the lock of its
//! lane, so a tell to a busy target takes no further lock. Making an entry live also takes the table's lock, after the lane's.

use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::sync::atomic::{AtomicU32, AtomicU64};

use super::TellLane;
use crate::util::sync::Mutex;
use crate::wire::lane::TargetHash;

const SETS: usize = 64;
const ENTRIES_PER_SET: usize = 8;

pub(super) struct Placements {
    sets: [[Entry; ENTRIES_PER_SET]; SETS],
    placing: Mutex<()>,
}

#[derive(Default)]
pub(super) struct Entry {
    /// The bits of a [`Placement`].
    placement: AtomicU64,
    /// A part of the hash of the target that has made it live.
    tag: AtomicU32,
    waiting_senders: AtomicU32,
}

#[derive(Clone, Copy)]
pub(super) struct EntryId(usize);

#[derive(Clone, Copy)]
struct Placement {
    lane: u8,
    /// Whether targets with other tags use the entry too.
    is_shared: bool,
    /// The sequence number after its last tell.
    end: u64,
}

/// A live entry that holds a target, as a sender saw it without a lock.
#[derive(Clone, Copy)]
pub(super) struct Sighting<'a> {
    entry: &'a Entry,
    bits: u64,
}

/// What a sender is about to do in a lane.
#[derive(Clone, Copy)]
pub(super) enum Intent {
    /// Adds the tell with this sequence number.
    Add(u64),
    /// Waits for capacity, until [`Entry::end_wait`].
    Wait,
}

impl Placement {
    #[inline]
    fn from_bits(bits: u64) -> Self {
        Self { lane: (bits & 0xf) as u8, is_shared: bits & 0x10 != 0, end: bits >> 5 }
    }

    #[inline]
    fn to_bits(self) -> u64 {
        u64::from(self.lane) | u64::from(self.is_shared) << 4 | self.end << 5
    }
}

impl<'a> Sighting<'a> {
    #[inline]
    pub(super) fn lane(self) -> u8 {
        Placement::from_bits(self.bits).lane
    }

    #[inline]
    fn has_unhandled_tells(self, lanes: &[TellLane]) -> bool {
        Placement::from_bits(self.bits).end > lanes[usize::from(self.lane())].handled()
    }

    /// [Claims](Placements::claim) the entry without another search, if it is unchanged and so has been live ever since. The caller
    /// holds the lock of its lane.
    #[inline]
    pub(super) fn claim(self, lanes: &[TellLane], intent: Intent) -> Option<&'a Entry> {
        (self.entry.bits() == self.bits && self.has_unhandled_tells(lanes))
            .then(|| self.entry.apply(Placement::from_bits(self.bits), intent))
    }
}

impl Entry {
    #[inline]
    fn bits(&self) -> u64 {
        self.placement.load(Acquire)
    }

    /// Its placement, if it is live.
    #[inline]
    fn live(&self, lanes: &[TellLane]) -> Option<Placement> {
        loop {
            let bits = self.bits();
            let placement = Placement::from_bits(bits);
            if placement.end > lanes[usize::from(placement.lane)].handled()
                || self.waiting_senders.load(Acquire) > 0
            {
                return Some(placement);
            }
            // Otherwise a tell was added between these reads.
            if self.bits() == bits {
                return None;
            }
        }
    }

    #[inline]
    fn apply(&self, mut placement: Placement, intent: Intent) -> &Self {
        if let Intent::Add(number) = intent {
            placement.end = number + 1;
        }
        self.placement.store(placement.to_bits(), Release);
        if let Intent::Wait = intent {
            self.waiting_senders.fetch_add(1, AcqRel);
        }
        self
    }

    /// Call this under the lane's lock.
    pub(super) fn end_wait(&self) {
        self.waiting_senders.fetch_sub(1, AcqRel);
    }
}

impl Placements {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            sets: std::array::from_fn(|_| Default::default()),
            placing: Mutex::new(()),
        })
    }

    /// The target's tag, and the entries of its set. The first is the one that it shares if the set is full.
    #[inline]
    fn set_of(&self, TargetHash(hash): TargetHash) -> (u32, impl Iterator<Item = &Entry> + Clone) {
        let (tag, set) = (hash as u32, &self.sets[(hash >> 32) as usize % SETS]);
        let first = tag as usize % ENTRIES_PER_SET;
        (tag, (first..first + ENTRIES_PER_SET).map(|n| &set[n % ENTRIES_PER_SET]))
    }

    /// A shortcut for the usual cases: the target's own entry has unhandled tells, or it has none and the shared one has.
    #[inline(always)]
    pub(super) fn find_busy(&self, target: TargetHash, lanes: &[TellLane]) -> Option<Sighting<'_>> {
        let (tag, mut entries) = self.set_of(target);
        let sight = |entry| Sighting { entry, bits: Entry::bits(entry) };
        let has_tag = |entry: &Entry| entry.tag.load(Acquire) == tag;
        // Each placement is read before the tags, and those before `handled`. So a live entry has not passed to another target in
        // between, and while the first is shared, the target gets no entry of its own.
        let first = sight(entries.next()?);
        let found = if has_tag(first.entry) {
            first
        } else if let Some(own) = entries.find(|entry| has_tag(entry)) {
            Some(sight(own)).filter(|own| has_tag(own.entry))?
        } else {
            Some(first).filter(|first| Placement::from_bits(first.bits).is_shared)?
        };
        found.has_unhandled_tells(lanes).then_some(found)
    }

    /// The live entry that holds the target. It is certain only under the lock of that entry's lane, or of the table.
    fn find(&self, target: TargetHash, lanes: &[TellLane]) -> Option<(&Entry, Placement)> {
        let (tag, mut entries) = self.set_of(target);
        let has_tag = |entry: &Entry| entry.tag.load(Acquire) == tag;
        for entry in entries.clone().filter(|entry| has_tag(entry)) {
            // Another target may have taken the entry meanwhile.
            if let Some(placement) = entry.live(lanes).filter(|_| has_tag(entry)) {
                return Some((entry, placement));
            }
        }
        let first = entries.next()?;
        Some((first, first.live(lanes).filter(|placement| placement.is_shared)?))
    }

    /// The lane that the target has to use; `None` if it may use any. Only [`claim`](Self::claim) makes that certain.
    pub(super) fn lane_of(&self, target: TargetHash, lanes: &[TellLane]) -> Option<u8> {
        let found = self.find(target, lanes).map(|(_, placement)| placement);
        Some(found.or_else(|| self.vacancy(target, lanes).1)?.lane)
    }

    /// A free entry of the target's set, or else the one to share and its placement.
    fn vacancy(&self, target: TargetHash, lanes: &[TellLane]) -> (&Entry, Option<Placement>) {
        let mut entries = self.set_of(target).1.map(|entry| (entry, entry.live(lanes)));
        let first = entries.next().expect("a set has entries");
        first.1.and_then(|_| entries.find(|(_, live)| live.is_none())).unwrap_or(first)
    }

    /// Binds the target to `lane`, whose lock the caller holds. Fails if it is bound to another lane, or if it is free and the lane is not
    /// `open` to new targets.
    pub(super) fn claim(
        &self,
        target: TargetHash,
        lanes: &[TellLane],
        lane: u8,
        open: bool,
        intent: Intent,
    ) -> Option<&Entry> {
        // An entry that was free a moment ago can show its former lane together with the waiting sender of its new one.
        if let Some((entry, placement)) = self.find(target, lanes)
            && placement.lane == lane
            && placement.end > lanes[usize::from(lane)].handled()
        {
            return Some(entry.apply(placement, intent));
        }
        self.place(target, lanes, lane, open, intent)
    }

    pub(super) fn entry(&self, EntryId(n): EntryId) -> &Entry {
        &self.sets.as_flattened()[n]
    }

    /// An entry that can leave a lane which it shares with others, and that lane. It is the one with the newest tell.
    pub(super) fn find_sharing(
        &self,
        lanes: &[TellLane],
        may_leave: impl Fn(usize) -> bool,
    ) -> Option<(EntryId, usize)> {
        let mut found = vec![(0, None); lanes.len()];
        for (n, entry) in self.sets.as_flattened().iter().enumerate() {
            let Some(Placement { lane, end, .. }) = entry.live(lanes) else { continue };
            let (count, newest) = &mut found[usize::from(lane)];
            let movable = (entry.waiting_senders.load(Acquire) == 0).then_some((end, n));
            (*count, *newest) = (*count + 1, movable.max(*newest));
        }
        let mut shared = found
            .into_iter()
            .enumerate()
            .filter(|(lane, (count, _))| *count > 1 && may_leave(*lane));
        shared.find_map(|(lane, (_, newest))| Some((EntryId(newest?.1), lane)))
    }

    /// Moves an entry between two lanes whose locks the caller holds, and keeps it live until [`Entry::end_wait`]. Returns the sequence
    /// number after its last tell in the old lane.
    pub(super) fn relocate(
        &self,
        id: EntryId,
        lanes: &[TellLane],
        from: usize,
        to: usize,
    ) -> Option<u64> {
        let (_placing, entry) = (self.placing.lock(), self.entry(id));
        let old = entry.live(lanes).filter(|old| {
            usize::from(old.lane) == from && entry.waiting_senders.load(Acquire) == 0
        })?;
        entry.apply(Placement { lane: to as u8, end: 0, ..old }, Intent::Wait);
        Some(old.end)
    }

    #[cold]
    fn place(
        &self,
        target: TargetHash,
        lanes: &[TellLane],
        lane: u8,
        open: bool,
        intent: Intent,
    ) -> Option<&Entry> {
        let _placing = self.placing.lock();
        let (entry, placement) = match self.find(target, lanes) {
            Some(found) => found,
            None => match self.vacancy(target, lanes) {
                (entry, Some(placement)) => (entry, Placement { is_shared: true, ..placement }),
                (entry, None) if open => {
                    entry.tag.store(self.set_of(target).0, Release);
                    (entry, Placement { lane, is_shared: false, end: 0 })
                }
                _ => return None,
            },
        };
        (placement.lane == lane).then(|| entry.apply(placement, intent))
    }
}
