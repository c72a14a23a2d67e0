//! Threads for handlers that block.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::util::sync::Mutex;
use crate::util::tasks::on_thread;

/// How long a job waits before the system is asked again for a thread that it refused.
const AGAIN: Duration = Duration::from_millis(100);

/// Starts a thread for each job. They are not the runtime's threads, because a runtime waits for those when it ends,
/// and a handler may block for ever.
#[derive(Clone, Copy)]
pub(crate) struct Threads {
    /// A simulation has no threads: jobs run where they come up.
    simulated: bool,
}

impl Threads {
    pub(crate) fn new(simulated: bool) -> Self {
        Self { simulated }
    }

    /// Runs `job` on a thread, and waits for its result. `None` if it panics.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.simulated {
            return Some(job());
        }
        let span = tracing::Span::current();
        // Stays here while the system refuses a thread.
        let job = Arc::new(Mutex::new(Some(move || span.in_scope(job))));
        let take = |job: &Mutex<Option<_>>| job.lock().take();
        let mut refused = false;
        loop {
            let waiting = Arc::clone(&job);
            let run = move || take(&waiting).map(|job| job());
            let error = match on_thread("cluster-quic-handler", run).await {
                Ok(result) => return result,
                Err(_) if job.lock().is_none() => return None,
                Err(error) => error,
            };
            if !std::mem::replace(&mut refused, true) {
                tracing::warn!(%error, "cannot spawn a thread for a blocking handler; its tells are delayed");
            }
            sleep(AGAIN).await;
        }
    }
}
