//! Threads for handlers that block.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::sync::Mutex;
use crate::tasks::on_thread;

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

    /// Runs `job` on a thread, and waits for its end.
    pub(crate) async fn run(self, job: impl FnOnce() + Send + 'static) {
        if self.simulated {
            return job();
        }
        let span = tracing::Span::current();
        // Stays here while the system refuses a thread.
        let job = Arc::new(Mutex::new(Some(move || span.in_scope(job))));
        let take = |job: &Mutex<Option<_>>| job.lock().take();
        let mut refused = false;
        loop {
            let waiting = Arc::clone(&job);
            let run = move || take(&waiting).map_or((), |job| job());
            let Err(error) = on_thread("cluster-quic-handler", run).await else { return };
            if job.lock().is_none() {
                // It has run, and panicked.
                return;
            }
            if !std::mem::replace(&mut refused, true) {
                tracing::warn!(%error, "cannot spawn a thread for a blocking handler; its tells are delayed");
            }
            sleep(AGAIN).await;
        }
    }
}
