//! Keeps busy tasks from holding up gossip. tokio interrupts no task and has no priorities, so each kind of loop has to yield by itself:
//!
//! * A loop over messages yields after a [`TURN`], or uses up tokio's budget by its bytes.
//! * A typed stream counts its work in a [`SerdeTurn`], and a gRPC stream its time in a `Turn`.
//! * Calls and byte streams that arrive together begin a few at a time ([`Starts`]).
//! * A node's subscriptions take turns at encoding, in `node_state/feed_turns.rs`.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::{coop, yield_now};
#[cfg(feature = "tonic")]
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

/// How many futures in a row may wait for the next turn in tokio's way, before their task is made to yield.
const MAX_DEFERRED_FUTURES: u32 = 64;

/// The units of budget by which the turn after that is shortened. tokio polls the sockets only after 61 such turns.
const CROWDED_TURN_UNITS: usize = 96;

thread_local! {
    /// How many futures in a row have found no budget.
    static DEFERRED_FUTURES: Cell<u32> = const { Cell::new(0) };
}

/// Ready if the running task has budget.
///
/// tokio defers the wake-up of a future that finds none. `join_all` and `FuturesUnordered` do not notice that, and poll all their
/// other futures in each turn, which takes quadratic time. They do yield when futures wake themselves.
#[inline]
pub(crate) fn poll_budget(cx: &mut Context<'_>) -> Poll<()> {
    let deferred = DEFERRED_FUTURES.replace(0);
    let is_crowded = deferred >= MAX_DEFERRED_FUTURES;
    if coop::has_budget_remaining() {
        if is_crowded {
            use_budget(CROWDED_TURN_UNITS);
        }
        return Poll::Ready(());
    }
    DEFERRED_FUTURES.set(deferred.saturating_add(1));
    if is_crowded {
        cx.waker().wake_by_ref();
        return Poll::Pending;
    }
    pin!(yield_now()).poll(cx)
}

/// Like tokio's function of this name, for an operation of which one task may join thousands.
pub(crate) async fn consume_budget() {
    poll_fn(poll_budget).await;
    use_budget(1);
}

/// Waits until the running task has budget. Returns how many units the caller may then use up for encoding.
///
/// That is few if other futures of the task want it too, or each round would complete one and poll many others.
#[inline]
pub(crate) fn wait_for_budget() -> impl Future<Output = usize> {
    let mut rounds = 0_u8;
    // The body of an `async fn` would not inline into the caller's crate.
    poll_fn(move |cx| {
        if poll_budget(cx).is_pending() {
            rounds = rounds.saturating_add(1);
            return Poll::Pending;
        }
        Poll::Ready(if rounds > 1 { 4 } else { usize::MAX })
    })
}

/// serde takes about a [`TURN`] for so many bytes.
const SERDE_TURN: usize = 16 * 1024;
/// So many of them use up one unit of the budget.
pub(crate) const SERDE_UNIT: usize = SERDE_TURN / 128;

/// The bytes that one stream has encoded or decoded in its turn. If it used the task's budget instead, other streams that the
/// task polls would starve.
#[derive(Default)]
pub(crate) struct SerdeTurn(usize);

impl SerdeTurn {
    #[inline]
    pub(crate) fn is_over(&self) -> bool {
        self.0 >= SERDE_TURN
    }

    #[inline]
    pub(crate) fn add(&mut self, bytes: usize) {
        self.0 += bytes;
    }

    /// Yields once if the turn is over.
    #[inline]
    pub(crate) fn poll_proceed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.0 < SERDE_TURN {
            return Poll::Ready(());
        }
        self.0 = 0;
        pin!(yield_now()).poll(cx)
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

/// How many calls and byte streams are started before other tasks get their turn. The runtime has no priorities, so gossip's
/// tasks wait behind every call that was started. The other calls wait in the connection, where they delay nothing.
const STARTED_TOGETHER: u64 = 16;

/// Counts the calls and byte streams that were started.
#[derive(Default)]
pub(crate) struct Starts(pub(crate) u64);

impl Starts {
    /// Counts one, and returns whether other tasks had their turn after it.
    pub(crate) async fn count(&mut self) -> bool {
        self.0 += 1;
        let is_due = self.0.is_multiple_of(STARTED_TOGETHER);
        if is_due {
            after_ready_tasks().await;
        }
        is_due
    }
}

/// Makes a stream yield that is always ready.
///
/// tokio's budget counts reads and writes, and each of those may stand for a thousand messages. So a stream would encode or decode
/// a whole window at a time. Gossip would wait for that, and the congestion controller would take the delay for a queue.
#[cfg(feature = "tonic")]
#[derive(Default)]
pub(crate) struct Turn {
    /// Since when the stream has been ready at every poll.
    began: Option<Instant>,
}

#[cfg(feature = "tonic")]
impl Turn {
    /// Polls a `step` of the stream, but yields first if the stream has not waited for a whole [`TURN`].
    pub(crate) fn poll<T>(
        &mut self,
        cx: &mut Context<'_>,
        step: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let now = Instant::now();
        let began = self.began.take().unwrap_or(now);
        if now - began > TURN {
            std::task::ready!(pin!(yield_now()).poll(cx));
        }
        let output = std::task::ready!(step(cx));
        self.began = Some(began);
        Poll::Ready(output)
    }

    /// The same for a future.
    pub(crate) async fn run<F: Future>(&mut self, step: F) -> F::Output {
        let mut step = pin!(step);
        poll_fn(|cx| self.poll(cx, |cx| step.as_mut().poll(cx))).await
    }
}
