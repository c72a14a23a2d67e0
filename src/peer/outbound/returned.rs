//! Picks out the acknowledged tells for which no handler ran, so that they come back as dead letters.

use std::collections::VecDeque;
use std::ops::Range;

use super::chunk::Chunk;
use super::{Cause, Loss};
use crate::telemetry::event::LostReason;

/// Beyond so many runs, a peer's reasons are not kept unless they repeat.
const MAX_CAUSES: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct Returned {
    /// Ascending sequence numbers of tells in flight.
    runs: VecDeque<(Range<u64>, Cause)>,
    losses: Vec<Loss>,
}

impl Returned {
    /// The peer names a run. It may repeat itself, or say anything.
    pub(super) fn add(&mut self, (first, end): (u64, u64), cause: Cause, in_flight: Range<u64>) {
        self.forget_before(in_flight.start);
        let (least, last_cause) = self
            .runs
            .back()
            .map_or((in_flight.start, None), |(run, cause)| (run.end, cause.clone()));
        let cause = if cause == last_cause {
            last_cause
        } else {
            cause.filter(|_| self.runs.len() < MAX_CAUSES)
        };
        let run = first.max(least)..end.min(in_flight.end);
        self.runs.extend((!run.is_empty()).then_some((run, cause)));
    }

    /// Keeps the unhandled tells of a chunk that is acknowledged.
    pub(super) fn on_ack(&mut self, chunk: &Chunk) {
        let end = chunk.first + chunk.frames;
        self.forget_before(chunk.first);
        let mut rest = None;
        for (run, cause) in self.runs.iter().take_while(|(run, _)| run.start < end) {
            let rest = rest.get_or_insert_with(|| chunk.clone());
            rest.split_to(run.start.max(rest.first));
            let Chunk { frames, bytes, .. } = rest.split_to(run.end.min(end));
            let (reason, cause, len) =
                (LostReason::HandlerFailed, cause.clone(), bytes.len() as u64);
            self.losses.push(Loss {
                frames,
                bytes: len,
                reason,
                cause,
                sent: frames,
                chunks: vec![bytes],
            });
        }
        self.forget_before(end);
    }

    pub(super) fn take(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.losses)
    }

    fn forget_before(&mut self, number: u64) {
        let over = self.runs.partition_point(|(run, _)| run.end <= number);
        if over > 0 {
            self.runs.drain(..over);
            self.runs.shrink_to(4 * self.runs.len());
        }
    }
}
