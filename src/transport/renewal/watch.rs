//! The task that watches an identity's files.

use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

use super::files::{Contents, IdentityFiles};
use super::watcher::{Step, Watcher};
use crate::error::BindError;
use crate::event::Event;
use crate::node::{Node, Phase};
use crate::tasks::on_thread;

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
    pub(super) fn start(node: &Arc<Node>, files: IdentityFiles, period: Duration) -> Self {
        let last_error = Arc::<LastError>::default();
        let (watched, error) = (Arc::clone(node), Arc::clone(&last_error));
        let task = node.runtime.spawn(async move {
            let mut phase = watched.phase.subscribe();
            tokio::select! {
                () = watch(&watched, files, period.max(MIN_PERIOD), &error) => {}
                _ = phase.wait_for(|phase| matches!(phase, Phase::Closing { .. })) => {}
            }
        });
        Self { task: Some(task), last_error }
    }

    /// Lets the watch run until the transport ends.
    pub fn detach(mut self) {
        self.task = None;
    }

    /// Ends the watch.
    #[deprecated(since = "0.1.1", note = "drop the watch")]
    pub fn abort(self) {}

    /// Whether the watch has ended because the transport has.
    pub fn is_finished(&self) -> bool {
        self.task.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Why the files could not be used at the last try; `None` if they could. This also reports files that may
    /// just be incomplete, for which no event has come yet.
    pub fn last_error(&self) -> Option<Arc<BindError>> {
        self.last_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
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

async fn watch(node: &Node, files: IdentityFiles, period: Duration, last_error: &LastError) {
    let mut watcher = Watcher::new(period);
    loop {
        let mut step = Step::Wait;
        let told = |error: Option<Arc<BindError>>| {
            *last_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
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
        if let Some(contents) = contents {
            step = watcher.see(Instant::now().into_std(), contents.hash());
            match step {
                // The files hold the node's present identity again.
                Step::Rest => told(None),
                Step::Wait => {}
                Step::Try => {
                    let result = take(node, &files, contents);
                    told(result.as_ref().err().map(Arc::clone));
                    match result {
                        Ok(()) => watcher.accept(),
                        Err(error) => report(node, &mut watcher, &error),
                    }
                }
            }
        }
        sleep(watcher.pause(step)).await;
    }
}

/// Renews the node's identity with what was read, unless it has that already.
fn take(node: &Node, files: &IdentityFiles, contents: Contents) -> Result<(), Arc<BindError>> {
    let identity = files.identity(contents, node.config.wall_clock.now());
    let identity = identity.map_err(|error| Arc::new(error.into()))?;
    if node.identities.present().is_some_and(|present| present.is_same(&identity)) {
        return Ok(());
    }
    node.renew(&identity).map_err(Arc::new)
}

fn report(node: &Node, watcher: &mut Watcher, error: &BindError) {
    let now = Instant::now().into_std();
    if !watcher.reject(now) {
        return debug!(%error, "the identity's files are not in order");
    }
    say(node, error);
}

fn say(node: &Node, error: &BindError) {
    if node.may_log(Instant::now().into_std()) {
        warn!(%error, "the identity's files are not in order; the old identity stays");
    }
    node.emit(Event::IdentityRejected { reason: error.to_string() });
}

/// Reads the files on a thread of its own, because a network file system may hang for minutes. `None` if the
/// system refuses the thread.
async fn read(files: IdentityFiles) -> Option<Contents> {
    let contents = on_thread("cluster-quic-identity", move || files.read()).await;
    contents.inspect_err(|error| debug!(%error, "the identity's files were not read")).ok()
}
