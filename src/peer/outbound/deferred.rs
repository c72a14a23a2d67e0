//! The acknowledged tells of one lane that still wait in the peer's mailboxes. They are pending until the peer settles them, but
//! take no part of the lane's budget, so that a slow actor holds up no other target.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::SMALL;
use super::chunk::Chunk;
use super::ticket::{Ticket, frames_in_mailbox};
use crate::telemetry::stats::Lost;
use crate::util::runs::Runs;
use crate::wire::lane::TargetHash;

#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// The unacknowledged tells that the peer has deferred.
    announced: Runs,
    /// The unacknowledged tells that count in a window, in ascending order.
    in_windows: VecDeque<(Range<u64>, TargetHash)>,
    /// The frames and their window, by the sequence number after their last one.
    kept: BTreeMap<u64, (Chunk, Option<TargetHash>)>,
    total: Lost,
    /// For the tells that are settled, until the outboxes take them.
    tickets: Vec<Ticket>,
}

impl Deferred {
    pub(super) fn count_in_window(&mut self, tells: Range<u64>, target: TargetHash) {
        match self.in_windows.back_mut() {
            Some((run, last)) if run.end == tells.start && *last == target => run.end = tells.end,
            _ => self.in_windows.push_back((tells, target)),
        }
    }

    pub(super) fn take_tickets(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.tickets)
    }

    pub(super) fn total(&self) -> Lost {
        self.total
    }

    /// The oldest tells.
    pub(super) fn first(&self) -> Option<&Chunk> {
        self.kept.first_key_value().map(|(_, (chunk, _))| chunk)
    }

    /// The peer may say anything, so only the tells `in_flight` count.
    pub(super) fn announce(&mut self, run: Range<u64>, in_flight: Range<u64>) {
        self.announced.insert(run.start.max(in_flight.start)..run.end.min(in_flight.end));
    }

    /// Keeps the deferred tells of a chunk that is acknowledged.
    pub(super) fn on_ack(&mut self, chunk: &Chunk) {
        if self.announced.is_empty() && self.in_windows.is_empty() {
            return;
        }
        let mut rest = chunk.clone();
        while rest.frames > 0 {
            let deferred = self.announced.within(rest.first..rest.end()).next();
            let (is_deferred, end) = match deferred {
                Some(run) if run.start == rest.first => (true, run.end),
                Some(run) => (false, run.start),
                None => (false, rest.end()),
            };
            let (target, end) = self.take_window(rest.first..end);
            let part = rest.split_to(end);
            if is_deferred {
                self.keep(part, target);
            } else {
                self.return_ticket(&part, target);
            }
        }
        self.announced.remove(0..chunk.end());
    }

    /// The same for a chunk that is lost, of which nothing is kept.
    pub(super) fn on_loss(&mut self, chunk: &Chunk) {
        self.announced.remove(0..chunk.end());
        self.on_ack(chunk);
    }

    /// The window of the first of `tells`, and the end of those that share it.
    fn take_window(&mut self, tells: Range<u64>) -> (Option<TargetHash>, u64) {
        let Some((run, target)) = self.in_windows.front_mut() else { return (None, tells.end) };
        if run.start > tells.start {
            return (None, tells.end.min(run.start));
        }
        run.start = tells.end.min(run.end);
        let taken = (Some(*target), run.start);
        self.in_windows.pop_front_if(|(run, _)| run.is_empty());
        if self.in_windows.is_empty() {
            self.in_windows.shrink_to_fit();
        }
        taken
    }

    fn keep(&mut self, mut chunk: Chunk, target: Option<TargetHash>) {
        // Small frames share their memory with other tells.
        if chunk.frames > 1 || chunk.bytes.len() < SMALL {
            chunk.bytes = Bytes::copy_from_slice(&chunk.bytes);
        }
        self.total.frames += chunk.frames;
        self.total.bytes += chunk.bytes.len() as u64;
        self.kept.insert(chunk.end(), (chunk, target));
    }

    fn return_ticket(&mut self, chunk: &Chunk, target: Option<TargetHash>) {
        let bytes = frames_in_mailbox(chunk.frames, chunk.bytes.len());
        match (self.tickets.last_mut(), target) {
            (_, None) => {}
            (Some(last), Some(target)) if last.target == target => last.bytes += bytes,
            (_, Some(target)) => self.tickets.push(Ticket { target, bytes }),
        }
    }

    /// Removes the deferred tells in `run`, and passes on their frames.
    pub(super) fn settle(&mut self, run: Range<u64>, mut take: impl FnMut(Bytes)) -> Lost {
        let before = self.total;
        self.announced.remove(run.clone());
        while !run.is_empty()
            && let Some((&end, (rest, target))) = self.kept.range_mut(run.start + 1..).next()
            && rest.first < run.end
        {
            let earlier = (rest.first < run.start).then(|| rest.split_to(run.start));
            let (settled, target) = (rest.split_to(end.min(run.end)), *target);
            if end <= run.end {
                self.kept.remove(&end);
            }
            self.kept.extend(earlier.map(|earlier| (run.start, (earlier, target))));
            self.total.frames -= settled.frames;
            self.total.bytes -= settled.bytes.len() as u64;
            self.return_ticket(&settled, target);
            take(settled.bytes);
        }
        Lost { frames: before.frames - self.total.frames, bytes: before.bytes - self.total.bytes }
    }
}
