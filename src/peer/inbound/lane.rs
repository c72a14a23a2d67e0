//! One lane from one peer: drops duplicates, and records how far the handler has got.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Fault;
use super::activity::Activity;
use super::deferred::DeferredTells;
use crate::telemetry::stats::{Lost, ReceivedStats};
use crate::util::sync::Mutex;
use crate::wire::call::Refusal;
use crate::wire::frame::{FrameError, Run};
use crate::wire::lane::{Lane, TargetHash};

#[derive(Debug)]
pub(crate) struct InboundLane {
    lane: Lane,
    state: Mutex<LaneState>,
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
    /// That of other instances, whose handlers were busy when they were replaced.
    former: Vec<Arc<Progress>>,
}

/// A lane's state for an instance that is not the present one.
#[derive(Debug, Clone, Default)]
pub(super) struct Position {
    next: Option<u64>,
    progress: Arc<Progress>,
}

/// How far the tells of one instance of the peer have been handled.
#[derive(Debug)]
struct Progress {
    /// Has one permit, which a busy handler holds.
    turn: Arc<Semaphore>,
    activity: Arc<Activity>,
    /// The targets of the tells that are [`Taken`]. `None` until the handler has to wait.
    targets: Mutex<Option<Vec<TargetHash>>>,
    /// The sequence number of the next tell to be handled.
    next: AtomicU64,
    /// Tells that the handler has failed on, or that could not be decoded. Locked while `next` passes such a tell, so
    /// that both are read together.
    failed: Mutex<Failures>,
    deferred: Arc<DeferredTells>,
}

impl Default for Progress {
    fn default() -> Self {
        let (activity, targets, next, failed, deferred) = Default::default();
        Self { turn: Arc::new(Semaphore::new(1)), activity, targets, next, failed, deferred }
    }
}

impl Progress {
    fn is_busy(&self) -> bool {
        self.turn.available_permits() == 0
    }

    async fn free(&self) {
        // The semaphore is never closed.
        let _ = self.turn.acquire().await;
    }
}

#[derive(Debug, Default)]
struct Failures {
    total: Lost,
    /// Where runs of failed tells began and ended since the last acknowledgement. Each gets one of its own, so that the
    /// sender learns which tells failed.
    edges: Vec<Handled>,
    unhandled: VecDeque<Unhandled>,
}

/// A run of tells for which no handler ran, and why.
#[derive(Debug, Clone)]
pub(crate) struct Unhandled {
    /// From its first number to before its second.
    pub(crate) run: (u64, u64),
    pub(crate) refusal: Refusal,
    pub(crate) reason: Arc<str>,
}

/// Beyond so many [edges](Failures::edges), failed and handled tells share an acknowledgement.
const MAX_EDGES: usize = 256;

/// So many [runs](Failures::unhandled) may wait to be sent. Further tells only count as failed.
const MAX_UNHANDLED: usize = 1 << 14;
/// Beyond so many, runs get no reason of their own.
const MAX_REASONS: usize = 1024;
/// So many are kept afterwards, for the next connection.
const KEPT_UNHANDLED: usize = 256;

/// What an acknowledgement says about one lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handled {
    pub(crate) lane: Lane,
    /// All tells before this number have been handled.
    pub(crate) next: u64,
    /// How many of them the handler has failed on.
    pub(crate) failed: Lost,
}

impl InboundLane {
    pub(super) fn new(lane: Lane, epoch: u64) -> Self {
        let (next, progress, stats, former) = Default::default();
        Self { lane, state: Mutex::new(LaneState { epoch, next, progress, stats, former }) }
    }

    /// From now on only readers of `epoch` can take frames.
    pub(super) fn fence(&self, epoch: u64) {
        self.state.lock().epoch = epoch;
    }

    /// Goes on with the tells of another instance, and returns the position of the last one.
    pub(super) fn switch_to(&self, to: Position) -> Position {
        let mut state = self.state.lock();
        let last = Arc::clone(&state.progress);
        state.former.push(last);
        state.former.retain(|former| former.is_busy() && !Arc::ptr_eq(former, &to.progress));
        (state.stats.waiting_frames, state.stats.waiting_bytes) = (0, 0);
        let next = std::mem::replace(&mut state.next, to.next);
        Position { next, progress: std::mem::replace(&mut state.progress, to.progress) }
    }

    pub(super) fn next(&self) -> Option<u64> {
        self.state.lock().next
    }

    pub(super) fn stats(&self) -> ReceivedStats {
        self.state.lock().stats
    }

    pub(super) fn reset_stats(&self) {
        self.state.lock().stats = ReceivedStats::default();
    }

    /// The acknowledgements to send, in order; none before the first frame. Only the last one is returned again.
    pub(super) fn handled(&self) -> Vec<Handled> {
        let state = self.state.lock();
        if state.next.is_none() {
            return Vec::new();
        }
        let mut failed = state.progress.failed.lock();
        let next = state.progress.next.load(Ordering::Acquire);
        let mut handled = std::mem::take(&mut failed.edges);
        handled.push(Handled { lane: self.lane, next, failed: failed.total });
        handled.dedup();
        handled
    }

    /// The runs of unhandled tells that end after `said`.
    pub(super) fn unhandled(&self, said: u64) -> Vec<Unhandled> {
        let state = self.state.lock();
        let mut failed = state.progress.failed.lock();
        let runs = &mut failed.unhandled;
        let new = runs.range(runs.partition_point(|one| one.run.1 <= said)..).cloned().collect();
        runs.drain(..runs.len().saturating_sub(KEPT_UNHANDLED));
        runs.shrink_to(2 * KEPT_UNHANDLED);
        new
    }

    /// Those of the present instance.
    pub(super) fn deferred(&self) -> Arc<DeferredTells> {
        Arc::clone(&self.state.lock().progress.deferred)
    }

    pub(super) fn busy_before(&self, until: u64) -> Option<Arc<Activity>> {
        let state = self.state.lock();
        let behind = state.progress.next.load(Ordering::Acquire) < until;
        (behind && state.stats.waiting_frames > 0).then(|| Arc::clone(&state.progress.activity))
    }

    /// How many handlers have tells of a former instance, of which one may be to a target that `matters`.
    pub(super) fn former_handlers(&self, matters: impl Fn(&TargetHash) -> bool) -> usize {
        let mut state = self.state.lock();
        state.former.retain(|former| former.is_busy());
        let has_target = |former: &&Arc<Progress>| {
            former.targets.lock().as_ref().is_none_or(|all| all.iter().any(&matters))
        };
        state.former.iter().filter(has_target).count()
    }

    /// Whether no handler is busy with this lane's tells, of any instance.
    pub(super) fn is_settled(&self) -> bool {
        let state = self.state.lock();
        !state.former.iter().chain([&state.progress]).any(|progress| progress.is_busy())
    }

    /// Waits for the handlers that are busy now. Cancel-safe.
    pub(super) async fn settled(&self) {
        let former = self.state.lock().former.clone();
        for progress in former.into_iter().chain([self.progress()]) {
            progress.free().await;
        }
    }

    /// Waits until no handler is busy with the present instance's tells. Cancel-safe.
    pub(crate) async fn free(&self) {
        self.progress().free().await;
    }

    fn progress(&self) -> Arc<Progress> {
        Arc::clone(&self.state.lock().progress)
    }

    /// Takes frames for the handler; the first has the sequence number `first`. Waits while the handler is
    /// busy. Returns `None` if a newer connection has replaced the reader's.
    ///
    /// Frames that were taken before are left out. Missing numbers are frames that the sender has dropped and
    /// reported.
    ///
    /// Cancel-safe: a dropped call has taken nothing.
    pub(crate) async fn take(
        self: &Arc<Self>,
        epoch: u64,
        first: u64,
        mut run: Run,
    ) -> Result<Option<Taken>, FrameError> {
        let progress = self.progress();
        let Ok(turn) = Arc::clone(&progress.turn).acquire_owned().await else { return Ok(None) };
        let mut state = self.state.lock();
        if state.epoch != epoch || !Arc::ptr_eq(&progress, &state.progress) {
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
        Arc::clone(&self.progress.activity)
    }

    /// The sequence number of the next frame, and where to defer it.
    pub(crate) fn next_deferred(&self) -> (u64, &Arc<DeferredTells>) {
        (self.next, &self.progress.deferred)
    }

    /// The handler may keep the run for long.
    pub(crate) fn note_targets(&self) {
        *self.progress.targets.lock() = Some(self.run.targets().collect());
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
        self.fail(1, bytes as u64, error)
    }

    /// Notes that no handler runs for the next frame. Call [`failed`](Self::failed) next.
    pub(crate) fn return_next(&mut self, refusal: Refusal, reason: &str) {
        let runs = &mut self.progress.failed.lock().unhandled;
        let has_capacity = runs.len() < MAX_REASONS;
        let reason =
            match runs.back_mut().filter(|last| (last.refusal, &*last.reason) == (refusal, reason))
            {
                Some(last) if last.run.1 == self.next => return last.run.1 += 1,
                Some(last) => Arc::clone(&last.reason),
                None if has_capacity => reason.into(),
                None => Arc::default(),
            };
        if runs.len() < MAX_UNHANDLED {
            runs.push_back(Unhandled { run: (self.next, self.next + 1), refusal, reason });
        }
    }

    /// Notes that nobody will handle the frames that are left, if there are any.
    pub(crate) fn fail_rest(&mut self) -> Option<Fault> {
        let Lost { frames, bytes } = self.left;
        (frames > 0).then(|| self.fail(frames, bytes, "the handler did not finish".into()))
    }

    fn fail(&mut self, frames: u64, bytes: u64, error: String) -> Fault {
        self.done.delivered_frames += frames;
        self.done.delivered_bytes += bytes;
        self.done.handler_failures += frames;
        self.lose(frames, bytes);
        Fault::Handler { lane: self.lane.lane, error }
    }

    fn lose(&mut self, frames: u64, bytes: u64) {
        let progress = Arc::clone(&self.progress);
        let mut failed = progress.failed.lock();
        let Failures { total, edges, .. } = &mut *failed;
        let before = Handled { lane: self.lane.lane, next: self.next, failed: *total };
        total.frames += frames;
        total.bytes += bytes;
        self.pass(frames, bytes);
        let after = Handled { next: self.next, failed: *total, ..before };
        if let Some(last) = edges.last_mut().filter(|last| **last == before) {
            *last = after;
        } else if edges.len() < MAX_EDGES {
            edges.extend([before, after]);
        }
    }

    fn pass(&mut self, frames: u64, bytes: u64) {
        self.left.frames = self.left.frames.saturating_sub(frames);
        self.left.bytes = self.left.bytes.saturating_sub(bytes);
        self.next += frames;
        self.progress.activity.advance();
        self.progress.next.store(self.next, Ordering::Release);
        // If there was a large frame, it was the first.
        self.run.held = None;
    }

    /// Brings the lane's statistics up to date.
    pub(crate) fn publish(&mut self) {
        let mut state = self.lane.state.lock();
        state.stats.add(&std::mem::take(&mut self.done));
        if Arc::ptr_eq(&self.progress, &state.progress) {
            let Lost { frames, bytes } = self.left;
            (state.stats.waiting_frames, state.stats.waiting_bytes) = (frames, bytes);
        }
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.left = Lost::default();
        self.publish();
        *self.progress.targets.lock() = None;
    }
}
