//! A sink that blocks until the test opens it.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use cluster_quic::raw::{RemoteMessageSink, RemoteTellRef};
use cluster_quic::{Address, TellSink};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::cluster::NEVER;

/// After this time the gate opens by itself. Otherwise a test would hang if the blocked sink held it up too.
const LIMIT: Duration = Duration::from_secs(60);

/// A sink that blocks for tells with the manifest `block`, from one node or from all, until it is opened.
pub(crate) struct Gate {
    blocked: Option<Address>,
    state: Arc<State>,
    entered: mpsc::UnboundedSender<()>,
}

#[derive(Default)]
struct State {
    open: Mutex<bool>,
    opened: Condvar,
}

/// Opens the gate when it is dropped, because a runtime can end only when no sink blocks.
pub(crate) struct Hold {
    state: Arc<State>,
    entered: mpsc::UnboundedReceiver<()>,
}

impl Hold {
    /// Waits until `calls` more calls of the sink block.
    pub(crate) async fn blocks(&mut self, calls: usize) {
        for _ in 0..calls {
            let call = timeout(NEVER, self.entered.recv()).await;
            call.expect("a call that blocks").unwrap();
        }
    }

    /// Asserts that the gate has not opened by itself, so that everything until now happened while sinks were
    /// blocked.
    #[track_caller]
    pub(crate) fn still_blocks(&self) {
        assert!(!*self.state.open.lock().unwrap(), "sinks have held up the test for {LIMIT:?}");
    }
}

impl Gate {
    /// Returns a closed gate for tells from `blocked`, or from all nodes.
    pub(crate) fn closed(blocked: Option<Address>) -> (TellSink, Hold) {
        let state = Arc::<State>::default();
        let (entered, calls) = mpsc::unbounded_channel();
        let hold = Hold { state: Arc::clone(&state), entered: calls };
        (TellSink::from(Arc::new(Self { blocked, state, entered })).blocking(), hold)
    }
}

impl RemoteMessageSink for Gate {
    fn deliver(&self, from: &Address, tell: RemoteTellRef<'_>) {
        let blocks = self.blocked.as_ref().is_none_or(|blocked| blocked == from);
        if blocks && tell.manifest == "block" {
            let open = self.state.open.lock().unwrap();
            if !*open {
                let _ = self.entered.send(());
            }
            let waited = self.state.opened.wait_timeout_while(open, LIMIT, |open| !*open);
            *waited.unwrap().0 = true;
            self.state.opened.notify_all();
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        *self.state.open.lock().unwrap() = true;
        self.state.opened.notify_all();
    }
}
