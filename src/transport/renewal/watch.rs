//! The task that watches an identity's files.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::reload::{Reload, Unchanged};
use super::source::{Parse, Source};
use super::watcher::{Step, Watcher};
use crate::error::BindError;
use crate::identity::IdentityError;
use crate::node_state::NodeState;
use crate::telemetry::event::Event;
use crate::util::sync::Mutex;
use crate::util::tasks::on_thread;

/// The shortest period. Anything shorter would be a busy loop.
const MIN_PERIOD: Duration = Duration::from_millis(10);

/// If reading takes longer, the node reports it, and goes on waiting.
const HANGS: Duration = Duration::from_secs(60);

/// Watches an identity's files; made by
/// [`ClusterTransport::watch_identity`](crate::ClusterTransport::watch_identity). Dropping it ends the watch.
#[must_use = "dropped, the watch ends; detach() lets it live as long as the transport"]
pub struct IdentityWatch {
    /// `None` once detached.
    task: Option<JoinHandle<()>>,
    last_error: Arc<LastError>,
}

type LastError = Mutex<Option<Arc<BindError>>>;

impl IdentityWatch {
    pub(super) fn start(node: &Arc<NodeState>, files: Source, period: Duration) -> Self {
        let last_error = Arc::<LastError>::default();
        let (watched, error) = (Arc::clone(node), Arc::clone(&last_error));
        let task = node.runtime.spawn(async move {
            let _running = watched.phase.subscribe();
            tokio::select! {
                biased;
                () = watch(&watched, files, period.max(MIN_PERIOD), &error) => {}
                _ = watched.closing() => {}
            }
        });
        Self { task: Some(task), last_error }
    }

    /// Lets the watch run until the node ends, without this handle.
    pub fn detach(mut self) {
        self.task = None;
    }

    /// Whether the watch has ended because the node has ended.
    pub fn is_finished(&self) -> bool {
        self.task.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Why the files could not be used at the last attempt; `None` if they could.
    ///
    /// This also reports files that may just be partly written, for which no event was emitted yet. And it reports changed
    /// files that are in use, but of which a part is ignored.
    pub fn last_error(&self) -> Option<Arc<BindError>> {
        self.last_error.lock().clone()
    }
}

impl Drop for IdentityWatch {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl fmt::Debug for IdentityWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdentityWatch").field("finished", &self.is_finished()).finish()
    }
}

async fn watch(node: &NodeState, files: Source, period: Duration, last_error: &LastError) {
    let mut watcher = Watcher::new(period);
    // The first warning about the files in use, unless the node was started with those.
    let mut standing = None;
    let mut unchanged = Unchanged::ReportNewWarnings;
    loop {
        let mut step = Step::Wait;
        let told = |error: Option<Arc<BindError>>| {
            *last_error.lock() = error;
        };
        let mut reading = pin!(read(files.clone()));
        let contents = match timeout(HANGS, &mut reading).await {
            Ok(contents) => contents,
            Err(_) => {
                let error = Arc::new(BindError::from(files.hang()));
                say(node, &error);
                told(Some(error));
                reading.await
            }
        };
        if let Some((hash, contents)) = contents {
            step = watcher.see(Instant::now().into_std(), hash);
            match step {
                // The files hold the node's present identity again.
                Step::Rest => told(standing.clone()),
                Step::Wait => {}
                Step::Try => {
                    if let Some(reload) = parse(node, contents).await {
                        let before = node.identities.number();
                        match reload.apply(node, unchanged) {
                            Ok(warning) => {
                                let error = |warning| IdentityError::Ineffective { warning }.into();
                                standing = warning.map(error).map(Arc::new);
                                unchanged = Unchanged::ReportWarnings;
                                told(standing.clone());
                                watcher.accept();
                            }
                            Err(error) => {
                                if node.identities.number() != before {
                                    watcher.diverge();
                                }
                                let error = Arc::new(error);
                                told(Some(Arc::clone(&error)));
                                report(node, &mut watcher, &error);
                            }
                        }
                    }
                }
            }
        }
        sleep(watcher.pause(step)).await;
    }
}

fn report(node: &NodeState, watcher: &mut Watcher, error: &BindError) {
    let now = Instant::now().into_std();
    if !watcher.reject(now) {
        return debug!(%error, "the identity files are invalid");
    }
    say(node, error);
}

fn say(node: &NodeState, error: &BindError) {
    if node.may_log(Instant::now().into_std()) {
        warn!(%error, "the identity files are invalid; keeping the current certificate");
    }
    node.emit(Event::IdentityRejected { reason: error.to_string() });
}

async fn read(files: Source) -> Option<([u8; 32], Parse)> {
    off_runtime(move || files.read()).await
}

async fn parse(node: &NodeState, contents: Parse) -> Option<Reload> {
    let (present, now) = (node.identities.present(), node.config.wall_clock.now());
    off_runtime(move || contents(present, now)).await
}

/// A network file system may hang for minutes, and a large CRL takes a second. `None` if the system refuses the thread.
async fn off_runtime<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let result = on_thread("cluster-quic-identity", work).await;
    result.inspect_err(|error| debug!(%error, "cannot read the identity files")).ok()
}
