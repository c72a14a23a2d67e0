//! A task that either its runtime or the standby thread polls.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};

use tokio::time::Instant;

use super::Standby;
use crate::util::lists::push_pruning;
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;

/// What the running poll has to do about its timers and sockets.
#[derive(Clone, Copy)]
enum Drivers {
    /// Nothing, because tokio wakes the task.
    OnTime,
    /// Say when the task has to be polled again. This is the earliest such time so far.
    Late(Option<Instant>),
}

thread_local! {
    static DRIVERS: Cell<Drivers> = const { Cell::new(Drivers::OnTime) };
}

/// Whether the caller is a covered task whose runtime is late.
#[inline]
pub(super) fn is_late() -> bool {
    matches!(DRIVERS.get(), Drivers::Late(_))
}

/// Has the caller polled again by `at`, if it [is late](is_late).
pub(super) fn poll_again_by(at: Instant) {
    if let Drivers::Late(earliest) = DRIVERS.get() {
        DRIVERS.set(Drivers::Late(Some(earliest.map_or(at, |earliest| earliest.min(at)))));
    }
}

/// The task has been woken since its last poll began.
const WOKEN: u8 = 1;
/// A sample has found it woken.
const SAMPLED: u8 = 2;
/// It is in the standby's queue of woken tasks.
const QUEUED: u8 = 4;

/// What the standby thread finds when it looks at a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sample {
    Polled,
    Waiting,
    /// It was waiting at the last sample too.
    Overdue,
}

/// The runtime's side of a task. Dropping it drops the task's future.
pub(crate) struct Covered(Kind);

enum Kind {
    WithoutStandby(BoxFuture<'static, ()>),
    WithStandby(Arc<Task>),
}

pub(super) struct Task {
    standby: Arc<Standby>,
    /// Locked while the task is polled.
    state: Mutex<State>,
    /// What its future is polled with. Clones may outlive the task, and must not keep the standby alive.
    waker: Waker,
    /// Wakes the runtime's side. tokio gives a task the same waker in each poll.
    in_runtime: OnceLock<Waker>,
    /// [`WOKEN`], [`SAMPLED`] and [`QUEUED`]. Unlike a timestamp, they spare each wake-up a read of the clock.
    flags: AtomicU8,
    /// Its key among the standby's due tasks. Locked before those.
    due: Mutex<Option<Instant>>,
}

enum State {
    Running(BoxFuture<'static, ()>),
    /// On the standby thread. The runtime's side passes the panic on.
    Panicked(Box<dyn Any + Send>),
    Ended,
}

impl Covered {
    pub(super) fn new(future: BoxFuture<'static, ()>, standby: Option<Arc<Standby>>) -> Self {
        let Some(standby) = standby else { return Self(Kind::WithoutStandby(future)) };
        let task = Arc::new_cyclic(|task| Task {
            standby,
            state: Mutex::new(State::Running(future)),
            waker: Arc::new(WeakTask(task.clone())).into(),
            in_runtime: OnceLock::new(),
            flags: AtomicU8::new(0),
            due: Mutex::default(),
        });
        let is_live = |task: &Weak<Task>| task.strong_count() > 0;
        push_pruning(&mut task.standby.tasks.lock(), Arc::downgrade(&task), is_live);
        task.waker.wake_by_ref();
        Self(Kind::WithStandby(task))
    }
}

impl Future for Covered {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let task = match &mut self.0 {
            Kind::WithoutStandby(future) => return future.as_mut().poll(cx),
            Kind::WithStandby(task) => task,
        };
        task.in_runtime.get_or_init(|| cx.waker().clone());
        let mut state = task.state.lock();
        task.poll(&mut state);
        if let State::Running(_) = *state {
            return Poll::Pending;
        }
        match std::mem::replace(&mut *state, State::Ended) {
            State::Panicked(payload) => resume_unwind(payload),
            _ => Poll::Ready(()),
        }
    }
}

impl Drop for Covered {
    fn drop(&mut self) {
        if let Kind::WithStandby(task) = &self.0 {
            *task.state.lock() = State::Ended;
        }
    }
}

impl Task {
    fn poll(self: &Arc<Self>, state: &mut State) {
        self.flags.fetch_and(QUEUED, SeqCst);
        let State::Running(future) = state else { return };
        if self.standby.is_active() {
            self.set_due(None);
            DRIVERS.set(Drivers::Late(None));
        }
        let poll = || future.as_mut().poll(&mut Context::from_waker(&self.waker));
        let polled = catch_unwind(AssertUnwindSafe(poll));
        if let Drivers::Late(Some(at)) = DRIVERS.replace(Drivers::OnTime) {
            self.advance_due(at);
        }
        match polled {
            Ok(Poll::Pending) => {}
            Ok(Poll::Ready(())) => *state = State::Ended,
            Err(payload) => *state = State::Panicked(payload),
        }
    }

    /// Returns `false` if a worker thread is polling the task. That thread may be the one that computes.
    pub(super) fn poll_on_standby(self: &Arc<Self>) -> bool {
        let Some(mut state) = self.state.try_lock() else { return false };
        // In a `block_on`, the task has tokio's budget, and so yields as it does in the runtime.
        self.standby.runtime.block_on(poll_fn(|_| {
            self.poll(&mut state);
            Poll::Ready(())
        }));
        if !matches!(*state, State::Running(_)) {
            self.in_runtime.get().into_iter().for_each(Waker::wake_by_ref);
        }
        true
    }

    /// Shows the standby thread that the task has to be polled.
    pub(super) fn note_wake_up(self: &Arc<Self>) {
        if self.flags.fetch_or(WOKEN | QUEUED, SeqCst) & QUEUED == 0 {
            self.standby.woken.lock().push_back(Arc::downgrade(self));
        }
    }

    /// The caller must remove the task from the queue if it is [`Sample::Polled`].
    pub(super) fn sample(&self) -> Sample {
        let mark = |flags| if flags & WOKEN == 0 { 0 } else { flags | SAMPLED };
        match self.flags.update(SeqCst, SeqCst, mark) & (WOKEN | SAMPLED) {
            0 => Sample::Polled,
            WOKEN => Sample::Waiting,
            _ => Sample::Overdue,
        }
    }

    /// The caller has removed the task from the queue. Returns whether it still has to be polled.
    pub(super) fn dequeue(&self) -> bool {
        self.flags.fetch_and(!QUEUED, SeqCst) & WOKEN != 0
    }

    pub(super) fn set_due(self: &Arc<Self>, at: Option<Instant>) {
        self.replace_due(&mut self.due.lock(), at);
    }

    /// Makes the task due by `at`.
    fn advance_due(self: &Arc<Self>, at: Instant) {
        let mut due = self.due.lock();
        if due.is_none_or(|due| at < due) {
            self.replace_due(&mut due, Some(at));
        }
    }

    fn replace_due(self: &Arc<Self>, due: &mut Option<Instant>, at: Option<Instant>) {
        let (mut all, address) = (self.standby.due.lock(), Arc::as_ptr(self).addr());
        if let Some(before) = std::mem::replace(due, at) {
            all.remove(&(before, address));
        }
        all.extend(at.map(|at| ((at, address), Arc::downgrade(self))));
    }
}

struct WeakTask(Weak<Task>);

impl Wake for WeakTask {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let Some(task) = self.0.upgrade() else { return };
        task.note_wake_up();
        task.in_runtime.get().into_iter().for_each(Waker::wake_by_ref);
    }
}
