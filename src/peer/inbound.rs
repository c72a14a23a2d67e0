//! Tells received from one peer: how far each lane has got, and whether its handler is busy.
//!
//! This state belongs to the peer and not to a connection. If a connection breaks while a handler is busy, the
//! handler goes on, and tells from the next connection wait for it. Each tell is handled only once, even if it
//! arrives over several connections.
//!
//! Each connection has a number, its epoch. When a new connection begins the next epoch, the old connection's readers
//! can pass nothing on any more. What then arrives twice is left out.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SetOnce};

use crate::lane::Lane;
use crate::stats::{Lost, ReceivedStats};
use crate::wire::control::{Instance, Resume};
use crate::wire::frame::FrameError;
use crate::wire::frame::Run;

pub(crate) mod activity;
mod large;
pub(crate) mod stream;
#[cfg(test)]
mod tests;

use activity::Activity;
pub(crate) use large::{Grant, LargeFrames};

/// From so many handled bytes on, the acknowledgement is sent at once. Few, so that the sender can use their memory again
/// while it is still in its CPU's caches.
const ACKNOWLEDGE: usize = 512 * 1024;

/// All lanes from one peer.
#[derive(Debug)]
pub(crate) struct Inbound {
    state: Mutex<InboundState>,
    /// Notified when something was handled that is not acknowledged yet.
    pub(crate) delivered: Notify,
    /// Notified when so much was handled that the acknowledgement must not wait.
    pub(crate) ack_now: Notify,
    /// Handled bytes that no acknowledgement was sent for.
    unacknowledged: AtomicUsize,
    /// From so many on, the acknowledgement is sent at once.
    urgent: usize,
    large: LargeFrames,
    /// Set when the node has ended. From then on no handler is called.
    over: SetOnce<()>,
    pub(crate) gossip_received: AtomicU64,
    /// How many of them could not be decoded.
    pub(crate) gossip_refused: AtomicU64,
    /// How often something has arrived in the lanes for gossip and tells.
    pub(crate) arrivals: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct InboundState {
    epoch: u64,
    instance: Option<Instance>,
    lanes: BTreeMap<Lane, Arc<InboundLane>>,
}

impl Inbound {
    /// `window`: how many bytes the peer may send ahead in one lane. `large`: how many bytes of longer frames
    /// all lanes together may hold.
    pub(crate) fn new(window: usize, large: usize) -> Self {
        Self {
            state: Mutex::default(),
            delivered: Notify::new(),
            ack_now: Notify::new(),
            unacknowledged: AtomicUsize::new(0),
            urgent: (window / 4).min(ACKNOWLEDGE),
            large: LargeFrames::new(window, large),
            over: SetOnce::new(),
            gossip_received: AtomicU64::new(0),
            arrivals: Arc::default(),
            gossip_refused: AtomicU64::new(0),
        }
    }

    /// The capacity for large frames, which all lanes share.
    pub(crate) fn large(&self) -> LargeFrames {
        self.large.clone()
    }

    /// Begins a new epoch, so that the readers of earlier connections can pass nothing on.
    pub(crate) fn fence(&self) -> u64 {
        let mut state = self.lock();
        state.epoch += 1;
        for lane in state.lanes.values() {
            lane.lock().epoch = state.epoch;
        }
        state.epoch
    }

    /// The present connection's epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.lock().epoch
    }

    /// Notes which instance of the peer sends now, and returns the last one. If it is a new one, its sequence numbers begin anew.
    /// Handlers still finish what the old one sent, and get the new tells afterwards.
    pub(crate) fn adopt(&self, instance: Instance) -> Option<Instance> {
        let mut state = self.lock();
        let old = state.instance.replace(instance);
        if old.is_some_and(|old| old != instance) {
            for lane in state.lanes.values() {
                lane.lock().restart();
            }
        }
        old
    }

    /// Where the peer is to resume each lane.
    pub(crate) fn resume(&self) -> Option<Resume> {
        let state = self.lock();
        let next =
            |(lane, inbound): (&Lane, &Arc<InboundLane>)| Some((lane.id(), inbound.lock().next?));
        Some(Resume { of: state.instance?, next: state.lanes.iter().filter_map(next).collect() })
    }

    /// The lane, for a reader of the connection with `epoch`; `None` if there is a newer connection.
    pub(crate) fn lane(&self, epoch: u64, lane: Lane) -> Option<Arc<InboundLane>> {
        let mut state = self.lock();
        if state.epoch != epoch {
            return None;
        }
        let new = || Arc::new(InboundLane::new(lane, epoch));
        Some(Arc::clone(state.lanes.entry(lane).or_insert_with(new)))
    }

    /// The lane's handler, if it is busy and has not finished all tells before `until`.
    pub(crate) fn busy_before(&self, lane: Lane, until: u64) -> Option<Arc<Activity>> {
        let lane = Arc::clone(self.lock().lanes.get(&lane)?);
        let state = lane.lock();
        let behind = state.progress.next.load(Ordering::Acquire) < until;
        (behind && state.stats.waiting_frames > 0).then(|| Arc::clone(&lane.activity))
    }

    /// What can be acknowledged in each lane.
    pub(crate) fn handled(&self) -> Vec<Handled> {
        // If a handler adds to it after this, it wakes the writer again.
        self.unacknowledged.swap(0, Ordering::AcqRel);
        let state = self.lock();
        let handled = |(lane, inbound): (&Lane, &Arc<InboundLane>)| {
            let inbound = inbound.lock();
            inbound.next.map(|_| inbound.progress.handled(*lane))
        };
        state.lanes.iter().filter_map(handled).collect()
    }

    /// Has everything that was handled acknowledged now, however little it is.
    pub(crate) fn ack_soon(&self) {
        self.delivered.notify_one();
        self.ack_now.notify_one();
    }

    /// Whether so much was handled that the acknowledgement must not wait for more.
    pub(crate) fn ack_is_urgent(&self) -> bool {
        self.unacknowledged.load(Ordering::Relaxed) >= self.urgent
    }

    /// Whether an acknowledgement is due, or will be when a handler has finished.
    pub(crate) fn owes_acknowledgement(&self) -> bool {
        self.unacknowledged.load(Ordering::Relaxed) > 0 || !self.is_settled()
    }

    /// Whether no handler is busy with tells from this peer.
    pub(crate) fn is_settled(&self) -> bool {
        self.lock().lanes.values().all(|lane| lane.turn.available_permits() > 0)
    }

    /// Waits until no handler is busy with tells from this peer. Cancel-safe.
    pub(crate) async fn settled(&self) {
        let lanes: Vec<_> = self.lock().lanes.values().cloned().collect();
        for lane in lanes {
            lane.free().await;
        }
    }

    /// Notes that the node has ended. From now on no handler is called, and waiting ones are dropped.
    pub(crate) fn end(&self) {
        let _ = self.over.set(());
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.initialized()
    }

    /// Waits until the node has ended. Cancel-safe.
    pub(crate) async fn over(&self) {
        self.over.wait().await;
    }

    pub(crate) fn stats(&self) -> Vec<(Lane, ReceivedStats)> {
        let stats = |(lane, inbound): (&Lane, &Arc<InboundLane>)| (*lane, inbound.lock().stats);
        self.lock().lanes.iter().map(stats).collect()
    }

    /// Counts handled bytes, and wakes the task that writes acknowledgements.
    pub(crate) fn note_delivered(&self, bytes: usize) {
        let before = self.unacknowledged.fetch_add(bytes, Ordering::AcqRel);
        if before == 0 {
            self.delivered.notify_one();
        }
        if before < self.urgent && before + bytes >= self.urgent {
            self.ack_now.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, InboundState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One lane from one peer.
#[derive(Debug)]
pub(crate) struct InboundLane {
    lane: Lane,
    state: Mutex<LaneState>,
    /// Has one permit, which a busy handler holds.
    turn: Arc<Semaphore>,
    activity: Arc<Activity>,
}

#[derive(Debug)]
struct LaneState {
    epoch: u64,
    /// The sequence number of the next frame to pass to the handler; `None` before the first frame of the
    /// peer's present instance.
    next: Option<u64>,
    /// How far the present instance's tells have been handled.
    progress: Arc<Progress>,
    stats: ReceivedStats,
}

/// How far the tells of one instance of the peer have been handled.
#[derive(Debug, Default)]
struct Progress {
    /// The sequence number of the next tell to be handled.
    next: AtomicU64,
    /// Tells that the handler has failed on, or that could not be decoded. Locked while `next` passes such a tell, so
    /// that both are read together.
    failed: Mutex<Lost>,
}

/// What an acknowledgement says about one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handled {
    pub(crate) lane: Lane,
    /// All tells before this number have been handled.
    pub(crate) next: u64,
    /// How many of them the handler has failed on.
    pub(crate) failed: Lost,
}

impl Progress {
    fn handled(&self, lane: Lane) -> Handled {
        let failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        Handled { lane, next: self.next.load(Ordering::Acquire), failed: *failed }
    }
}

impl InboundLane {
    fn new(lane: Lane, epoch: u64) -> Self {
        let state =
            LaneState { epoch, next: None, progress: Arc::default(), stats: <_>::default() };
        Self {
            lane,
            state: Mutex::new(state),
            turn: Arc::new(Semaphore::new(1)),
            activity: Arc::default(),
        }
    }

    /// Waits until no handler is busy with this lane's tells. Cancel-safe.
    pub(crate) async fn free(&self) {
        // The semaphore is never closed.
        let _ = self.turn.acquire().await;
    }

    /// Takes frames for the handler; the first has the sequence number `first`. Waits while the handler is
    /// busy. Returns `None` if a newer connection has replaced the reader's.
    ///
    /// Frames that were taken before are left out. Missing numbers are frames that the sender has given up and
    /// reported.
    ///
    /// Cancel-safe: a dropped call has taken nothing.
    pub(crate) async fn take(
        self: &Arc<Self>,
        epoch: u64,
        first: u64,
        mut run: Run,
    ) -> Result<Option<Taken>, FrameError> {
        let Ok(turn) = Arc::clone(&self.turn).acquire_owned().await else { return Ok(None) };
        let mut state = self.lock();
        if state.epoch != epoch {
            return Ok(None);
        }
        let mut first = first;
        let next = match state.next {
            Some(next) => next,
            None => {
                state.progress.next.store(first, Ordering::Release);
                first
            }
        };
        if first < next {
            state.stats.duplicates += run.skip(next - first)?;
            first = next;
        }
        state.next = Some(first + run.frames);
        state.stats.waiting_frames = run.frames;
        state.stats.waiting_bytes = run.len as u64;
        let progress = Arc::clone(&state.progress);
        drop(state);
        let lane = Arc::clone(self);
        Ok(Some(Taken {
            left: Lost { frames: run.frames, bytes: run.len as u64 },
            run,
            lane,
            next: first,
            progress,
            done: <_>::default(),
            _turn: turn,
        }))
    }

    fn lock(&self) -> MutexGuard<'_, LaneState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LaneState {
    fn restart(&mut self) {
        self.next = None;
        self.progress = Arc::default();
    }
}

/// Frames that the handler is busy with. The next ones of the lane wait until this is dropped.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) run: Run,
    lane: Arc<InboundLane>,
    /// The sequence number of the next frame to be handled.
    next: u64,
    /// Frames that are not handled yet.
    left: Lost,
    /// The progress of the instance that sent the frames.
    progress: Arc<Progress>,
    done: ReceivedStats,
    _turn: OwnedSemaphorePermit,
}

impl Taken {
    pub(crate) fn activity(&self) -> Arc<Activity> {
        Arc::clone(&self.lane.activity)
    }

    /// Notes that the handler has finished with the next frame, which has so many `bytes`. Frames are noted one by one, so
    /// that a slow handler's progress can be acknowledged.
    pub(crate) fn handled(&mut self, bytes: usize) {
        self.done.delivered_frames += 1;
        self.done.delivered_bytes += bytes as u64;
        self.pass(1, bytes as u64);
    }

    /// Notes that the next frame is not a valid tell. Its sender learns that it is lost.
    pub(crate) fn refused(&mut self, bytes: usize, error: FrameError) -> Fault {
        self.done.refused_frames += 1;
        self.lose(1, bytes as u64);
        Fault::Frame { lane: self.lane.lane, error }
    }

    /// Notes that the handler failed on the next frame.
    pub(crate) fn failed(&mut self, bytes: usize, error: String) -> Fault {
        self.fail(1, bytes as u64, error, false)
    }

    /// Notes that a sink panicked on the next frame.
    #[allow(deprecated)]
    pub(crate) fn sink_panicked(&mut self, bytes: usize, error: String) -> Fault {
        self.done.sink_panics += 1;
        self.fail(1, bytes as u64, error, true)
    }

    /// Notes that nobody will handle the frames that are left, if there are any.
    pub(crate) fn give_up(&mut self) -> Option<Fault> {
        let Lost { frames, bytes } = self.left;
        (frames > 0).then(|| self.fail(frames, bytes, "the handler did not finish".into(), false))
    }

    fn fail(&mut self, frames: u64, bytes: u64, error: String, sink_panicked: bool) -> Fault {
        self.done.delivered_frames += frames;
        self.done.delivered_bytes += bytes;
        self.done.handler_failures += frames;
        self.lose(frames, bytes);
        Fault::Handler { lane: self.lane.lane, error, sink_panicked }
    }

    fn lose(&mut self, frames: u64, bytes: u64) {
        let progress = Arc::clone(&self.progress);
        let mut failed = progress.failed.lock().unwrap_or_else(PoisonError::into_inner);
        failed.frames += frames;
        failed.bytes += bytes;
        self.pass(frames, bytes);
    }

    fn pass(&mut self, frames: u64, bytes: u64) {
        self.left.frames = self.left.frames.saturating_sub(frames);
        self.left.bytes = self.left.bytes.saturating_sub(bytes);
        self.next += frames;
        self.lane.activity.advance();
        self.progress.next.store(self.next, Ordering::Release);
        // If there was a large frame, it was the first.
        self.run.held = None;
    }

    /// Brings the lane's statistics up to date.
    pub(crate) fn publish(&mut self) {
        let mut state = self.lane.lock();
        state.stats.add(&std::mem::take(&mut self.done));
        let Lost { frames, bytes } = self.left;
        (state.stats.waiting_frames, state.stats.waiting_bytes) = (frames, bytes);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.left = Lost::default();
        self.publish();
    }
}

/// The peer has sent something that cannot be decoded, or on which the handler has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The frame cannot be decoded.
    Frame {
        lane: Lane,
        error: FrameError,
    },
    Handler {
        lane: Lane,
        error: String,
        sink_panicked: bool,
    },
    /// The handler of a byte stream has failed.
    Stream {
        name: String,
        error: String,
    },
}
