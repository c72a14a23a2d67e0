//! What happens to a lane's messages for actors: the peer defers and settles them, or their sender takes them back.

use std::ops::Range;

use bytes::Bytes;

use super::super::{Loss, Ticket};
use super::TellLane;
use crate::error::CallError;
use crate::telemetry::event::LostReason;
use crate::wire::control::Fate;
use crate::wire::mailbox;

impl TellLane {
    pub(crate) fn defer(&self, runs: Vec<Range<u64>>) {
        let q = &mut *self.queue.lock();
        runs.into_iter().for_each(|run| q.deferred.announce(run, q.acked..q.sent));
    }

    /// Ends the deferred tells in `runs`. Returns them if they are lost.
    pub(crate) fn settle(&self, runs: &[Range<u64>], fate: Fate) -> Option<Loss> {
        let mut q = self.queue.lock();
        let cause = CallError::of_fate(fate);
        let (mut frames, mut bytes, mut chunks) = (0, 0, Vec::new());
        for run in runs {
            let keep = |frame| chunks.extend(cause.is_some().then_some(frame));
            let settled = q.deferred.settle(run.clone(), keep);
            frames += settled.frames;
            bytes += settled.bytes;
        }
        let reason = LostReason::HandlerFailed;
        if cause.is_some() {
            q.totals.lost[reason as usize].frames += frames;
            q.totals.lost[reason as usize].bytes += bytes;
        } else {
            q.totals.acked_frames += frames;
            q.totals.acked_bytes += bytes;
        }
        self.freed(q);
        let cause = cause.map(Into::into);
        (!chunks.is_empty()).then_some(Loss { frames, bytes, reason, cause, sent: frames, chunks })
    }

    /// Gives up the deferred tells, because the process with their mailboxes has shut down.
    pub(crate) fn lose_deferred(&self) -> Option<Loss> {
        let q = self.queue.lock();
        self.lose(q.acked, LostReason::PeerRestarted, q)
    }

    pub(crate) fn take_tickets(&self) -> Vec<Ticket> {
        self.queue.lock().deferred.take_tickets()
    }

    /// Marks the frame with this `number` as withdrawn, unless it was sent. Returns whether it did.
    pub(crate) fn withdraw(&self, number: u64) -> bool {
        let mut q = self.queue.lock();
        if number < q.sent {
            return false;
        }
        q.split_at(number);
        q.split_at(number + 1);
        let Ok(index) = q.chunks.binary_search_by_key(&number, |chunk| chunk.first) else {
            return false;
        };
        q.chunks[index].bytes = withdrawn(&q.chunks[index].bytes);
        true
    }

    /// Passes each frame that was never sent to `take`. If that returns `true`, the frame is marked as withdrawn, and cannot be lost.
    pub(crate) fn recall(&self, take: &mut impl FnMut(&[u8]) -> bool) {
        let q = &mut *self.queue.lock();
        q.split_at(q.sent);
        let unsent = q.chunks.split_off(q.chunks.partition_point(|chunk| chunk.first < q.sent));
        for mut rest in unsent {
            while rest.frames > 0 {
                let mut frame = rest.split_to(rest.first + 1);
                if take(&frame.bytes) {
                    frame.bytes = withdrawn(&frame.bytes);
                    frame.is_recalled = true;
                }
                q.chunks.push_back(frame);
            }
        }
    }
}

fn withdrawn(frame: &[u8]) -> Bytes {
    let mut frame = frame.to_vec();
    mailbox::withdraw(&mut frame);
    frame.into()
}
