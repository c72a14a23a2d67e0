//! Makes loops over messages share their thread, which gossip may need.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::{coop, yield_now};
use tokio::time::Instant;

/// Lets the tasks run that are ready now. tokio's `yield_now` may go on before them, in a runtime with several threads.
pub(crate) async fn after_ready_tasks() {
    let mut waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut waited, true) {
            return Poll::Ready(());
        }
        // tokio puts a task that wakes itself at the end of its queue.
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// How long a loop over messages may keep its thread. tokio interrupts no task, and gossip may wait for two turns on each node.
pub(crate) const TURN: Duration = Duration::from_micros(250);

/// Uses up `units` of the running task's tokio budget, of about 128, so that it yields sooner. Never waits.
#[inline]
pub(crate) fn use_budget(units: usize) {
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..units {
        let Poll::Ready(unit) = coop::poll_proceed(&mut context) else { return };
        unit.made_progress();
    }
}

/// Waits until the running task has budget. Returns how many units the caller may then use up.
///
/// That is few if other futures of the task want it too, or each round would complete one and poll all the others.
pub(crate) async fn wait_for_budget() -> usize {
    let mut rounds = 0;
    while !coop::has_budget_remaining() {
        yield_now().await;
        rounds += 1;
    }
    if rounds > 1 { 4 } else { usize::MAX }
}

/// serde takes up to about a [`TURN`] for so many bytes.
const SERDE_TURN: usize = 16 * 1024;
/// An item counts as at least so many.
const MIN_ITEM: usize = SERDE_TURN / 128;

/// The turn of one stream of items. If it used the task's budget instead, other streams that the task polls would starve.
#[derive(Clone)]
pub(crate) struct SerdeTurn {
    began: Instant,
    bytes: usize,
    /// At so many bytes the clock is read next.
    next_check: usize,
    /// While it yields: a waker that tokio keeps until other tasks have run.
    deferred: Option<Weak<Deferred>>,
}

struct Deferred;

impl Wake for Deferred {
    fn wake(self: Arc<Self>) {}
}

impl Default for SerdeTurn {
    fn default() -> Self {
        Self { began: Instant::now(), bytes: 0, next_check: SERDE_TURN, deferred: None }
    }
}

impl SerdeTurn {
    /// Counts an item of so many `bytes`.
    #[inline]
    pub(crate) fn add(&mut self, bytes: usize) {
        self.bytes += bytes.max(MIN_ITEM);
    }

    /// If the turn is over, is pending until the task has yielded. A loop over `select!` may poll it again before that.
    #[inline]
    pub(crate) fn poll_proceed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.bytes < self.next_check { Poll::Ready(()) } else { self.poll_yield(cx) }
    }

    /// The same, but always reads the clock.
    pub(crate) fn poll_yield(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &self.deferred {
            None if self.bytes < LONG_WORK && self.began.elapsed() < TURN => {
                self.next_check = self.bytes + SERDE_TURN;
            }
            Some(deferred) if deferred.strong_count() == 0 => *self = Self::default(),
            _ => {
                let _ = pin!(yield_now()).poll(cx);
                self.deferred.get_or_insert_with(|| {
                    let deferred = Arc::new(Deferred);
                    let waker = Waker::from(Arc::clone(&deferred));
                    let _ = pin!(yield_now()).poll(&mut Context::from_waker(&waker));
                    Arc::downgrade(&deferred)
                });
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

/// From so many bytes on, serde may take a millisecond.
pub(crate) const LONG_WORK: usize = 256 * 1024;

/// The caller is about to encode or decode so many `bytes`. If that takes long, lets another worker take over.
///
/// tokio keeps the task that was woken last in a slot from which no other worker steals, and that is often a connection's task.
/// And idle workers do not watch the sockets until one of them is woken. The second new task moves both out of the way.
#[inline]
pub(crate) fn before_serde(bytes: usize) {
    if bytes >= LONG_WORK
        && let Ok(runtime) = Handle::try_current()
    {
        (0..2).for_each(|_| drop(runtime.spawn(async {})));
    }
}
