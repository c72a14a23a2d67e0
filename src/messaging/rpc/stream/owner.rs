//! [`Owner`]: holds what a byte stream has taken, until both directions have ended or the connection has.
//!
//! The application may keep its halves for any time, and need not poll them. So they hold no permit, no charge and no link: only the
//! outcome, and the bytes that have arrived.

use std::sync::Arc;

use futures_util::{FutureExt, future};
use tokio::sync::oneshot;

use super::Ties;
use crate::backend::{BidiError, Ends, StreamMonitor};
use crate::error::CallError;
use crate::peer::PeerCore;
use crate::peer::caller_link::RawStream;
use crate::wire::bidi::SHUTTING_DOWN;

pub(super) struct Owner {
    monitor: Arc<dyn StreamMonitor>,
    _guard: Box<dyn Send + Sync>,
}

impl Owner {
    pub(super) fn new(stream: &RawStream, guard: impl Send + Sync + 'static) -> Self {
        Self { monitor: Arc::clone(&stream.monitor), _guard: Box::new(guard) }
    }

    /// Waits for the end of the stream, and gives everything back. The task of its handler runs this, if it has one.
    pub(super) async fn run(self) -> Ends {
        Arc::clone(&self.monitor).ends().await
    }

    /// For a stream that this node has opened. It also holds its `permits` while its writer waits for the verdict, or streams
    /// would pile up at a busy peer.
    pub(super) fn spawn(self, peer: &Arc<PeerCore>, permits: impl Send + 'static) -> Ties {
        let verdict = Arc::clone(&self.monitor).verdict().shared();
        let (writer, writer_gone) = oneshot::channel();
        let ties = Ties { reader: None, writer: Some(writer), verdict: Some(verdict.clone()) };
        let opened_to = Arc::downgrade(peer);
        peer.node.runtime.spawn(async move {
            if self.run().await.receiving == Err(BidiError::Reset(SHUTTING_DOWN))
                && let Some(peer) = opened_to.upgrade()
            {
                peer.note_failed_request(&CallError::ShuttingDown);
            }
            future::select(writer_gone, verdict).await;
            drop(permits);
        });
        ties
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.monitor.charge_unread();
    }
}
