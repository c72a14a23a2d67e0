//! The runtime on which a node's tasks run.
//!
//! No mode replaces another. Only `Dedicated` works without a runtime of the application's, and only `Isolated` sheds calls while all
//! handlers compute. `cargo run --release -p cluster-quic-hosts -- runtimes` gave these figures on two cores of an AMD EPYC:
//!
//! | mode | calls/s of 64 callers | gossip's p99 while a handler computes |
//! |---|---|---|
//! | `Current`, with the standby | 222 000 | 26 ms |
//! | `Dedicated` with one thread | 97 000 | 4.3 ms |
//! | `Isolated` | 102 000 | 0.4 ms |

use std::mem::DropGuard;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::ClusterTransport;
use crate::config::{Config, Runtime};
use crate::error::BindError;
use crate::node_state::NodeState;
use crate::util::standby::Standby;
use crate::util::tasks::check_threads;

/// The transport's own runtime, if it has one. It ends in the background, because tokio panics if a runtime is
/// dropped within another.
pub(super) struct OwnRuntime(pub(super) Option<tokio::runtime::Runtime>);

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl ClusterTransport {
    /// The tokio runtime that runs the transport's tasks. With [`Runtime::Isolated`], spawn your own heartbeats here, so that
    /// busy handlers do not delay them. Tasks on this runtime must not block or do CPU-heavy work.
    pub fn runtime(&self) -> &Handle {
        &self.0.node.runtime
    }
}

pub(super) fn runtime(config: &Config) -> Result<(Handle, OwnRuntime), BindError> {
    let current = || Handle::try_current().map_err(|_| BindError::NoRuntime);
    let threads = match config.runtime {
        Runtime::Current | Runtime::Simulated => return Ok((current()?, OwnRuntime(None))),
        Runtime::Dedicated { threads } => threads,
        Runtime::Isolated => current().map(|_| 1)?,
    };
    // If the system refuses one, tokio panics or waits for ever.
    check_threads(threads).map_err(BindError::Runtime)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("cluster-quic")
        .enable_all()
        .build()
        .map_err(BindError::Runtime)?;
    Ok((runtime.handle().clone(), OwnRuntime(Some(runtime))))
}

/// Starts the standby of the current runtime, if handlers share that with the transport.
pub(super) fn start_standby(config: &Config) -> Option<Arc<Standby>> {
    if matches!(config.runtime, Runtime::Isolated | Runtime::Simulated) {
        return None;
    }
    let warn = |error: &_| {
        tracing::warn!(%error, "cannot spawn the standby thread, so handlers that compute will delay gossip");
    };
    Standby::of(&Handle::current()).inspect_err(warn).ok()
}

/// Ends the node if the runtime of this task ends first, because no handler can run any more.
pub(super) fn end_with_runtime(node: Arc<NodeState>) -> impl Future<Output = ()> {
    let node = DropGuard::new(node, |node| node.close_now());
    async move {
        node.ended.wait().await;
    }
}

/// Reports that the runtime did not run the node's tasks for long. Peers would only see that calls and tells get no response.
pub(super) async fn watch_runtime(node: Arc<NodeState>) {
    let step = node.config.idle_timeout / 4;
    loop {
        let begun = Instant::now();
        tokio::select! {
            biased;
            _ = node.ended.wait() => return,
            () = sleep(step) => {}
        }
        let late = begun.elapsed().saturating_sub(step);
        if late > node.config.idle_timeout / 2 {
            tracing::warn!(
                ?late,
                "runtime stalled, so calls and tells had to wait: its threads were blocked, or the process was paused"
            );
        }
    }
}
