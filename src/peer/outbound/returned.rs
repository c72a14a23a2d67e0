//! Picks out the acknowledged tells for which no handler ran, so that they come back as dead letters.

use std::collections::VecDeque;
use std::ops::Range;

use super::Loss;
use super::queue::Chunk;
use crate::event::LostReason;

#[derive(Debug, Default)]
pub(super) struct Returned {
    /// Ascending sequence numbers of tells in flight.
    runs: VecDeque<Range<u64>>,
    loss: Option<Loss>,
}

impl Returned {
    /// The peer names a run. It may repeat itself, or say anything.
    pub(super) fn add(&mut self, (first, end): (u64, u64), in_flight: Range<u64>) {
        self.forget_before(in_flight.start);
        let least = self.runs.back().map_or(in_flight.start, |last| last.end);
        let run = first.max(least)..end.min(in_flight.end);
        self.runs.extend((!run.is_empty()).then_some(run));
    }

    /// Keeps the unhandled tells of a chunk that is acknowledged.
    pub(super) fn on_ack(&mut self, chunk: &Chunk) {
        let end = chunk.first + chunk.frames;
        self.forget_before(chunk.first);
        let mut rest = None;
        for run in self.runs.iter().take_while(|run| run.start < end) {
            let rest = rest.get_or_insert_with(|| chunk.clone());
            rest.split_to(run.start.max(rest.first));
            let Chunk { frames, bytes, .. } = rest.split_to(run.end.min(end));
            let (reason, chunks) = (LostReason::HandlerFailed, Vec::new());
            let loss =
                self.loss.get_or_insert(Loss { frames: 0, bytes: 0, reason, sent: 0, chunks });
            (loss.frames, loss.sent) = (loss.frames + frames, loss.sent + frames);
            loss.bytes += bytes.len() as u64;
            loss.chunks.push(bytes);
        }
        self.forget_before(end);
    }

    pub(super) fn take(&mut self) -> Option<Loss> {
        self.loss.take()
    }

    fn forget_before(&mut self, number: u64) {
        let over = self.runs.partition_point(|run| run.end <= number);
        if over > 0 {
            self.runs.drain(..over);
            self.runs.shrink_to(4 * self.runs.len());
        }
    }
}
