//! Keeps a call going while its owner does not poll it.
//!
//! A call holds permits and capacity on both nodes, and its place in their queues. Its owner may stop polling it and wait for
//! another call that needs those, as a loop over `buffer_unordered` does. A task for each call would slow down the small ones.
//! So the owner polls a call, and a helper task joins in only if the owner ignores a wake-up.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;

use crate::error::{AssociationError, CallError, Limit};
use crate::peer::pipeline::stats::Measured;
use crate::peer::watchdog::{Phase, Watchdog, Watched};
use crate::util::sync::{Mutex, MutexGuard};
use crate::util::tasks::BoxFuture;

/// The response, and the call in the metrics.
pub(crate) type CallResult = Result<(Bytes, Measured), CallError>;

/// A call that has begun, for its owner. Dropping it cancels the call.
pub(super) struct Exchange(Arc<Shared>);

/// Lets a call report that it has left all queues.
#[derive(Clone)]
pub(crate) struct Progress(Arc<Shared>);

/// It is also the call's waker.
struct Shared {
    watchdog: Arc<Watchdog>,
    /// Never held while the call is polled, woken or dropped.
    state: Mutex<State>,
}

struct State {
    stage: Stage,
    /// Whether the call was woken after its latest poll began.
    woken: bool,
    polls: u64,
    phase: Phase,
    /// The limit that the call has reached, if it fails with `TooMany`.
    limit: Option<Limit>,
    owner: Waker,
    helper: Option<Waker>,
}

enum Stage {
    Waiting(BoxFuture<'static, CallResult>),
    /// The owner or the helper has taken the future.
    Polling,
    /// It holds no permit and no capacity any more.
    Done(CallResult),
    /// The owner has taken the result, or has cancelled.
    Closed,
}

impl Exchange {
    pub(super) fn new(
        watchdog: &Arc<Watchdog>,
        call: impl FnOnce(Progress) -> BoxFuture<'static, CallResult>,
    ) -> Self {
        let state = State {
            stage: Stage::Polling,
            woken: true,
            polls: 0,
            phase: Phase::Queued,
            limit: None,
            owner: Waker::noop().clone(),
            helper: None,
        };
        let shared = Arc::new(Shared { watchdog: Arc::clone(watchdog), state: Mutex::new(state) });
        let call = call(Progress(Arc::clone(&shared)));
        shared.state.lock().stage = Stage::Waiting(call);
        Self(shared)
    }

    pub(super) fn limit(&self) -> Option<Limit> {
        self.0.state.lock().limit
    }

    #[cfg(feature = "tonic")]
    pub(super) fn is_sent(&self) -> bool {
        self.0.state.lock().phase == Phase::Sent
    }

    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<CallResult> {
        let mut state = self.0.state.lock();
        state.owner.clone_from(cx.waker());
        let mut state = self.0.advance(state);
        match mem::replace(&mut state.stage, Stage::Closed) {
            Stage::Done(result) => Poll::Ready(result),
            Stage::Closed => panic!("a call was polled after completion"),
            running => {
                state.stage = running;
                Poll::Pending
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let (_call, helper) = (mem::replace(&mut state.stage, Stage::Closed), state.helper.take());
        drop(state);
        helper.into_iter().for_each(Waker::wake);
    }
}

impl Progress {
    pub(crate) fn is_sent(&self) -> bool {
        self.0.state.lock().phase == Phase::Sent
    }

    pub(crate) fn on_limit(&self, limit: Limit) {
        self.0.state.lock().limit = Some(limit);
    }

    pub(crate) fn on_sent(&self) {
        self.0.state.lock().phase = Phase::Sent;
    }
}

impl State {
    fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Waiting(_) | Stage::Polling)
    }
}

impl Shared {
    /// Polls the call if it was woken, unless the other task is doing that.
    fn advance<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let mut call = match mem::replace(&mut state.stage, Stage::Polling) {
            Stage::Waiting(call) if state.woken => call,
            stage => {
                state.stage = stage;
                return state;
            }
        };
        state.woken = false;
        state.polls += 1;
        drop(state);
        let polled = call.as_mut().poll(&mut Context::from_waker(&Arc::clone(self).into()));
        let stage = match polled {
            Poll::Ready(result) => Stage::Done(result),
            Poll::Pending => Stage::Waiting(call),
        };
        let mut state = self.state.lock();
        if !state.is_running() {
            drop((state, stage));
            return self.state.lock();
        }
        state.stage = stage;
        // The helper may have been woken meanwhile, and have found nothing to poll.
        if let Some(helper) = state.helper.clone().filter(|_| state.woken) {
            let owner = state.owner.clone();
            drop(state);
            [helper, owner].into_iter().for_each(Waker::wake);
            return self.state.lock();
        }
        state
    }
}

impl Watched for Shared {
    fn help_unless_polled(self: Arc<Self>, polls: u64) {
        let mut state = self.state.lock();
        if state.polls == polls && state.helper.is_none() && state.is_running() {
            state.helper = Some(Waker::noop().clone());
            drop(state);
            let helper = Helper(Arc::clone(&self));
            self.watchdog.runtime.spawn(poll_fn(move |cx| helper.poll(cx)));
        }
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        let mut state = self.state.lock();
        if mem::replace(&mut state.woken, true) || !state.is_running() {
            return;
        }
        let (owner, helper) = (state.owner.clone(), state.helper.clone());
        let State { phase, polls, .. } = *state;
        drop(state);
        match helper {
            Some(helper) => helper.wake(),
            None => self.watchdog.watch(phase, (Arc::downgrade(&self) as _, polls)),
        }
        // Also beside a helper, so that the deadline holds while the node's runtime is blocked. Last, so that it runs next.
        owner.wake();
    }
}

/// Polls a call beside its owner.
struct Helper(Arc<Shared>);

impl Helper {
    fn poll(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.0.state.lock();
        state.helper = Some(cx.waker().clone());
        if self.0.advance(state).is_running() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for Helper {
    /// Ends a call that outlives the node's runtime, because it may hold timers of that runtime.
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let error = match state.stage {
            Stage::Waiting(_) if state.phase == Phase::Queued => Some(CallError::ShuttingDown),
            Stage::Waiting(_) | Stage::Polling => {
                Some(CallError::ConnectionLost(AssociationError::ShuttingDown))
            }
            Stage::Done(_) => None,
            Stage::Closed => return,
        };
        let call = error.map(|error| mem::replace(&mut state.stage, Stage::Done(Err(error))));
        let owner = state.owner.clone();
        drop((state, call));
        owner.wake();
    }
}
