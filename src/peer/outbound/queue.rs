//! The frames of one tell lane in memory. Has no lock and no clock of its own.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use super::chunk::Chunk;
use super::deferred::Deferred;
use super::pace::Pace;
use super::receipts::Receipts;
use super::{CHUNK, Loss, SMALL};
use crate::node_state::memory::QueueMemory;
use crate::telemetry::event::LostReason;
use crate::telemetry::stats::{LaneStats, Lost, Pairs};
use crate::wire::address::Incarnation;
use crate::wire::frame::{self, RemoteTellRef};

/// The size of an idle lane's first buffer. Each further one is twice as large, up to [`CHUNK`].
const FIRST_BLOCK: usize = 2 * 1024;

/// Small frames are first encoded into a buffer of this size, which stays in the processor's nearest cache.
/// They are copied to the lane's block together. Another core last read the block's memory, so writing to it
/// delays the unlock. With many lanes in turn, that would happen once or twice per tell.
const STAGE: usize = 1024;

/// Frames up to this length are small.
const STAGED: usize = 256;

/// Room for chunks that an empty lane keeps.
const FEW_CHUNKS: usize = 8;

/// How many marks a lane keeps for the time after which tells expire.
pub(super) const MARKS: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// All chunks from `acked` on, in order. The newest frames are still in `tail` and `staged`.
    pub(super) chunks: VecDeque<Chunk>,
    tail: BytesMut,
    tail_frames: u64,
    /// The newest small frames, which are copied to `tail` together: see [`STAGE`].
    staged: BytesMut,
    staged_frames: u64,
    block: usize,
    /// Frames that the peer acknowledged before the current writer took them. This happens when the peer dialled a new
    /// connection, and went on receiving over the old one. The writer must still send them, and first, because the
    /// receiver numbers frames by counting. The budgets no longer count them. They fit into a stream's window or two.
    pub(super) overtaken: VecDeque<Chunk>,
    /// The index of the first chunk that the current writer has not taken.
    pub(super) cursor: usize,
    /// How many bytes the chunks before `cursor` have.
    pub(super) taken: usize,
    /// Frames before this number belong to an earlier record of the peer, and to its statistics.
    first: u64,
    pub(super) acked: u64,
    /// Frames before this number were sent over a connection.
    pub(super) sent: u64,
    pub(super) next: u64,
    /// How many bytes the lane holds, from `acked` on.
    pub(super) held: usize,
    /// How many bytes the shared budgets have granted. The lane's own [`CHUNK`] comes on top.
    pub(super) granted: usize,
    pub(super) memory: QueueMemory,
    pub(super) deferred: Deferred,
    pub(super) deferred_memory: QueueMemory,
    /// Times, each with the value of `next` at that time. They tell how old the pending tells are.
    pub(super) marks: VecDeque<(Instant, u64)>,
    pub(super) writer: Writer,
    /// Since when the peer counts as away, while there is no writer.
    pub(super) away_since: Option<Instant>,
    /// Counts the writers. A writer with an older number gets nothing more.
    pub(super) epoch: u64,
    pub(super) closed: bool,
    /// Whether the writer gets nothing, because the peer's process seems to be dead.
    pub(super) is_paused: bool,
    /// Whether tells are refused because the peer is quarantined.
    pub(super) quarantined: bool,
    /// How many tells the handler of the peer's present incarnation has failed on.
    pub(super) failed: Lost,
    /// How many of them are counted as lost already.
    failed_noted: Lost,
    pub(super) pace: Pace,
    pub(super) receipts: Receipts,
    pub(super) returned: super::returned::Returned,
    pub(super) totals: Totals,
    /// The pairs of incarnations before the current one.
    pub(super) pairs: Pairs,
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) accepted_bytes: u64,
    /// Tells that count as accepted and lost, but got no sequence number.
    pub(super) unqueued_frames: u64,
    pub(super) acked_frames: u64,
    pub(super) acked_bytes: u64,
    pub(super) lost: [Lost; LostReason::ALL.len()],
    pub(super) refused_full: u64,
    pub(super) resent: u64,
}

/// What the peer knows of a lane that has no pending tells.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Numbering {
    next: u64,
    /// The peer's acknowledgements repeat this total.
    failed: Lost,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Writer {
    #[default]
    None,
    Waiting,
    /// It takes the next chunk soon, and is woken only for a tell that somebody waits for.
    Pausing,
    Busy,
}

impl Queue {
    pub(super) fn new() -> Self {
        Self { block: FIRST_BLOCK, ..Self::default() }
    }

    /// `None` if the lane was never used.
    pub(super) fn numbering(&self) -> Option<Numbering> {
        (self.next > 0).then_some(Numbering { next: self.next, failed: self.failed_noted })
    }

    /// The lane must be unused.
    pub(super) fn continue_at(&mut self, Numbering { next, failed }: Numbering) {
        (self.first, self.acked, self.sent, self.next) = (next, next, next, next);
        (self.failed, self.failed_noted) = (failed, failed);
    }

    /// Notes that everything accepted so far was accepted before `now`. Keeps enough marks to tell which tells
    /// are `age` old.
    pub(super) fn mark(&mut self, now: Instant, age: Duration) {
        while self.marks.pop_front_if(|(_, next)| *next <= self.acked).is_some() {}
        // Of the marks that are at least `age` old, only the latest matters.
        while self.marks.get(1).is_some_and(|&(at, _)| now.saturating_duration_since(at) >= age) {
            self.marks.pop_front();
        }
        let due = self.marks.back().is_none_or(|&(at, next)| {
            next < self.next && now.saturating_duration_since(at) >= age / MARKS
        });
        if self.next > self.acked && due {
            self.marks.push_back((now, self.next));
        }
    }

    /// Takes the next chunk for the writer, and the sequence number after its last frame. Joins small chunks.
    pub(super) fn take(&mut self) -> Option<(u64, Bytes)> {
        if let Some(chunk) = self.overtaken.pop_front() {
            return Some((chunk.first + chunk.frames, chunk.bytes));
        }
        let first = self.chunks.get(self.cursor)?;
        let (mut end, bytes) = (first.first + first.frames, first.bytes.clone());
        self.cursor += 1;
        self.taken += bytes.len();
        let fits = |len: usize, next: &Chunk| len + next.bytes.len() <= CHUNK;
        match self.chunks.get(self.cursor) {
            Some(next) if bytes.len() < SMALL && fits(bytes.len(), next) => {}
            _ => return Some((end, bytes)),
        }
        let mut together = BytesMut::from(&bytes[..]);
        while let Some(next) = self.chunks.get(self.cursor).filter(|c| fits(together.len(), c)) {
            together.extend_from_slice(&next.bytes);
            end = next.first + next.frames;
            self.cursor += 1;
        }
        self.taken += together.len() - bytes.len();
        Some((end, together.freeze()))
    }

    /// The frames from the oldest pending tell on, or some of them.
    pub(super) fn oldest_frames(&mut self) -> Option<Bytes> {
        self.seal();
        Some(self.deferred.first().or(self.chunks.front())?.bytes.clone())
    }

    pub(super) fn is_away_for(&self, now: Instant, age: Duration) -> bool {
        self.away_since.is_none_or(|at| now.saturating_duration_since(at) >= age)
    }

    /// The sequence number of the oldest pending tell, or else of the next one.
    pub(super) fn first_pending(&self) -> u64 {
        self.deferred.first().map_or(self.acked, |chunk| chunk.first)
    }

    /// How many bytes the writer has not taken yet.
    pub(super) fn unsent(&self) -> usize {
        self.held - self.taken
    }

    /// All frames before the returned number were accepted at least `age` ago, as far as the marks tell.
    pub(super) fn accepted_before(&self, now: Instant, age: Duration) -> u64 {
        let old = |&&(at, _): &&(Instant, u64)| now.saturating_duration_since(at) >= age;
        self.marks.iter().take_while(old).last().map_or(self.acked, |&(_, next)| next)
    }

    pub(super) fn stats(&self) -> LaneStats {
        // Chunks are sent as a whole, so this counts whole chunks. Acknowledged frames have been cut off
        // already.
        let taken = self.chunks.partition_point(|chunk| chunk.first < self.sent);
        let in_flight_bytes: usize =
            self.chunks.range(..taken).map(|chunk| chunk.bytes.len()).sum();
        let deferred = self.deferred.total();
        LaneStats {
            accepted_frames: self.next - self.first + self.totals.unqueued_frames,
            accepted_bytes: self.totals.accepted_bytes,
            acknowledged_frames: self.totals.acked_frames,
            acknowledged_bytes: self.totals.acked_bytes,
            lost: self.totals.lost,
            queued_frames: self.next - self.sent,
            queued_bytes: (self.held - in_flight_bytes) as u64,
            in_flight_frames: self.sent - self.acked + deferred.frames,
            in_flight_bytes: in_flight_bytes as u64 + deferred.bytes,
            refused_full: self.totals.refused_full,
            resent_frames: self.totals.resent,
            // The driver knows these two.
            stuck_for: None,
            stuck_episodes: 0,
        }
    }

    /// Gives up the deferred frames, and the others before `next`.
    pub(super) fn lose(&mut self, next: u64, reason: LostReason) -> Option<Loss> {
        let sent_end = self.sent;
        self.receipts.settle(next, Err(reason), self.sent);
        let mut chunks = Vec::new();
        let mut kept = std::mem::take(&mut self.deferred);
        let deferred = kept.settle(0..self.acked, |frames| chunks.push(frames));
        let Lost { mut frames, mut bytes } = deferred;
        let (mut sent, mut recalled) = (frames, Lost::default());
        self.take_before(next, |gone, _| {
            kept.on_loss(&gone);
            if gone.is_recalled {
                recalled.frames += gone.frames;
                recalled.bytes += gone.bytes.len() as u64;
                return;
            }
            frames += gone.frames;
            bytes += gone.bytes.len() as u64;
            sent += gone.end().min(sent_end).saturating_sub(gone.first);
            chunks.push(gone.bytes);
        });
        self.deferred = kept;
        self.totals.acked_frames += recalled.frames;
        self.totals.acked_bytes += recalled.bytes;
        let lost = &mut self.totals.lost[reason as usize];
        lost.frames += frames;
        lost.bytes += bytes;
        (frames > 0).then_some(Loss { frames, bytes, reason, cause: None, sent, chunks })
    }

    /// Counts as lost what the peer's handler has failed on. `frames` and `bytes` were acknowledged just now;
    /// returns how much of that is lost.
    pub(super) fn note_failed(&mut self, frames: u64, bytes: u64) -> Lost {
        // Failed tells beyond `frames` were counted as lost already, when this node gave them up.
        let noted = std::mem::replace(&mut self.failed_noted, self.failed);
        let new = Lost {
            frames: self.failed.frames.saturating_sub(noted.frames).min(frames),
            bytes: self.failed.bytes.saturating_sub(noted.bytes).min(bytes),
        };
        let lost = &mut self.totals.lost[LostReason::HandlerFailed as usize];
        lost.frames += new.frames;
        lost.bytes += new.bytes;
        new
    }

    /// Begins anew for another instance of the peer, with this `incarnation`. Frames that were sent to the old
    /// one are lost; the others go to the new one. For the first instance nothing is lost.
    pub(super) fn restart(&mut self, incarnation: Incarnation) -> Option<Loss> {
        let loss = self.lose(self.sent, LostReason::PeerRestarted);
        self.pace.confirmed = self.pace.written;
        (self.failed, self.failed_noted) = Default::default();
        let mut pairs = std::mem::take(&mut self.pairs);
        pairs.begin(incarnation, || self.stats());
        self.pairs = pairs;
        loss
    }

    /// Appends so many encoded `frames` as a chunk of their own.
    pub(super) fn append_encoded(&mut self, frames: u64, bytes: Bytes) {
        self.seal();
        self.chunks.push_back(Chunk::new(self.next, frames, bytes));
        self.next += frames;
    }

    /// Appends the frame of a tell. It is `len` bytes long with its prefix, and `frame_len` bytes without.
    pub(super) fn append(&mut self, tell: &RemoteTellRef<'_>, frame_len: u32, len: usize) {
        debug_assert!(len < SMALL, "a large frame must be encoded outside the lane's lock");
        if len > STAGED || self.staged.len() + len > STAGE {
            self.unstage();
        }
        if len > STAGED {
            self.make_room(len);
            frame::encode_tell(tell, frame_len, &mut self.tail);
            self.tail_frames += 1;
        } else {
            if self.staged.capacity() == 0 {
                self.staged = BytesMut::with_capacity(STAGE);
            }
            frame::encode_tell(tell, frame_len, &mut self.staged);
            self.staged_frames += 1;
        }
        self.next += 1;
    }

    fn unstage(&mut self) {
        if self.staged_frames > 0 {
            self.make_room(self.staged.len());
            self.tail.extend_from_slice(&self.staged);
            self.tail_frames += std::mem::take(&mut self.staged_frames);
            self.staged.clear();
        }
    }

    /// Makes room in `tail` for `len` more bytes. The blocks grow while the lane is busy.
    fn make_room(&mut self, len: usize) {
        if self.tail.len() + len > CHUNK {
            self.end_chunk();
        }
        if self.tail.capacity() - self.tail.len() >= len {
            return;
        }
        // Ends the chunk first, so that its encoded bytes need not be copied.
        self.end_chunk();
        self.tail = BytesMut::with_capacity(len.max(self.block));
        self.block = (self.block * 2).min(CHUNK);
    }

    /// Ends the chunk that is being filled, and includes the staged frames.
    pub(super) fn seal(&mut self) {
        self.unstage();
        self.end_chunk();
    }

    fn end_chunk(&mut self) {
        if self.tail_frames > 0 {
            let frames = std::mem::take(&mut self.tail_frames);
            let bytes = self.tail.split().freeze();
            let first = self.next - self.staged_frames - frames;
            self.chunks.push_back(Chunk::new(first, frames, bytes));
        }
    }

    /// Splits chunks so that one begins at frame `at`, which must not be acknowledged yet.
    pub(super) fn split_at(&mut self, at: u64) {
        self.seal();
        let index = self.chunks.partition_point(|chunk| chunk.first + chunk.frames <= at);
        let Some(chunk) = self.chunks.get_mut(index) else { return };
        if chunk.first < at {
            let head = chunk.split_to(at);
            self.chunks.insert(index, head);
            if self.cursor > index {
                self.cursor += 1;
            }
        }
    }

    /// Notes that all frames before `next` are acknowledged. Returns how many of them are newly so and not deferred, and
    /// their bytes.
    pub(super) fn acknowledge(&mut self, next: u64) -> (u64, u64) {
        self.pace.confirmed = self.pace.confirmed.max(next);
        let mut overtaken = std::mem::take(&mut self.overtaken);
        let mut returned = std::mem::take(&mut self.returned);
        let has_writer = self.writer != Writer::None;
        let mut deferred = std::mem::take(&mut self.deferred);
        let before = deferred.total();
        let (frames, bytes) = self.take_before(next, |gone, was_taken| {
            returned.on_ack(&gone);
            deferred.on_ack(&gone);
            if has_writer && !was_taken {
                overtaken.push_back(gone);
            }
        });
        let after = deferred.total();
        (self.overtaken, self.returned, self.deferred) = (overtaken, returned, deferred);
        (frames - (after.frames - before.frames), bytes - (after.bytes - before.bytes))
    }

    /// Removes all frames before `next`. Passes each chunk to `keep`, and whether the writer has taken it.
    /// Returns how many frames there were, and their bytes.
    fn take_before(&mut self, next: u64, mut keep: impl FnMut(Chunk, bool)) -> (u64, u64) {
        let (mut frames, mut bytes) = (0, 0);
        if next > self.next - self.staged_frames - self.tail_frames {
            self.seal();
        }
        while let Some(chunk) = self.chunks.front_mut() {
            if chunk.first >= next {
                break;
            }
            let was_taken = self.cursor > 0;
            let gone = if chunk.first + chunk.frames <= next {
                self.cursor = self.cursor.saturating_sub(1);
                self.chunks.pop_front()
            } else {
                Some(chunk.split_to(next))
            };
            let Some(gone) = gone else { break };
            if was_taken {
                self.taken -= gone.bytes.len();
            }
            frames += gone.frames;
            bytes += gone.bytes.len();
            keep(gone, was_taken);
        }
        self.held -= bytes;
        self.acked = self.acked.max(next);
        self.sent = self.sent.max(self.acked);
        if self.held == 0 {
            // An idle lane keeps almost no memory.
            (self.tail, self.staged) = (BytesMut::new(), BytesMut::new());
            self.block = FIRST_BLOCK;
            self.chunks.shrink_to(FEW_CHUNKS);
        }
        (frames, bytes as u64)
    }
}
