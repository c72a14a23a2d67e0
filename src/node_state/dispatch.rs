//! Hands work from the transport's runtime to the application's, for `Runtime::Isolated`.
//!
//! A task that is spawned on a blocked runtime can be neither cancelled nor freed. So a job waits in a slot, from which the transport
//! can take it back. And waking another thread costs more than a small call. So the jobs that are ready together form a *round*,
//! which crosses to the application once, and whose quick results cross back once.

use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::NodeState;
use crate::util::lists::push_pruning;
use crate::util::sync::Mutex;
use crate::util::tasks::BoxFuture;
use crate::util::yielding::after_ready_tasks;
use crate::wire::batch::MAX_CALLS;

/// How long the transport waits for the application's ready tasks, such as the rest of a round. One of them may block.
const MAX_ROUND: Duration = Duration::from_millis(1);

/// Gives a job's owner its result.
type Delivery = Box<dyn FnOnce() + Send>;

/// Empty once its job has started or is revoked.
type Slot = Mutex<Option<BoxFuture<'static, Option<Delivery>>>>;

/// The jobs that the application's runtime has not seen yet. While there are any, a task is on its way to start them.
#[derive(Default)]
pub(super) struct Dispatcher(Mutex<Vec<Weak<Slot>>>);

impl Dispatcher {
    fn len(&self) -> usize {
        self.0.lock().len()
    }
}

struct Round {
    /// How many of its jobs have not been polled yet.
    unpolled: AtomicUsize,
    all_polled: Notify,
    /// `None` once the round is over.
    deliveries: Mutex<Option<Vec<Delivery>>>,
}

/// Work on the application's runtime. Dropping it cancels the work. It yields `None` if the work was dropped there.
pub(crate) struct Job<T> {
    slot: Arc<Slot>,
    result: oneshot::Receiver<T>,
}

impl NodeState {
    /// For a task of the transport: waits until the application's tasks that are ready now have run, so that what they send can
    /// leave together.
    pub(crate) fn after_application_tasks(&self) -> impl Future<Output = ()> + Send + use<> {
        let turn = self.application.spawn(after_ready_tasks());
        async { drop(timeout(MAX_ROUND, turn).await) }
    }

    /// Runs `work` in a task of the application's runtime.
    pub(crate) fn dispatch<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Job<T> {
        let (mut owner, result) = oneshot::channel();
        let mut work = Box::pin(work);
        let slot: Arc<Slot> = Arc::new(Mutex::new(Some(Box::pin(async move {
            let done = tokio::select! {
                biased;
                () = owner.closed() => return None,
                done = &mut work => done,
            };
            // The thread that has allocated the work frees it, or the two would contend for the allocator's lock.
            Some(Box::new(move || drop((owner.send(done), work))) as Delivery)
        }))));
        let mut waiting = self.dispatcher.0.lock();
        let is_first = waiting.is_empty();
        push_pruning(&mut waiting, Arc::downgrade(&slot), |slot| slot.strong_count() > 0);
        drop(waiting);
        if is_first {
            self.runtime.spawn(Arc::clone(self).run_round());
        }
        Job { slot, result }
    }

    /// The transport's side of a round.
    async fn run_round(self: Arc<Self>) {
        // The calls of a batch start a few at a time.
        let mut jobs = 0;
        while jobs < MAX_CALLS && mem::replace(&mut jobs, self.dispatcher.len()) < jobs {
            after_ready_tasks().await;
        }
        let deliveries = Mutex::new(Some(Vec::new()));
        let round = Arc::new(Round { unpolled: 0.into(), all_polled: Notify::new(), deliveries });
        self.application.spawn(Arc::clone(&self).start_jobs(Arc::clone(&round)));
        let _ = timeout(MAX_ROUND, round.all_polled.notified()).await;
        let deliveries = round.deliveries.lock().take();
        deliveries.into_iter().flatten().for_each(|deliver| deliver());
    }

    /// The application's side.
    async fn start_jobs(self: Arc<Self>, round: Arc<Round>) {
        let mut waiting = mem::take(&mut *self.dispatcher.0.lock());
        round.unpolled.store(waiting.len(), Ordering::Release);
        // A single job needs no further task.
        let only = if waiting.len() == 1 { waiting.pop() } else { None };
        for slot in waiting {
            self.application.spawn(Arc::clone(&round).run(slot));
        }
        if let Some(slot) = only {
            round.run(slot).await;
        }
    }
}

impl Round {
    async fn run(self: Arc<Self>, slot: Weak<Slot>) {
        let work = slot.upgrade().and_then(|slot| slot.lock().take());
        let Some(mut work) = work else { return self.note_polled() };
        let delivery = match poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
            Poll::Ready(delivery) => {
                let overdue = delivery.and_then(|delivery| self.keep(delivery));
                self.note_polled();
                overdue
            }
            Poll::Pending => {
                self.note_polled();
                work.await
            }
        };
        delivery.into_iter().for_each(|deliver| deliver());
    }

    /// Returns the `delivery` if the round is over.
    fn keep(&self, delivery: Delivery) -> Option<Delivery> {
        let mut deliveries = self.deliveries.lock();
        let Some(deliveries) = &mut *deliveries else { return Some(delivery) };
        deliveries.push(delivery);
        None
    }

    fn note_polled(&self) {
        if self.unpolled.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.all_polled.notify_one();
        }
    }
}

impl<T> Job<T> {
    /// Takes the work back, unless it has started. Returns whether it did.
    pub(crate) fn revoke(&self) -> bool {
        let work = self.slot.lock().take();
        work.is_some()
    }

    /// Whether it still waits for a worker thread.
    pub(crate) fn is_queued(&self) -> bool {
        self.slot.lock().is_some()
    }
}

impl<T> Future for Job<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}
