//! Counts the subscriptions to and from a node's feeds, for its shutdown.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

use super::{NodeState, Phase};

#[derive(Default)]
pub(crate) struct Subscriptions {
    /// Those that are open, or were interrupted.
    unfinished: AtomicU64,
    /// Each subscription of a finite feed holds a receiver.
    finite: watch::Sender<()>,
}

impl Subscriptions {
    /// Waits until no subscription of a finite feed is open.
    pub(crate) async fn drained(&self) {
        self.finite.closed().await;
    }

    /// The first step of a shutdown waits until the result is dropped, as for a finite feed.
    pub(crate) fn hold(&self) -> watch::Receiver<()> {
        self.finite.subscribe()
    }

    /// How many the end of the node has interrupted, once it has ended.
    pub(crate) fn interrupted(&self) -> u64 {
        self.unfinished.load(Ordering::Relaxed)
    }
}

/// Held while a subscription is open.
pub(crate) struct OpenSubscription {
    node: Arc<NodeState>,
    interrupted: bool,
    _finite: Option<watch::Receiver<()>>,
}

impl OpenSubscription {
    pub(crate) fn new(node: &Arc<NodeState>, finite: bool) -> Self {
        node.subscriptions.unfinished.fetch_add(1, Ordering::Relaxed);
        let _finite = finite.then(|| node.subscriptions.finite.subscribe());
        Self { node: Arc::clone(node), interrupted: false, _finite }
    }

    /// The shutdown ends the subscription before its stream has ended.
    pub(crate) fn interrupt(mut self) {
        self.interrupted = true;
    }
}

impl Drop for OpenSubscription {
    fn drop(&mut self) {
        let outlasted = matches!(*self.node.phase.borrow(), Phase::Closing { .. });
        if !self.interrupted && !outlasted {
            self.node.subscriptions.unfinished.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
