//! Hands work from the transport's runtime to the application's, for `Runtime::Isolated`.
//!
//! A task that is spawned on a blocked runtime can be neither cancelled nor freed. So a job waits in a slot, from which the transport
//! can take it back. And waking another thread costs more than a small call, so one task starts all jobs that are ready together.

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use super::NodeState;
use crate::util::sync::Mutex;
use crate::util::tasks::{BoxFuture, after_ready_tasks};

/// Empty once its job has started or is revoked.
type Slot = Mutex<Option<BoxFuture<'static, ()>>>;

/// The jobs that the application's runtime has not seen yet. While there are any, a task is on its way to start them.
#[derive(Default)]
pub(super) struct Dispatcher(Mutex<Vec<Weak<Slot>>>);

/// Work on the application's runtime. Dropping it cancels the work. It yields `None` if the work was dropped there.
pub(crate) struct Job<T> {
    slot: Arc<Slot>,
    result: oneshot::Receiver<T>,
}

impl NodeState {
    /// Runs `work` in a task of the application's runtime.
    pub(crate) fn dispatch<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Job<T> {
        let (mut owner, result) = oneshot::channel();
        let slot: Arc<Slot> = Arc::new(Mutex::new(Some(Box::pin(async move {
            let done = tokio::select! {
                biased;
                () = owner.closed() => return,
                done = work => done,
            };
            let _ = owner.send(done);
        }))));
        let mut waiting = self.dispatcher.0.lock();
        let is_first = waiting.is_empty();
        if waiting.len() == waiting.capacity() {
            waiting.retain(|slot| slot.strong_count() > 0);
            let len = waiting.len();
            waiting.reserve(len + 1);
        }
        waiting.push(Arc::downgrade(&slot));
        drop(waiting);
        if is_first {
            let node = Arc::clone(self);
            self.runtime.spawn(async move {
                after_ready_tasks().await;
                node.application.spawn(Arc::clone(&node).start_jobs());
            });
        }
        Job { slot, result }
    }

    async fn start_jobs(self: Arc<Self>) {
        let mut waiting = std::mem::take(&mut *self.dispatcher.0.lock());
        // A single job needs no further task.
        let only = if waiting.len() == 1 { waiting.pop() } else { None };
        waiting.into_iter().for_each(|slot| drop(self.application.spawn(run(slot))));
        if let Some(slot) = only {
            run(slot).await;
        }
    }
}

async fn run(slot: Weak<Slot>) {
    if let Some(work) = slot.upgrade().and_then(|slot| slot.lock().take()) {
        work.await;
    }
}

impl<T> Job<T> {
    /// Takes the work back, unless it has started. Returns whether it did.
    pub(crate) fn revoke(&self) -> bool {
        let work = self.slot.lock().take();
        work.is_some()
    }
}

impl<T> Future for Job<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(cx).map(Result::ok)
    }
}
