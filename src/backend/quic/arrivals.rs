//! Notices that packets have arrived for a connection.
//!
//! quinn tells a congestion controller only of acknowledgements. But its endpoint wakes a connection's task to hand it packets.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

tokio::task_local! {
    static IN_ENDPOINT: ();
}

/// Runs the endpoint's task.
pub(super) fn deliver<F: Future>(endpoint: F) -> impl Future<Output = F::Output> {
    IN_ENDPOINT.scope((), endpoint)
}

/// The waker of a connection's task.
pub(super) struct Arrivals {
    task: Waker,
    arrived: AtomicBool,
}

impl Arrivals {
    pub(super) fn new(task: &Waker) -> Arc<Self> {
        Arc::new(Self { task: task.clone(), arrived: AtomicBool::new(false) })
    }

    /// Whether packets have arrived since the last call.
    pub(super) fn take(&self) -> bool {
        self.arrived.swap(false, Ordering::Acquire)
    }
}

impl Wake for Arrivals {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let _ = IN_ENDPOINT.try_with(|()| self.arrived.store(true, Ordering::Release));
        self.task.wake_by_ref();
    }
}
