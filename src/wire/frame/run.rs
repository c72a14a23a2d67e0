//! Cuts the chunks of a stream into whole frames.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};

use super::FrameError;
use super::{PREFIX, frame_len, next_frame, target_of, whole_frames};
use crate::wire::lane::TargetHash;

/// Whole frames of one lane, in order.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    /// The frames with their length prefixes. No frame is split between two pieces.
    pub(crate) pieces: VecDeque<Bytes>,
    /// How many frames the pieces hold.
    pub(crate) frames: u64,
    /// The total length of the pieces in bytes.
    pub(crate) len: usize,
    /// The room for the first frame, if that is a large one.
    pub(crate) held: Option<Arc<dyn Debug + Send + Sync>>,
    /// The capacity for the other frames, if the node counts it.
    pub(crate) batch: Option<Arc<dyn Debug + Send + Sync>>,
}

impl Run {
    /// Copies small pieces into new memory. Call it for frames that may be kept for long, because an uncopied
    /// piece keeps all packets in memory that arrived together with it.
    pub(crate) fn compact(&mut self) {
        let small = |piece: &Bytes| piece.len() < LARGE_PIECE;
        let mut together =
            BytesMut::with_capacity(self.pieces.iter().filter(|p| small(p)).map(Bytes::len).sum());
        for piece in std::mem::take(&mut self.pieces) {
            if small(&piece) {
                together.extend_from_slice(&piece);
            } else {
                self.pieces.extend((!together.is_empty()).then(|| together.split().freeze()));
                self.pieces.push_back(piece);
            }
        }
        self.pieces.extend((!together.is_empty()).then(|| together.freeze()));
    }

    /// The targets of its tells. Consecutive tells to one target count once.
    pub(crate) fn targets(&self) -> impl Iterator<Item = TargetHash> {
        let frames = self.pieces.iter().flat_map(|piece| {
            let mut rest = &piece[..];
            std::iter::from_fn(move || next_frame(&mut rest))
        });
        let mut last = None;
        frames
            .filter_map(target_of)
            .filter(move |path| last.replace(*path) != Some(*path))
            .map(TargetHash::of)
    }

    /// Removes the first frames, `max` of them at most. Returns how many were removed.
    pub(crate) fn skip(&mut self, max: u64) -> Result<u64, FrameError> {
        let mut skipped = 0;
        while skipped < max {
            let Some(piece) = self.pieces.front_mut() else { break };
            let (frames, len) = whole_frames(piece, max - skipped)?;
            piece.advance(len);
            self.len -= len;
            skipped += frames;
            if piece.is_empty() {
                self.pieces.pop_front();
            } else if frames == 0 {
                break;
            }
        }
        self.frames -= skipped;
        Ok(skipped)
    }
}

/// Collects the chunks of one stream and returns their whole frames.
///
/// Whole frames are not copied out of a large chunk. A frame that is spread over several chunks is copied into
/// a buffer, and so are the frames of small chunks. The buffer grows with the bytes that have arrived. A length
/// prefix alone reserves at most [`CREDIT`] bytes.
#[derive(Debug, Default)]
pub(crate) struct FrameDecoder {
    /// Copied frames that are complete, and behind them the beginning of the next frame.
    gathered: BytesMut,
    /// How many bytes of `gathered` belong to complete frames.
    whole: usize,
    /// Whether to allocate only for bytes that have arrived, unless told to [`reserve`](Self::reserve).
    pub(crate) frugal: bool,
}

/// [`Run::compact`] does not copy a piece of this size or more. It is as large as a whole batch of packets, so
/// it keeps little else in memory.
const LARGE_PIECE: usize = 64 * 1024;

/// How many bytes the buffer reserves at most because a length prefix announces them.
pub(crate) const CREDIT: usize = 256 * 1024;

/// A longer frame gets no memory for bytes that have not arrived, except through [`FrameDecoder::buffer`].
const LARGE_FRAME: usize = 128 * 1024;

/// If a chunk has fewer bytes of whole frames than this, they are copied, because the chunk would keep more
/// memory than they need.
const WORTH_KEEPING: usize = 1024;

/// The buffer reserves at least this many bytes, so that many small frames share one block of memory.
const BLOCK: usize = 1024;

impl FrameDecoder {
    /// Takes all `chunks`, which are the next ones of the stream. Returns the frames that they complete, if
    /// any.
    pub(crate) fn push_all(&mut self, chunks: &mut Vec<Bytes>) -> Result<Option<Run>, FrameError> {
        let mut run = Run::default();
        let mut left: usize = chunks.iter().map(Bytes::len).sum();
        for mut chunk in chunks.drain(..) {
            let (credit, large) =
                if self.frugal { (left, 2 * BLOCK) } else { (CREDIT, LARGE_PIECE) };
            left -= chunk.len();
            if self.gathered.len() > self.whole {
                if !self.finish_frame(&mut chunk, credit, &mut run)? {
                    continue;
                }
                if self.whole >= large {
                    // Later frames get other memory, so that this is free when the large frame is handled.
                    self.seal(&mut run);
                    self.gathered = BytesMut::new();
                }
            }
            let (frames, len) = whole_frames(&chunk, u64::MAX)?;
            run.frames += frames;
            if len >= WORTH_KEEPING {
                self.seal(&mut run);
                run.len += len;
                run.pieces.push_back(chunk.split_to(len));
            } else {
                self.gather(&chunk.split_to(len), 0);
                self.whole += len;
            }
            if !chunk.is_empty() {
                // The reader sizes the buffer of a larger frame.
                let claimed = frame_len(&chunk)?.unwrap_or(PREFIX);
                let claimed = if claimed > LARGE_FRAME { left + chunk.len() } else { claimed };
                self.gather(&chunk, claimed.min(credit));
            }
        }
        self.seal(&mut run);
        if self.gathered.is_empty() {
            // Free the block. An idle lane would otherwise keep it.
            self.gathered = BytesMut::new();
        }
        Ok((run.frames > 0).then_some(run))
    }

    /// Gives the incomplete frame a buffer of exactly `len` bytes.
    pub(crate) fn reserve(&mut self, len: usize) {
        // `BytesMut::reserve` may allocate up to twice as much.
        let begun = std::mem::replace(&mut self.gathered, BytesMut::with_capacity(len));
        self.gathered.extend_from_slice(&begun);
    }

    /// The buffer of the incomplete frame, between two calls of [`push_all`](Self::push_all).
    pub(crate) fn buffer(&mut self) -> &mut BytesMut {
        &mut self.gathered
    }

    /// How many bytes of an incomplete frame have arrived.
    pub(crate) fn pending(&self) -> usize {
        self.gathered.len() - self.whole
    }

    /// The full length of the incomplete frame, with its length prefix. `None` if there is no such frame, or
    /// its prefix is incomplete too.
    pub(crate) fn claimed(&self) -> Result<Option<usize>, FrameError> {
        frame_len(&self.gathered[self.whole..])
    }

    /// Moves the missing bytes of the incomplete frame from `chunk` into the buffer. Returns `false` if the
    /// frame is still incomplete.
    fn finish_frame(
        &mut self,
        chunk: &mut Bytes,
        credit: usize,
        run: &mut Run,
    ) -> Result<bool, FrameError> {
        loop {
            // The first round may only complete the length prefix.
            let begun = &self.gathered[self.whole..];
            let known = frame_len(begun)?;
            let missing = known.unwrap_or(PREFIX) - begun.len();
            let part = chunk.split_to(missing.min(chunk.len()));
            self.gather(&part, missing.min(credit));
            if part.len() < missing {
                return Ok(false);
            }
            if known.is_some() {
                self.whole = self.gathered.len();
                run.frames += 1;
                return Ok(true);
            }
        }
    }

    /// Appends `bytes`. If the buffer has to grow, it reserves room for `expected` bytes.
    fn gather(&mut self, bytes: &[u8], expected: usize) {
        if self.gathered.capacity() - self.gathered.len() < bytes.len() {
            self.gathered.reserve(bytes.len().max(expected).max(BLOCK));
        }
        self.gathered.extend_from_slice(bytes);
    }

    /// Moves the complete frames from the buffer into `run`.
    fn seal(&mut self, run: &mut Run) {
        let whole = std::mem::take(&mut self.whole);
        if whole > 0 {
            run.len += whole;
            run.pieces.push_back(self.gathered.split_to(whole).freeze());
        }
    }
}
