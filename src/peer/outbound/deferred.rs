//! The acknowledged tells of one lane that still wait in the peer's mailboxes. They are pending until the peer settles them, but
//! take no part of the lane's budget, so that a slow actor holds up no other target.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::SMALL;
use super::chunk::Chunk;
use crate::telemetry::stats::Lost;
use crate::util::runs::Runs;
use crate::wire::lane::TargetHash;

/// A tell's part of its target's [window](super::outboxes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(super) target: TargetHash,
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// The unacknowledged tells that the peer has deferred.
    announced: Runs,
    /// Those of the unacknowledged tells that have one, by ascending sequence number.
    tickets: VecDeque<(u64, Ticket)>,
    /// The frames, by sequence number.
    kept: BTreeMap<u64, (Bytes, Option<Ticket>)>,
    kept_bytes: usize,
    /// The tickets of settled tells, until the outboxes take them.
    returned_tickets: Vec<Ticket>,
}

impl Deferred {
    pub(super) fn add_ticket(&mut self, number: u64, ticket: Ticket) {
        self.tickets.push_back((number, ticket));
    }

    pub(super) fn take_tickets(&mut self) -> Vec<Ticket> {
        std::mem::take(&mut self.returned_tickets)
    }

    pub(super) fn total(&self) -> Lost {
        Lost { frames: self.kept.len() as u64, bytes: self.kept_bytes as u64 }
    }

    /// The oldest tell.
    pub(super) fn first(&self) -> Option<(u64, &Bytes)> {
        self.kept.first_key_value().map(|(number, (frame, _))| (*number, frame))
    }

    /// The peer may say anything, so only the tells `in_flight` count.
    pub(super) fn announce(&mut self, run: Range<u64>, in_flight: Range<u64>) {
        self.announced.insert(run.start.max(in_flight.start)..run.end.min(in_flight.end));
    }

    /// Keeps the deferred tells of a chunk that is acknowledged.
    pub(super) fn on_ack(&mut self, chunk: &Chunk) {
        let all = chunk.first..chunk.first + chunk.frames;
        if !self.announced.is_empty() {
            let mut rest = chunk.clone();
            for run in Vec::from_iter(self.announced.within(all.clone())) {
                rest.split_to(run.start);
                run.for_each(|number| self.keep(number, rest.split_to(number + 1).bytes));
            }
        }
        self.pass(all.end);
    }

    fn keep(&mut self, number: u64, frame: Bytes) {
        self.return_tickets_before(number);
        let ticket = self.tickets.pop_front_if(|(of, _)| *of == number).map(|(_, ticket)| ticket);
        // A small frame shares its memory with other tells.
        let frame = if frame.len() < SMALL { Bytes::copy_from_slice(&frame) } else { frame };
        self.kept_bytes += frame.len();
        self.kept.insert(number, (frame, ticket));
    }

    /// The tells before `next` have left the lane's queue.
    pub(super) fn pass(&mut self, next: u64) {
        self.announced.remove(0..next);
        self.return_tickets_before(next);
        if self.tickets.is_empty() {
            self.tickets.shrink_to_fit();
        }
    }

    fn return_tickets_before(&mut self, end: u64) {
        while let Some((_, ticket)) = self.tickets.pop_front_if(|(number, _)| *number < end) {
            return_ticket(&mut self.returned_tickets, ticket);
        }
    }

    /// Removes the deferred tells in `run`, and passes on their frames.
    pub(super) fn settle(&mut self, run: Range<u64>, mut take: impl FnMut(Bytes)) -> Lost {
        let before = self.total();
        if !run.is_empty() {
            self.announced.remove(run.clone());
            for (_, (frame, ticket)) in self.kept.extract_if(run, |_, _| true) {
                ticket.into_iter().for_each(|it| return_ticket(&mut self.returned_tickets, it));
                self.kept_bytes -= frame.len();
                take(frame);
            }
        }
        let after = self.total();
        Lost { frames: before.frames - after.frames, bytes: before.bytes - after.bytes }
    }

    /// Removes the acknowledged ones.
    pub(super) fn take_kept(&mut self, take: impl FnMut(Bytes)) -> Lost {
        let end = self.kept.last_key_value().map_or(0, |(number, _)| number + 1);
        self.settle(0..end, take)
    }
}

fn return_ticket(returned: &mut Vec<Ticket>, ticket: Ticket) {
    match returned.last_mut() {
        Some(last) if last.target == ticket.target => last.bytes += ticket.bytes,
        _ => returned.push(ticket),
    }
}
