//! The tells of one lane that wait in mailboxes.
//!
//! Such a tell is *deferred*: its lane goes on, and the `Ack` passes it, but the sender keeps it until it learns the tell's [`Fate`].
//! So a slow actor holds up no other target.

use std::mem::take;
use std::ops::Range;
use std::sync::{Arc, Weak};

use super::Inbound;
use crate::node_state::memory::{Holder, QueueMemory};
use crate::util::runs::{ALL, Runs};
use crate::util::sync::Mutex;
use crate::wire::control::{Control, Fate};
use crate::wire::lane::Lane;

/// The fates that are repeated until the sender confirms them, because it would otherwise take the tells for handled.
const LOSSES: [Fate; 2] = [Fate::Unhandled, Fate::Interrupted];

/// Those of one instance of the peer.
#[derive(Debug, Default)]
pub(crate) struct DeferredTells(Mutex<Option<Box<State>>>);

#[derive(Debug, Default)]
struct State {
    /// For its acknowledgements.
    inbound: Weak<Inbound>,
    waiting: Runs,
    waiting_tells: u64,
    waiting_bytes: usize,
    memory: QueueMemory,
    /// The number after the last deferred tell.
    end: u64,
    /// The epoch of the connection that has carried the last report.
    reported_in: Option<u64>,
    /// That connection has carried the deferral of all tells before this number.
    reported_end: u64,
    /// Those of them that were handled since.
    handled: Runs,
    /// By their index in [`LOSSES`].
    lost: [Lost; 2],
    has_news: bool,
}

#[derive(Debug, Default)]
struct Lost {
    unreported: Runs,
    unconfirmed: Runs,
}

/// One deferred tell. Its holder must [settle](Self::settle) it.
#[derive(Debug)]
#[must_use]
pub(crate) struct Deferral {
    tells: Arc<DeferredTells>,
    number: u64,
    bytes: usize,
}

/// The messages that go before and after the lane's `Ack`.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) before: Vec<Control>,
    pub(crate) after: Vec<Control>,
}

impl DeferredTells {
    /// Charges `bytes` to `holder` until the tell is settled. Call this before the lane passes the tell's `number`.
    pub(crate) fn defer(
        self: &Arc<Self>,
        inbound: &Arc<Inbound>,
        number: u64,
        bytes: usize,
        holder: &Arc<Holder>,
    ) -> Deferral {
        let mut state = self.0.lock();
        let state = state.get_or_insert_default();
        if !std::ptr::eq(state.inbound.as_ptr(), Arc::as_ptr(inbound)) {
            state.inbound = Arc::downgrade(inbound);
        }
        state.end = number + 1;
        state.waiting.insert(number..state.end);
        state.waiting_tells += 1;
        state.waiting_bytes += bytes;
        state.memory.grow(state.waiting_bytes, None, holder);
        Deferral { tells: Arc::clone(self), number, bytes }
    }

    pub(super) fn waiting(&self) -> u64 {
        self.0.lock().as_ref().map_or(0, |state| state.waiting_tells)
    }

    pub(super) fn waits_before(&self, end: u64) -> bool {
        let first = self.0.lock().as_ref().and_then(|state| state.waiting.first());
        first.is_some_and(|first| first < end)
    }

    /// What the connection with this `epoch` has not carried yet. `acknowledged` must have been read before this call.
    pub(super) fn report(&self, lane: Lane, epoch: u64, acknowledged: u64) -> Report {
        let mut state = self.0.lock();
        let Some(state) = state.as_deref_mut() else { return Report::default() };
        if state.reported_in.replace(epoch) != Some(epoch) {
            state.restart_reports();
        }
        state.has_news = false;
        let new = std::mem::replace(&mut state.reported_end, state.end)..state.end;
        let mut report = Report::default();
        let mut deferred = Vec::from_iter(state.waiting.within(new.clone()));
        for (fate, lost) in LOSSES.into_iter().zip(&mut state.lost) {
            deferred.extend(lost.unreported.within(new.clone()));
            let runs = Vec::from_iter(lost.unreported.within(0..acknowledged));
            lost.unreported.remove(0..acknowledged);
            lost.unconfirmed.extend(runs.iter().cloned());
            report.after.extend(messages(&runs, |runs| Control::Settled { lane, fate, runs }));
        }
        report.before.extend(messages(&deferred, |runs| Control::Deferred { lane, runs }));
        let (fate, handled) = (Fate::Handled, Vec::from_iter(take(&mut state.handled).within(ALL)));
        report.before.extend(messages(&handled, |runs| Control::Settled { lane, fate, runs }));
        report
    }

    /// The sender knows that these tells are lost.
    pub(super) fn confirm(&self, runs: &[Range<u64>]) {
        for lost in self.0.lock().iter_mut().flat_map(|state| &mut state.lost) {
            runs.iter().for_each(|run| lost.unconfirmed.remove(run.clone()));
        }
    }
}

impl State {
    /// The last reports may have been lost with their connection, so the next one says everything.
    fn restart_reports(&mut self) {
        self.reported_end = 0;
        self.handled = Runs::default();
        self.handled.insert(0..self.end);
        self.waiting.within(ALL).for_each(|run| self.handled.remove(run));
        for lost in &mut self.lost {
            lost.unreported.extend(take(&mut lost.unconfirmed).within(ALL));
            lost.unreported.within(ALL).for_each(|run| self.handled.remove(run));
        }
    }
}

fn messages(
    runs: &[Range<u64>],
    message: impl Fn(Vec<Range<u64>>) -> Control,
) -> impl Iterator<Item = Control> {
    runs.chunks(Control::MAX_RUNS).map(move |runs| message(runs.to_vec()))
}

impl Deferral {
    pub(crate) fn settle(self, fate: Fate) {
        let Self { tells, number, bytes } = self;
        let mut locked = tells.0.lock();
        let Some(state) = locked.as_deref_mut() else { return };
        let run = number..number + 1;
        state.waiting.remove(run.clone());
        state.waiting_tells -= 1;
        state.waiting_bytes -= bytes;
        state.memory.shrink(state.waiting_bytes);
        match LOSSES.iter().position(|loss| *loss == fate) {
            Some(loss) => state.lost[loss].unreported.insert(run),
            None if number < state.reported_end => state.handled.insert(run),
            // Its `Ack` says all.
            None => return,
        }
        if !std::mem::replace(&mut state.has_news, true)
            && let Some(inbound) = state.inbound.upgrade()
        {
            drop(locked);
            inbound.note_delivered(bytes);
        }
    }
}
